"""`/cluster/tokens`: when and from where each token was last used."""

from typing import TypedDict

from zephyr.documents.fields import Id


class LastUse(TypedDict):
    """The latest use of a token."""

    age_s: float
    """0 while a connection is open."""
    node: Id
    protocol: str
    client: str


class TokenRow(TypedDict):
    """One secret, as all nodes that have loaded it know it."""

    name: str
    role: str
    lines: dict[str, int]
    """Its line in the file of `--tokens`, by node. This tells tokens of one name apart."""
    connections: int
    last_use: LastUse | None
    known_s: float
    """For so long, the nodes that have answered know all its uses. A restart or a node's departure shortens it."""


class AbsentNode(TypedDict):
    """A node whose clients are not in the list."""

    id: Id
    reason: str


class TokenList(TypedDict):
    """The tokens of the whole cluster."""

    tokens: list[TokenRow]
    answered: list[Id]
    unknown: list[AbsentNode]
    """Nodes that may be serving clients. While there are any, no token is known to be unused."""
    gone: list[AbsentNode]
    """Nodes that have ended, and so have lost what they knew."""


class FingerprintedRow(TypedDict):
    """What one node knows of a token. Only members get it, because a fingerprint would confirm a guessed secret."""

    fingerprint: str
    row: TokenRow


class NodeTokens(TypedDict):
    """The tokens of one node."""

    is_locked: bool
    tokens: list[FingerprintedRow]
