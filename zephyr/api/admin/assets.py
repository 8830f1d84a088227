"""The files of the `/debug` page, and their HTTP headers. They are served from memory.

Browsers may keep each file, but must check it before each use (`no-cache`), with a strong ETag of its content. The
check costs a response without a body. A page therefore never mixes files of two versions.

The security policy limits the page to requests to this node, and to scripts from these files. No other site can show
the page in a frame.
"""

import functools
import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from zephyr.api.http.response import HttpResponse

PAGE_PATH = b"/debug"
FILES_PATH = "/debug/page/"
CONTENT_TYPES = {
    ".html": b"text/html; charset=utf-8",
    ".js": b"text/javascript; charset=utf-8",
    ".css": b"text/css; charset=utf-8",
    ".svg": b"image/svg+xml",
}
"""Content types by file extension. Files with other extensions are for developers, and are not served."""
POLICY = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
    b"form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types lit-html"
)
"""Content Security Policy, level 3. The only trusted type is that of the templates, which contain no text from outside.
"""
_POLICY_HEADERS = (
    b"Cache-Control: no-cache\r\n"
    b"Content-Security-Policy: %b\r\n"
    b"Cross-Origin-Resource-Policy: same-origin\r\n"
    b"Referrer-Policy: no-referrer\r\n"
    b"X-Content-Type-Options: nosniff\r\n"
) % POLICY


@dataclass(frozen=True, slots=True)
class Asset:
    """One file, ready to be sent."""

    content: bytes
    content_type: bytes
    tag: bytes
    """The ETag of the content."""

    def response(self, if_none_match: bytes = b"") -> HttpResponse:
        """Return 200 with the content, or 304 if `If-None-Match` contains the current tag."""
        validators = b"ETag: %b\r\n%b" % (self.tag, _POLICY_HEADERS)
        # The quotes are part of the tag. A `W/` before it does not matter (RFC 9110, section 13.1.2).
        if if_none_match.strip() == b"*" or self.tag in if_none_match:
            return HttpResponse(304, validators)
        content = b"Content-Type: %b\r\nContent-Length: %d\r\n" % (self.content_type, len(self.content))
        return HttpResponse(200, content + validators, self.content)


@functools.cache
def assets() -> Mapping[bytes, Asset]:
    """Return the files by URL path. The page itself has the paths `/debug` and `/debug/`."""
    found: dict[bytes, Asset] = {}
    folder = Path(__file__).with_name("page")
    for file in folder.rglob("*.*"):
        content_type = CONTENT_TYPES.get(file.suffix)
        if content_type is not None:
            found[(FILES_PATH + file.relative_to(folder).as_posix()).encode()] = _asset(file.read_bytes(), content_type)
    page = found.pop((FILES_PATH + "index.html").encode())
    # Its addresses are relative, so that it works below any path prefix.
    below = _asset(page.content.replace(b'="debug/', b'="'), page.content_type)
    return {**found, PAGE_PATH: page, PAGE_PATH + b"/": below}


def _asset(content: bytes, content_type: bytes) -> Asset:
    return Asset(content, content_type, b'"%b"' % hashlib.sha256(content).hexdigest()[:32].encode())
