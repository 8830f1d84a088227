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
    "replicates by itself; see zephyr members": "replicaof slaveof psync failover wait",
    "has no RDB files; zephyr copy moves keys between clusters, and to or from Redis": "sync replconf migrate",
    "saves only when it stops; see --state-dir": "save bgsave bgrewriteaof lastsave",
    "shows hot keys in zephyr top": "object|freq",
    "keeps no time of last use that its replicas agree on": "object|idletime",
    "takes its settings from flags, variables or a file when a node starts; see zephyr node --help": (
        "config|set config|rewrite"
    ),
    "has tokens with roles instead of users; see --tokens": (
        "acl|setuser acl|getuser acl|deluser acl|list acl|users acl|cat acl|log acl|load acl|save acl|genpass"
    ),
    "shows latency in SLOWLOG, zephyr top and its metrics": "latency|doctor latency|graph",
    "shows memory in INFO memory and zephyr top": "memory|stats memory|doctor memory|malloc-stats",
    "has no help texts, so redis-cli uses its own; COMMAND LIST names the commands": "command|docs",
    "has no client-side caching": "client|tracking client|caching client|trackinginfo client|getredir",
}
_REASONS: Final = {name.encode(): reason for reason, names in _BY_REASON.items() for name in names.split()}


def why_missing(name: bytes) -> str:
    """Return the end of the error for an unknown `command` or `command|subcommand`.

    It is empty unless Redis has it.
    """
    reason = _REASONS.get(name.lower())
    return f"(ZephyrCache {reason})" if reason else ""
