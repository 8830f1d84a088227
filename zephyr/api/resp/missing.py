"""Commands of Redis that ZephyrCache lacks, so that their error does not read like one for a typing mistake."""

from __future__ import annotations

from typing import Final

_BY_REASON: Final = {
    "has no sets; the fields of a hash can serve as one": (
        "sadd srem smembers sismember smismember scard spop srandmember smove sscan sunion sunionstore sinter "
        "sinterstore sintercard sdiff sdiffstore"
    ),
    "has no lists": (
        "lpush rpush lpushx rpushx lpop rpop blpop brpop llen lrange lindex lset lrem ltrim linsert lpos lmove blmove "
        "rpoplpush brpoplpush lmpop blmpop"
    ),
    "has no sorted sets": (
        "zadd zrem zcard zcount zscore zmscore zincrby zrank zrevrank zrange zrevrange zrangebyscore zrevrangebyscore "
        "zrangebylex zremrangebyscore zremrangebyrank zpopmin zpopmax bzpopmin bzpopmax zscan zunionstore zinterstore"
    ),
    "has no streams": "xadd xread xreadgroup xrange xrevrange xlen xdel xtrim xack xgroup xinfo xpending xclaim",
    "has no publish/subscribe": ("publish spublish ssubscribe sunsubscribe pubsub"),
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
