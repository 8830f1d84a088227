"""Says what uses a node's connections and its CPU, before anyone is advised to add more.

The findings name no key, because the role `monitor` reads them. Clients appear by their address.
"""

import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple
from urllib.parse import unquote

from zephyr.diagnosis.catalogue import Cause, finding
from zephyr.diagnosis.load import total_load
from zephyr.diagnosis.survey import Survey
from zephyr.documents.cluster import Finding
from zephyr.documents.info import ConnectionLimitSource, ConnectionUse, Info
from zephyr.protocol.model import NodeId

CPU_SHARE = 0.5
"""From this share of a core on, it matters what a node spends its time on."""
THROTTLED_CPU_SHARE = 0.08
"""The same for a node that is slow. It is just below the least that a container is usually given."""
HOT_SHARE = 0.5
KEY_CHARACTERS_MAX = 80
_HOT_KEY = re.compile(r"(?P<key>[\w.~%-]{1,400})(?: \((?:group in )?database (?P<database>\d+)\))?", re.ASCII)
_SEPARATOR = re.compile("%(3A|2F|3D|40|2C|28|29)")
HANDSHAKE_SHARE = 0.5
"""Handshakes for each request. One costs several times as much as a request."""
EVENTS_MIN_PER_S = 20
"""Fewer requests or handshakes do not explain a lack of CPU time."""
_NEAR_ITS_CONNECTIONS, _NEAR_ITS_FILES = "of its limit for connections", "file descriptors"
"""The ends of a node's notices."""


class _Source(NamedTuple):
    words: str
    how_to_raise: str


_SOURCES: dict[ConnectionLimitSource, _Source] = {
    "setting": _Source("--connections-max", "raise --connections-max"),
    "open-files": _Source("its limit of open files", "raise the limit of open files (`ulimit -n`, or LimitNOFILE=)"),
    "tls-memory": _Source("the memory that TLS may take", "raise the memory limit of the container"),
}


# --- connections ------------------------------------------------------------------------------------------


def of_overridden_limits(survey: Survey) -> Iterator[Cause]:
    """Yield a notice if nodes take fewer connections than their setting asks for."""
    uses = {node: use for node, use in _connection_uses(survey).items() if use["overridden"]}
    if uses:
        evidence = (
            f"{survey.name(node)} takes {use['limit']} connections instead of {use['overridden']}, because of "
            f"{_SOURCES[use['limited_by']].words}"
            for node, use in uses.items()
        )
        step = f"If clients need that many, {_ways_to_raise(uses)}. Otherwise lower --connections-max."
        yield Cause(finding(survey, "setting-overridden", uses, evidence, next_step=step))


def with_connection_users(survey: Survey, found: Finding) -> Finding:
    """Return a finding on connections with their use, the source of their limit, and the largest client."""
    if found["code"] != "limit-near":
        return found
    uses = {
        node: use
        for node, use in _connection_uses(survey).items()
        if use["largest_client"] and any(text.endswith(_NEAR_ITS_CONNECTIONS) for text in survey.infos[node]["notices"])
    }
    if not uses:
        return _with_file_users(survey, found)
    evidence = [
        f"{survey.name(node)} has {use['open']} of {use['limit']} connections, as set by "
        f"{_SOURCES[use['limited_by']].words}. The largest client, {use['largest_client']}, has "
        f"{use['largest_client_open']}"
        for node, use in uses.items()
    ]
    evidence += (text for text in found["evidence"] if _NEAR_ITS_CONNECTIONS not in text)
    largest = max(uses.values(), key=lambda use: use["largest_client_open"])["largest_client"]
    summary = "{nodes} [is/are] near [its/their] limit of connections" if uses.keys() == set(found["nodes"]) else ""
    step = f"Check whether the client at {largest} leaks connections. If all are needed, {_ways_to_raise(uses)}."
    return finding(survey, "limit-near", found["nodes"], evidence, summary=summary, next_step=step)


