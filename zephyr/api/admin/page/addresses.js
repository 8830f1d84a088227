/** The addresses of the node that serves this page. A proxy may have put any prefix before them. */

const PREFIX = location.pathname.replace(/\/debug\/?$/, "");
const CRC_32_POLYNOMIAL = 0xedb88320;

/** The URL of an endpoint. `fetch` refuses a relative one if the page was opened with credentials in its URL. */
export function ownUrl(path) {
  return location.origin + PREFIX + path;
}

/** The CRC-32 of a decoded path, by which the node notices that a proxy has changed the key in it. */
export function checksumOf(path) {
  let crc = ~0;
  for (const [part] of path.split("?")[0].matchAll(/%..|./g)) {
    crc ^= part.length === 3 ? parseInt(part.slice(1), 16) : part.charCodeAt(0);
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? CRC_32_POLYNOMIAL : 0);
  }
  return String(~crc >>> 0);
}
