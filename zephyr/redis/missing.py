"""Commands of Redis that ZephyrCache lacks, so that their error does not read like one for a typing mistake."""

from __future__ import annotations

from typing import Final

_BY_REASON: Final = {
    "keeps job queues out, because a cache evicts: it has no blocking commands, list pops or streams": (
        "lpop rpop lmpop lmove rpoplpush blpop brpop blmpop blmove brpoplpush bzpopmin bzpopmax bzmpop "
        "xadd xread xreadgroup xrange xrevrange xlen xdel xtrim xack xgroup xinfo xpending xclaim xautoclaim xsetid"
    ),
    "has nothing that is atomic across keys; of the commands on several sets, it has SUNION, SINTER and SDIFF": (
        "smove sunionstore sinterstore sdiffstore sintercard zunion zinter zdiff zunionstore zinterstore zdiffstore "
        "zintercard zrangestore"
    ),
    "pops from one sorted set only, with ZPOPMIN and ZPOPMAX": "zmpop",
    "has no bitmaps, HyperLogLogs or geospatial indexes": (
        "setbit getbit bitcount bitpos bitop bitfield pfadd pfcount pfmerge geoadd geopos geodist geosearch georadius"
    ),
    "replicates by itself; see zephyr members": "replicaof slaveof sync psync failover wait",
    "saves only when it stops; see --state-dir": "save bgsave bgrewriteaof lastsave",
}
_REASONS: Final = {name.encode(): reason for reason, names in _BY_REASON.items() for name in names.split()}


def why_missing(name: bytes) -> str:
    """Return the end of the error for an unknown command. It is empty unless Redis has that command."""
    reason = _REASONS.get(name.lower())
    return f"(ZephyrCache {reason})" if reason else ""
