"""`/info`: what one process is, holds and serves. `/debug/history` has more samples of its load."""

from typing import Literal, NotRequired, TypeAlias, TypedDict

from zephyr.documents.fields import Id, Reported
from zephyr.documents.setup import SetupState

ABOVE_VALUE_MAX = "value above --value-max"
"""A `summary` of errors on which the diagnosis relies, also in the documents of older releases."""
NEEDS_GROUP = "needs one hash tag and database 16"
"""Another one, for the refusals that a group would mend."""
ConnectionLimitSource: TypeAlias = Literal["setting", "open-files", "tls-memory"]


class LoadCounts(TypedDict):
    """A node's reads and evictions in some seconds."""

    seconds: Reported[float]
    hits: Reported[int]
    misses: Reported[int]
    evictions: Reported[int]


class LoadStep(LoadCounts):
    """One sample of a node's load."""

    until_unix_ms: Reported[int]
    requests: Reported[int]
    failures: Reported[int]
    """Valid requests that were not served."""
    refusals: Reported[int]
    """Errors that are the client's own, such as a wrong token or an unknown command."""
    bytes: Reported[int]
    cpu_s: Reported[float]
    handshakes: Reported[int]
    """Completed TLS handshakes with clients."""
    durations: dict[str, int]


class NodeHistory(TypedDict):
    """One node's part of `/debug/history`."""

    id: Reported[Id]
    steps: list[LoadStep]


class SentRequest(TypedDict):
    """A command, and the client that sent it."""

    protocol: Reported[str]
    command: Reported[str]
    client: Reported[str]
    client_name: Reported[str]


class ErrorRow(SentRequest):
    """The errors of one command and reason."""

    reason: Reported[str]
    summary: Reported[str]
    count: Reported[int]
    recent: Reported[int]
    age_s: Reported[float]
    detail: Reported[str]
    is_public: Reported[bool]


class SlowRow(SentRequest):
    """The slowest or the largest request of one command and key."""

    key: str | None
    database: Reported[int]
    count: Reported[int]
    age_s: Reported[float]
    took_s: Reported[float]
    wait_s: Reported[float]
    run_s: Reported[float]
    reply_s: Reported[float]
    request_bytes: Reported[int]
    reply_bytes: Reported[int]
    is_large: Reported[bool]


class ClientRows(TypedDict):
    """The fields that hold text from clients."""

    troubles: list[ErrorRow]
    slow: list[SlowRow]


class ClientStats(ClientRows):
    """The requests that went wrong."""

    errors: Reported[int]
    errors_recent: Reported[int]


class Incident(TypedDict):
    """The latest death of members, or outage of etcd."""

    kind: str | None
    members: list[Id]
    began_unix_ms: int | None
    last_began_unix_ms: int | None
    gossip_s: float | None
    etcd_s: float | None
    back_s: float | None
    healed_s: float | None
    owners_left: int | None


class StateFile(TypedDict):
    """The saved data, and the folder that holds it."""

    losses: list[str]
    waiting_values: Reported[int]
    waiting_for: list[Id]
    problems: list[str]
    notices: list[str]


class StartupWait(TypedDict):
    """The members that a node has been waiting for since its start or a long pause, because they may have saved."""

    members: list[Id]
    left_s: float | None


class Tracking(TypedDict):
    """What the node's clients cache."""

    clients: Reported[int]
    streams: Reported[int]
    keys: Reported[int]
    prefixes: Reported[int]
    invalidations: dict[str, int]
    lag_s: Reported[float]
    unfollowed: list[Id]


class KeyringState(TypedDict):
    """The encryption between peers."""

    fingerprints: list[str]
    plaintext: Reported[str]
    problem: Reported[str]


class SecurityState(TypedDict):
    """The protection of the client ports."""

    tokens: int | None
    tls: Reported[str]
    certificate_serial: str | None
    exposures: list[str]
    notices: list[str]


class SecurityInfo(TypedDict):
    """The fields on the protection of all ports."""

    keyring: KeyringState
    security: SecurityState


class ConnectionUse(TypedDict):
    """The connections of clients."""

    open: Reported[int]
    limit: Reported[int]
    limited_by: Reported[ConnectionLimitSource]
    overridden: int | None
    """The `--connections-max` that the node could not follow."""
    largest_client: str | None
    """The host with the most connections. Null unless the limit is near."""
    largest_client_open: Reported[int]
    handshaking_client: str | None
    """The host with most of the latest TLS handshakes."""


class NoticeCode(TypedDict):
    """The finding to which one of the `notices` belongs."""

    text: Reported[str]
    code: Reported[str]
    member: Id | None
    """The member that it is about, unless that is the node itself."""


class CoreInfo(TypedDict):
    """The fields that come from the core and the request counts."""

    id: Reported[Id]
    name: Reported[str]
    version: Reported[str]
    build: NotRequired[str]
    pid: NotRequired[int]
    uptime_s: Reported[float]
    cluster: NotRequired[str]
    epoch: Reported[int]
    zone: Reported[str]
    weight: Reported[float]
    replicas: Reported[int]
    copies_needed: Reported[int]
    """How many of a key's owners must answer reads and writes with the default quorums, and updates."""
    ready: Reported[bool]
    items: Reported[int]
    items_by_database: dict[str, int]
    bytes: Reported[int]
    bytes_max: Reported[int]
    bytes_withheld: Reported[int]
    bytes_saved: Reported[int]
    resident_bytes: int | None
    tombstones: Reported[int]
    tombstone_bytes: NotRequired[int]
    ghosts: Reported[int]
    slots_pending: Reported[int]
    slots_pending_first: Reported[int]
    slots_behind: Reported[int]
    """Those of the pending slots for which reads count on this node already."""
    copies_left_out: Reported[int]
    copied_in_s: float | None
    state_file: StateFile
    startup_wait: StartupWait
    hints: NotRequired[dict[str, int]]
    requests_in_flight: Reported[int]
    requests: dict[str, int]
    shed: dict[str, int]
    hits: Reported[int]
    misses: Reported[int]
    miss_causes: dict[str, int]
    evictions: Reported[int]
    expired: Reported[int]
    tracking: Tracking
    durations: dict[str, int]
    hot_keys: dict[str, float]
    hot_key_ratio: Reported[float]
    """The share of the first of them, which the role `monitor` may see too."""


class Info(CoreInfo, ClientStats, SecurityInfo):
    """The whole document."""

    problems: list[str]
    notices: list[str]
    notice_codes: list[NoticeCode]
    setup: SetupState
    connections: ConnectionUse
    incident: Incident
    redis_port: NotRequired[int | None]
    recent: list[LoadStep]
    last_minute: LoadCounts
    miss_causes_recent: dict[str, int]
