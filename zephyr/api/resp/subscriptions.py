"""SUBSCRIBE and its relatives, for Sentinel's events only. Clients cannot publish."""

from __future__ import annotations

import re
from typing import Final

from zephyr.api.resp.encoding import Encoded, encode
from zephyr.api.resp.session import Session
from zephyr.api.resp.spec import Spec
from zephyr.redis.arguments import glob
from zephyr.redis.replies import CommandError

SUBSCRIPTIONS_MAX: Final = 64
_EVENT: Final = re.compile(rb"(?:[-+]|\[-\+\])[-a-z*]{1,48}|switch-master|failover-end|\*")
"""Sentinel's channels, and the patterns that clients use for them."""
_WHILE_SUBSCRIBED: Final = ("subscribe", "psubscribe", "unsubscribe", "punsubscribe", "ping", "quit", "reset")
_WHILE_SUBSCRIBED_IN_RESP3: Final = (*_WHILE_SUBSCRIBED, "auth", "client", "echo", "info", "role", "sentinel")


def subscribe(session: Session, *channels: bytes) -> object:
    """SUBSCRIBE channel [channel ...]."""
    return _add(session, b"subscribe", session.channels, channels)


def psubscribe(session: Session, *patterns: bytes) -> object:
    """PSUBSCRIBE pattern [pattern ...]."""
    return _add(session, b"psubscribe", session.patterns, patterns)


def unsubscribe(session: Session, *channels: bytes) -> object:
    """UNSUBSCRIBE [channel ...]."""
    return _remove(session, b"unsubscribe", session.channels, channels)


def punsubscribe(session: Session, *patterns: bytes) -> object:
    """PUNSUBSCRIBE [pattern ...]."""
    return _remove(session, b"punsubscribe", session.patterns, patterns)


def message(session: Session, channel: bytes, text: bytes) -> bytes:
    """Encode what a client gets of an event. Empty if it has not subscribed to it."""
    pushes = [_push(session, [b"message", channel, text])] if channel in session.channels else []
    matching = [pattern for pattern in session.patterns if glob(pattern)(channel)]
    return b"".join(pushes + [_push(session, [b"pmessage", pattern, channel, text]) for pattern in matching])


def _add(session: Session, kind: bytes, held: list[bytes], names: tuple[bytes, ...]) -> Encoded:
    _check_request(session, names)
    if session.is_cluster or not all(map(_EVENT.fullmatch, names)):
        raise CommandError("ERR ZephyrCache has no publish/subscribe, except for Sentinel's events at --redis")
    if session.subscription_count + len({*names} - {*held}) > SUBSCRIPTIONS_MAX:
        raise CommandError(f"ERR a connection has at most {SUBSCRIPTIONS_MAX} subscriptions")
    data = b""
    for name in names:
        if name not in held:
            held.append(name)
        data += _push(session, [kind, name, session.subscription_count])
    session.redirect = _check_while_subscribed
    return Encoded(data, data)


def _remove(session: Session, kind: bytes, held: list[bytes], names: tuple[bytes, ...]) -> Encoded:
    _check_request(session, names)
    data = b""
    for name in names or tuple(held):
        if name in held:
            held.remove(name)
        data += _push(session, [kind, name, session.subscription_count])
    data = data or _push(session, [kind, None, session.subscription_count])
    return Encoded(data, data)


def _check_request(session: Session, names: tuple[bytes, ...]) -> None:
    if session.transaction is not None:
        raise CommandError("ERR Command not allowed inside a transaction")
    if len(names) > SUBSCRIPTIONS_MAX:
        raise CommandError(f"ERR a connection has at most {SUBSCRIPTIONS_MAX} subscriptions")


def _check_while_subscribed(session: Session, spec: Spec, _words: list[bytes]) -> None:
    """A Sentinel has no commands on keys, so RESP3 allows only a few more than RESP2."""
    allowed = _WHILE_SUBSCRIBED if session.protocol == 2 else _WHILE_SUBSCRIBED_IN_RESP3
    if session.subscription_count and spec.name.partition("|")[0] not in allowed:
        raise CommandError(
            f"ERR Can't execute '{spec.name}': "
            "only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
        )


def _push(session: Session, items: list[object]) -> bytes:
    data = encode(items, session.protocol)
    return data if session.protocol == 2 else b">" + data[1:]