def _with_file_users(survey: Survey, found: Finding) -> Finding:
    """The limit of connections fits into that of open files. So if only the latter is near, others use many too."""
    if not all(_NEAR_ITS_FILES in text for text in found["evidence"]):
        return found
    uses = {node: use for node, use in _connection_uses(survey).items() if node in found["nodes"]}
    evidence = [*found["evidence"], *(f"Clients of {survey.name(it)} have {use['open']}" for it, use in uses.items())]
    summary = "{nodes} [is/are] near [its/their] limit of open files"
    step = f"List them with `ls -l /proc/PID/fd`. If all are needed, {_SOURCES['open-files'].how_to_raise}."
    return finding(survey, "limit-near", found["nodes"], evidence, summary=summary, next_step=step)


def _connection_uses(survey: Survey) -> dict[NodeId, ConnectionUse]:
    """Leave out a node whose limit has a source that only a later release knows."""
    uses = {node: info["connections"] for node, info in survey.infos.items()}
    return {node: use for node, use in uses.items() if use["limited_by"] in _SOURCES}


def _ways_to_raise(uses: dict[NodeId, ConnectionUse]) -> str:
    return ", and ".join(dict.fromkeys(_SOURCES[use["limited_by"]].how_to_raise for use in uses.values()))


# --- CPU --------------------------------------------------------------------------------------------------


def of_cpu_users(survey: Survey) -> Iterator[Cause]:
    """Yield the notices for the two loads that more nodes do not relieve, or only at a high price."""
    hot: dict[NodeId, str] = {}
    shaking: dict[NodeId, str] = {}
    for node, info in survey.infos.items():
        steps = info["recent"]
        seconds = sum(step["seconds"] for step in steps)
        if seconds < 1 or not _is_short_of_cpu(info, sum(step["cpu_s"] for step in steps) / seconds):
            continue
        requests = sum(step["requests"] for step in steps) / seconds
        handshakes = sum(step["handshakes"] for step in steps) / seconds
        if handshakes >= max(EVENTS_MIN_PER_S, HANDSHAKE_SHARE * requests):
            shaking[node] = (
                f"{survey.name(node)} makes {handshakes:.0f} TLS handshakes for {requests:.0f} requests each second, "
                f"most often with {info['connections']['handshaking_client']}"
            )
        elif info["hot_key_ratio"] >= HOT_SHARE and _has_requests(survey):
            hot[node] = next(iter(info["hot_keys"]), "") if survey.sees_keys else ""
    if shaking:
        yield Cause(finding(survey, "many-handshakes", shaking, shaking.values()))
    if hot:
        yield Cause(_of_hot_keys(survey, hot))


def _of_hot_keys(survey: Survey, hot: Mapping[NodeId, str]) -> Finding:
    """Name the key of each node, as `/info` writes it. The text is empty for a reader who may not see keys."""
    evidence = []
    for node, text in hot.items():
        share = f"{survey.infos[node]['hot_key_ratio']:.0%} of the reads and writes of {survey.name(node)}"
        evidence.append(f"The key {_readable(text)} gets {share}" if text else f"One key gets {share}")
    text, *others = set(hot.values())
    found = _HOT_KEY.fullmatch(text)
    if found is None or others:
        return finding(survey, "hot-key", hot, evidence)
    link = f"/debug#key={found['key']}" + (f"&database={found['database']}" if found["database"] else "")
    summary = f"The hot key {_readable(text)} keeps {{nodes}} busy"
    step = f"Look at it under `{link}`. If it is mostly read, give its clients a near cache. Otherwise split it."
    return finding(survey, "hot-key", hot, evidence, summary=summary, next_step=step)


def _readable(text: str) -> str:
    """Undo the percent-encoding of the usual separators, and cut a long key. No byte of it can become markup."""
    key, space, database = text.partition(" ")
    key = _SEPARATOR.sub(lambda escape: unquote(escape[0]), key)
    return (key if len(key) <= KEY_CHARACTERS_MAX else f"{key[:KEY_CHARACTERS_MAX]}...") + space + database


def _is_short_of_cpu(info: Info, cpu_share: float) -> bool:
    """Judge by slowness too, because a throttled container gets little CPU time."""
    is_slow = any(item["code"] == "busy" for item in info["notice_codes"])
    return cpu_share >= (THROTTLED_CPU_SHARE if is_slow else CPU_SHARE)


def _has_requests(survey: Survey) -> bool:
    """Return whether the cluster has a load. A key's share outlasts its load by up to a minute."""
    return (total_load(survey)["requests_per_s"] or 0) >= EVENTS_MIN_PER_S
