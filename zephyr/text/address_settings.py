"""Parses the settings that hold addresses, fills in omitted parts, and returns the form that `Settings` keeps.

Each function raises ValueError for a text that does not fit.
"""

from __future__ import annotations

import ipaddress
import re
from urllib.parse import urlsplit

from zephyr.text.readers import (
    FALSE_WORDS,
    TRUE_WORDS,
    Address,
    UnclearError,
    format_address,
    is_word,
    parse_typed_address,
    split_list,
)

DEFAULT_PORTS = {"http": 8080, "peer": 7846, "gossip": 7946}
LISTENERS = tuple(DEFAULT_PORTS)
"""Settings of the listeners. Each listener has a port of its own."""
ETCD_PORT = 2379
REDIS_PORT = 6379
REDIS_LISTENERS = {"redis": REDIS_PORT, "redis_cluster_port": 7379, "redis_sentinel_port": 26379}
"""Settings of the listeners that can be off, with their usual ports."""
LOOPBACK = "127.0.0.1"
ALL_ADDRESSES = "::"
"""Host at which a listener receives both IPv6 and IPv4."""
SEEDS_MAX = 64
"""Limit of the seeds in `--join`. One seed that answers is enough."""
ADDRESSES_MAX = 2000
"""Limit of the addresses in a list: ten for each node of the largest cluster."""

_OFF_WORDS = ("none", "off", "false", "no", "disabled")
_NOT_HOSTS = {word for word in TRUE_WORDS | FALSE_WORDS if len(word) > 1} | {"none", "null", "nil", "auto", "default"}
"""Words that count as a host name only when a port follows."""
_PLAIN_SCHEMES = ("http", "tcp", "udp")
_HOST_NAME = re.compile(r"[A-Za-z0-9._-]{1,253}")
_LOOKUP = re.compile(r"(dns|srv|(?i:dns|srv)(?!:\d+$)):/*(.*)")  # DNS:7946 is a host and its port.
_URL = re.compile(r"https?://[^\s/]+(/\S*)?", re.IGNORECASE)


def _address(text: str, schemes: tuple[str, ...] = _PLAIN_SCHEMES) -> Address:
    address = parse_typed_address(text)
    if address.scheme and address.scheme not in schemes:
        raise UnclearError("the scheme can only be " + " or ".join(f"{scheme}://" for scheme in schemes))
    if address.port is None and address.host.lower() in _NOT_HOSTS:
        raise ValueError(text)
    return address


def _completed(address: Address, default_port: int) -> str:
    """Return the HOST:PORT to connect to. A port alone is on this machine."""
    if not address.host and not address.port:
        raise ValueError(address)
    return format_address(address.host or LOOPBACK, default_port if address.port is None else address.port)


def bounded_addresses(items: list[str]) -> list[str]:
    """Refuse a list that is too long, before any time is spent on its items."""
    if len(items) > ADDRESSES_MAX:
        raise UnclearError(f"name at most {ADDRESSES_MAX} addresses")
    return items


def split_addresses(text: str) -> list[str]:
    """Split a list of addresses to connect to."""
    items = bounded_addresses(split_list(text))
    if len({item.removeprefix(":").isdigit() for item in items}) > 1:  # `10.0.0.1 2379` is not two addresses.
        raise UnclearError("write each port after its host and a colon")
    return items


def parse_host(text: str) -> str:
    """Read a host without a port."""
    host = text[1:-1] if text.startswith("[") and text.endswith("]") else text
    if host == "*" or "://" in host:
        _, host, port = _address(host)
        if port is not None:
            raise ValueError(text)
    if host and not _HOST_NAME.fullmatch(host):
        ipaddress.ip_address(host)
    return host


DOTLESS_NAMES = "*."
"""The pattern for all names without a dot, such as those of Docker's services and containers."""


def parse_host_patterns(text: str) -> tuple[str, ...]:
    """Return lower-case names, `*.NAME` for all names below one, or `*` for all. Django's `.NAME` gives both forms."""
    patterns: list[str] = []
    for item in [] if is_word(text, *_OFF_WORDS) else dict.fromkeys(split_list(text.lower())):
        if item == DOTLESS_NAMES:
            patterns.append(item)
            continue
        name = item if item == "*" else parse_typed_address(item.removeprefix("*.").removeprefix(".")).host
        if not (name := name.removesuffix(".").encode("idna").decode()):
            raise ValueError(text)
        patterns += [f"*.{name}"] if item.startswith("*.") else [name, f"*.{name}"] if item[0] == "." else [name]
    return tuple(patterns) or ("*",)


