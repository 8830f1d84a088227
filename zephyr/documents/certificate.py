"""`/debug/certificate/{id}`: why a member was last declared dead."""

from typing import TypedDict

from zephyr.documents.fields import Id, Reported


class FailedProbe(TypedDict):
    """A probe that the member did not answer."""

    at_unix_ms: Reported[int]
    direct_timeout_s: float | None
    helpers: list[Id]
    nacks: list[Id]
    tcp_tried: Reported[bool]


class ExitSigns(TypedDict):
    """The evidence that the member's process has exited."""

    refused: Reported[bool]
    udp_silent: Reported[bool]
    observers: list[Id]
    timeout_s: float | None


class SuspicionStep(TypedDict):
    """The timeout of the suspicion after one more accuser."""

    at_unix_ms: Reported[int]
    accuser: Reported[Id]
    timeout_s: Reported[float]


class SuspicionTimes(TypedDict):
    """How long the member had to refute the suspicion."""

    min_s: Reported[float]
    max_s: Reported[float]
    confirmations_expected: Reported[int]
    timeouts: list[SuspicionStep]
    timeout_s: Reported[float]
    own_pause_s: Reported[float]


class CertificateStub(TypedDict):
    """What every node knows of a death."""

    member: Reported[Id]
    accuser: Reported[Id]
    accuser_url: str | None
    declared_at_unix_ms: Reported[int]


class Certificate(CertificateStub):
    """The accuser's report."""

    epoch: Reported[int]
    incarnation: Reported[int]
    cause: Reported[str]
    suspected_at_unix_ms: Reported[int]
    accusers: list[Id]
    probes: list[FailedProbe]
    exit: ExitSigns
    suspicion: SuspicionTimes
    phi: Reported[float]
    rtt_ms: float | None
    local_health: Reported[int]
    event_loop_lag_s: float | None
    members_live: Reported[int]
