"""What `zephyr.peer.authority` derives from a key. A node without keys never loads that module."""

from __future__ import annotations

import ssl
from typing import NamedTuple


class Credentials(NamedTuple):
    """The TLS contexts of one key. Each trusts only that key's authority."""

    name: str
    client: ssl.SSLContext
    server: ssl.SSLContext
