"""A plausible mistake for each setting that nodes must share, and for each address or file that a node is given.

Each setting is in `MISTAKES` or in `OWN`. `zephyr.diagnosis.differences` lists the mistakes that no node can detect.
In a value, `{n1.http}` is an address of that node, `{free}` one at which nothing listens, and `{files}` a folder.
"""

from typing import Literal, NamedTuple

Outcome = Literal["refused", "leads", "leads-on-both-sides", "notice", "alone"]
"""What must come of a mistake. With any but the first, the node runs, and its first screen names the setting.

A `notice` leaves the page green. A node that is `alone` cannot know of its mistake, but must suggest the setting.
"""


class Mistake(NamedTuple):
    """The third node of three gets `value` for `setting`."""

    setting: str
    value: str | None
    """None leaves the setting out."""
    outcome: Outcome
    cluster: str = "etcd"
    """The key in `CLUSTERS` of the correct settings."""
    also: tuple[tuple[str, str], ...] = ()
    """Further settings of that node, without which the mistake would not be made."""

    def __str__(self) -> str:
        value = "".join(filter(lambda character: character not in "{}/", self.value or "unset"))
        return f"{self.setting}-{value.removeprefix('files')}-in-{self.cluster}"


_SEEDS = {"etcd": "none", "join": "{n1.gossip},{n2.gossip},{n3.gossip}"}
_KEYRING = {"gossip_keyring": "{files}/keyring"}
_REDIS = {"redis": "{free}", "redis_cluster_port": "{free}", "redis_sentinel_port": "{free}"}
CLUSTERS: dict[str, dict[str, str]] = {
    "etcd": {"etcd": "{etcd}"},
    "etcd-and-seeds": {"etcd": "{etcd}", "join": "{n1.gossip},{n2.gossip}"},
    "seeds": _SEEDS,
    "one-seed": {"etcd": "none", "join": "{n1.gossip}"},
    "keyring": {"etcd": "{etcd}", **_KEYRING},
    "keyring-and-seeds": _SEEDS | _KEYRING,
    "keyring-and-one-seed": {"etcd": "none", "join": "{n1.gossip}", **_KEYRING},
    "tokens": {"etcd": "{etcd}", "tokens": "{files}/tokens"},
    "tls": {"etcd": "{etcd}", "tls_cert": "{files}/server.pem", "tls_key": "{files}/server.key"},
    "redis": {"etcd": "{etcd}", **_REDIS},
    "one-redis-port": {"etcd": "{etcd}", "redis": "{free}"},
    "etcd-tls": {
        "etcd": "{etcd}", "etcd_ca": "{files}/ca.pem", "etcd_cert": "{files}/client.pem",
        "etcd_key": "{files}/client.key",
    },
    "etcd-password": {"etcd": "{etcd}", "etcd_user": "root", "etcd_password": "secret"},
}  # fmt: skip

