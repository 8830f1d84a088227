"""The base exception of this package, and the exceptions that its layers share.

An exception is for errors that a caller must handle at once: bad settings, bad bytes, or a failed etcd call. The
request path returns failures as values instead (`zephyr.protocol.model.Failure`), because a refused request is an
ordinary outcome there. A programmer's mistake is an `assert`, and never one of these exceptions.
"""

EXIT_CONFIG = 64
"""Exit code of a node with settings that cannot work."""
EXIT_FAULT = 70
"""Exit code of a node after an unexpected exception."""
EXIT_DATA_LOST = 74
"""Exit code of a node that has stopped as it was told to, but could not hand off or save all its data."""


class ZephyrError(Exception):
    """Base of all exceptions that this package raises on purpose."""

    __slots__ = ()  # No weak references: a compiled subclass would keep its `__dict__` in their place.


class ConfigError(ZephyrError):
    """A setting is unusable. The text is one line for the author of the setting."""


class PortTakenError(ConfigError):
    """Another program has the port of a listener."""


class WireError(ZephyrError):
    """Bytes from a peer break the protocol. Nothing in them was applied."""

    def __init__(self, cause: str, detail: str = "") -> None:
        """`cause` is a short stable word, used as a counter label. `detail` is for the log."""
        super().__init__(f"{cause}: {detail}" if detail else cause)
        self.cause = cause


class EtcdError(ZephyrError):
    """An etcd call failed. Unless `definite` is true, it may have had an effect."""

    def __init__(self, detail: str, *, definite: bool = False) -> None:
        """`definite` says that etcd answered, so the call certainly had no effect."""
        super().__init__(detail)
        self.definite = definite


class RequestError(ZephyrError):
    """A client's request is malformed or exceeds a limit. Nothing was applied."""

    __slots__ = ()


class NoAnswerError(ZephyrError):
    """A member gave no usable response. The text is the reason in a few words."""
