"""The client's exceptions. Their class says whether the request can have had an effect."""

from __future__ import annotations

from zephyr.errors import ZephyrError


class ClientError(ZephyrError):
    """A request failed. It has the HTTP `status` and `retry_after` where they are known."""

    def __init__(self, detail: str, status: int | None = None, retry_after: float | None = None) -> None:
        """`status` and `retry_after`, in seconds, come from the last response, if there was one."""
        super().__init__(detail)
        self.status = status
        self.retry_after = retry_after


class UnavailableError(ClientError):
    """The cluster cannot serve the request now. Nothing was changed."""


class UnreachableError(UnavailableError):
    """No node accepted a connection."""


class OutcomeUnknownError(ClientError):
    """A write was sent, and may or may not have been applied."""


class RejectedError(ClientError):
    """The request was refused, and sending it again will not help. Nothing was changed."""


class ConditionFailedError(RejectedError):
    """The value does not meet `if_match` or `if_none_match`."""


class AccessDeniedError(RejectedError):
    """The token is missing or wrong, or its role does not allow the request."""


class LockError(ClientError):
    """A lock was not acquired in time, or is released or extended by somebody who has not acquired it."""


class LockNotOwnedError(LockError):
    """The holder's lock has expired or was removed, so others may have held it meanwhile. Nothing was changed."""