def parse_listener(text: str, default_port: int) -> str:
    """Return HOST:PORT, or PORT for a port of `--host`."""
    address = _address(text.removesuffix("/tcp").removesuffix("/udp"))
    if not address.host:
        return str(address.port)
    if re.fullmatch(r"[1-9]\d{0,4}", address.host):
        raise UnclearError("a listener has one port, and --advertise names a mapped one")
    if address.port is None and re.fullmatch(r"\d[\w-]*", address.host):  # A mistyped port.
        raise ValueError(text)
    return _completed(address, default_port)


def parse_redis_listener(text: str, usual_port: int = REDIS_PORT) -> str:
    """Like `parse_listener`, for a listener that can be turned off and on. Return an empty text for off."""
    if not text or is_word(text, *_OFF_WORDS):
        return ""
    if not text.isdigit() and is_word(text, *TRUE_WORDS):
        return str(usual_port)
    url = re.fullmatch(r"redis://([^/]*)(/0?)?", text, re.IGNORECASE)
    return parse_listener(url[1] if url else text, usual_port)


def parse_advertised(text: str) -> str:
    """Return a host, or LISTENER=HOST:PORT pairs joined by commas."""
    if "=" not in text:
        return parse_host(text)
    pairs = []
    for pair in split_list("=".join(part.strip() for part in text.split("="))):
        listener, address = pair.split("=")
        _, host, port = _address(address)
        listener = re.sub("^redis-(cluster|sentinel)$", r"\g<0>-port", listener.lower().replace("_", "-"))
        if listener.replace("-", "_") not in (*LISTENERS, *REDIS_LISTENERS) or not parse_host(host) or not port:
            raise ValueError(text)
        pairs.append(f"{listener}={format_address(host, port)}")
    return ",".join(pairs)


def parse_etcd_endpoints(text: str) -> tuple[str, ...]:
    """Return each endpoint as HOST:PORT, after its scheme if it has one. `zephyr.config.validated` takes those off."""
    if is_word(text, *_OFF_WORDS):
        return ()
    if "@" in text:
        raise UnclearError("credentials belong in --etcd-user and --etcd-password")
    addresses = [_address(item, ("http", "https", "tcp")) for item in split_addresses(text)]
    if not addresses:  # A variable without a value must not make a cluster without etcd.
        raise ValueError(text)
    return tuple(f"{address.scheme}://{_completed(address, ETCD_PORT)}".removeprefix("://") for address in addresses)


def parse_seeds(text: str) -> tuple[str, ...]:
    """Return each seed as HOST:PORT, dns:NAME:PORT or srv:NAME."""
    items = [] if is_word(text, *_OFF_WORDS) else split_addresses(text)
    if len(items) > SEEDS_MAX:
        raise UnclearError(f"name at most {SEEDS_MAX} seeds")
    return tuple(map(_seed, items))


def _seed(text: str) -> str:
    lookup = _LOOKUP.fullmatch(text)
    if lookup is None:
        return _completed(_address(text), DEFAULT_PORTS["gossip"])
    address = _address(lookup[2])
    if lookup[1].lower() == "dns" and address.host:
        return f"dns:{_completed(address, DEFAULT_PORTS['gossip'])}"
    if address.port is not None or ":" in address.host:
        raise ValueError(text)
    return f"srv:{address.host}"


def parse_url(text: str) -> str:
    """Return an HTTP URL, or an empty text for none. The scheme may be left out before HOST:PORT."""
    if not text or is_word(text, *_OFF_WORDS):
        return ""
    if "://" not in text:
        _, host, port = _address(text.partition("/")[0])
        if host and port:
            text = f"{'https' if port == 443 else 'http'}://{text}"
    if not _URL.fullmatch(text):
        raise ValueError(text)
    if "@" in text and _has_broken_credentials(text):
        raise UnclearError("percent-encode / \\ ? # [ and ] in a password")
    return text


def _has_broken_credentials(text: str) -> bool:
    """Tell whether an HTTP client would take a piece of the password for the host, and so name it in its errors."""
    try:
        url = urlsplit(text)
        _ = url.port
    except ValueError:
        return True
    return "\\" in url.netloc or bool(re.search(r"@[\w.-]+:\d", url.path + url.query + url.fragment))