MISTAKES = [
    Mistake("id", "n1", "refused"),
    Mistake("id", "n1", "refused", "seeds"),
    Mistake("cluster", "prod", "leads-on-both-sides", "seeds"),
    Mistake("cluster", "prod", "leads-on-both-sides", "keyring-and-seeds"),
    Mistake("cluster", "prod", "leads", "one-seed"),
    Mistake("cluster", "prod", "leads", "etcd-and-seeds"),
    Mistake("cluster", "prod", "alone"),
    Mistake("published_at", "192.0.2.1", "refused", also=(("http", "0.0.0.0:0"),)),
    Mistake("host", "192.0.2.1", "refused", also=(("http", "0"),)),
    Mistake("http", "{n1.http}", "refused"),
    Mistake("gossip", "{n1.gossip}", "refused"),
    Mistake("peer", "{n1.peer}", "refused"),
    Mistake("advertise", "192.0.2.1", "refused"),
    Mistake("advertise", "peer={free}", "leads-on-both-sides"),
    Mistake("advertise", "peer={n1.peer}", "leads-on-both-sides"),
    Mistake("advertise", "peer={n3.http}", "leads-on-both-sides"),
    Mistake("advertise", "peer={n3.http}", "leads-on-both-sides", "keyring"),
    Mistake("advertise", "gossip={free}", "leads-on-both-sides"),
    Mistake("advertise", "gossip={free}", "leads-on-both-sides", "one-seed"),
    Mistake("advertise", "gossip={n3.http}", "leads-on-both-sides"),
    Mistake("join", "{n1.http}", "leads", "one-seed"),
    Mistake("join", "{n1.peer}", "leads", "one-seed"),
    Mistake("join", "{n1.peer}", "leads", "keyring-and-one-seed"),
    Mistake("join", "{free}", "leads", "one-seed"),
    Mistake("join", "{n3.gossip},{free}", "leads", "one-seed"),
    Mistake("join", "{n1.http}", "notice", "etcd-and-seeds"),
    Mistake("join", None, "alone", "one-seed"),
    Mistake("gossip_keyring", "{files}/missing", "refused", "keyring"),
    Mistake("gossip_keyring", "{files}/tokens", "refused", "keyring"),
    Mistake("gossip_keyring", "{files}/other-keyring", "leads-on-both-sides", "keyring"),
    Mistake("gossip_keyring", None, "leads-on-both-sides", "keyring"),
    Mistake("gossip_keyring", "{files}/keyring", "leads-on-both-sides"),
    Mistake("gossip_keyring", "{files}/other-keyring", "leads-on-both-sides", "keyring-and-seeds"),
    Mistake("gossip_keyring", None, "leads-on-both-sides", "keyring-and-seeds"),
    Mistake("gossip_keyring", "{files}/other-keyring", "leads", "keyring-and-one-seed"),
    Mistake("gossip_keyring", "{files}/new-key-first", "leads-on-both-sides", "keyring"),
    Mistake("gossip_keyring", "{files}/new-key-last", "notice", "keyring"),
    Mistake("etcd", "{free}", "leads"),
    Mistake("etcd", "{n1.http}", "leads"),
    Mistake("etcd", "{free}", "leads-on-both-sides", "etcd-and-seeds"),
    Mistake("etcd", "none", "alone"),
    Mistake("etcd", "none", "leads-on-both-sides", "etcd-and-seeds"),
    Mistake("etcd", "{etcd}", "leads", "one-seed"),
    Mistake("etcd", "{other_etcd}", "alone"),
    Mistake("etcd", "{other_etcd}", "leads", "etcd-and-seeds"),
    Mistake("etcd", "{etcd},{free}", "notice"),
    Mistake("etcd_ca", "{files}/missing", "refused", "etcd-tls"),
    Mistake("etcd_ca", "{files}/other-ca.pem", "leads", "etcd-tls"),
    Mistake("etcd_ca", "{files}/ca.pem", "leads"),
    Mistake("etcd_cert", "{files}/missing", "refused", "etcd-tls"),
    Mistake("etcd_cert", "{files}/other.pem", "leads", "etcd-tls", also=(("etcd_key", "{files}/other.pem"),)),
    Mistake("etcd_key", "{files}/server.key", "leads", "etcd-tls"),
    Mistake("etcd_user", "zephyr", "leads", "etcd-password"),
    Mistake("etcd_password", "outdated", "leads", "etcd-password"),
    Mistake("tokens", "{files}/missing", "refused", "tokens"),
    Mistake("tokens", "{files}/other-tokens", "notice", "tokens"),
    Mistake("tokens", None, "notice", "tokens"),
    Mistake("tls_cert", "{files}/missing", "refused", "tls"),
    Mistake("tls_cert", "{files}/ca.pem", "refused", "tls"),
    Mistake("tls_key", "{files}/client.key", "refused", "tls"),
    Mistake("state_dir", "{files}/keyring", "leads"),
    Mistake("otlp_endpoint", "http://{free}", "notice"),
    Mistake("redis", "{n1.http}", "refused", "redis"),
    Mistake("redis", None, "notice", "one-redis-port"),
    Mistake("redis_cluster_port", "{n1.http}", "refused", "redis"),
    Mistake("redis_sentinel_port", "{n1.http}", "refused", "redis"),
    Mistake("redis_scripts", "off", "notice", "redis"),
    Mistake("redis_slot_map", "compact", "notice", "redis"),
    Mistake("redis_sentinel_names", "cache", "notice", "redis"),
    Mistake("replicas", "2", "notice"),
    Mistake("replicas", "2", "notice", "seeds"),
    Mistake("virtual_nodes", "256", "notice"),
    Mistake("read_quorum", "1", "notice"),
    Mistake("write_quorum", "1", "notice"),
    Mistake("value_max", "8MiB", "notice"),
    Mistake("collection_max", "1MiB", "notice"),
    Mistake("keep_databases", "2", "notice"),
    Mistake("tombstone_grace", "1d", "notice"),
    Mistake("lease_ttl", "30s", "notice"),
    Mistake("evict_after", "1m", "notice"),
    Mistake("confirm_max", "10s", "notice"),
    Mistake("restart_grace", "1h", "notice"),
    Mistake("gossip_profile", "local", "notice"),
]

OWN = {
    "describes this node's machine, or its share of the keys": ("processes", "memory", "weight", "zone"),
    "decides only how this node stores what it is given": ("eviction", "compression", "packed_max", "hint_window"),
    "decides only what this node does with its own clients": (
        "request_timeout", "connections_max", "idle_timeout", "tls_mode", "allowed_hosts", "redis_open", "open",
        "redis_cluster", "redis_standalone", "redis_deadline", "redis_hello_version", "tracking_max_age",
    ),
    "is a wait or a choice that no other node relies on": (
        "exit_suspicion", "dead_memory", "unknown_timeout", "etcd_follow", "etcd_timeout", "shutdown_delay",
        "drain_timeout", "join_lists_all",
    ),
    "decides only what this node records": (
        "log_format", "log_level", "slowlog_threshold", "slowlog_size", "slowlog_length",
    ),
}  # fmt: skip
"""The settings that may differ between nodes, and are no address or file, by the reason."""
