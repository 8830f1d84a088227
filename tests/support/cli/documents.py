"""Responses that a scripted node gives to the commands for operators."""

WITNESSED = {
    "node": "n1",
    "authority": "both",
    "authority_since_s": 12.5,
    "etcd": {"state": "connected", "reason": ""},
    "ring": {"epoch": "7", "digest": "00ff", "owners": ["n1", "n2"], "by": "n1", "why": "n2 joined"},
    "disagreements": 0,
    "members": [
        {"id": "n1", "gossip": {"state": "alive"}, "etcd": {"state": "registered"}, "in_ring": True, "routable": True,
         "verdict": "agree", "reason": "registered and serving"},
        {"id": "n2", "gossip": {"state": "dead"}, "etcd": {"state": "registered"}, "in_ring": True, "routable": False,
         "verdict": "gossip-first", "reason": "gossip says dead"},
    ],
}  # fmt: skip
EVENT = {"at_unix_ms": 1_700_000_000_123, "kind": "member-dead", "member": "n2", "source": "gossip",
         "detail": "declared by n1", "sequence": 7}  # fmt: skip
CERTIFICATE = {
    "member": "n3", "epoch": 9, "incarnation": 1, "accuser": "n1", "accuser_url": "http://h:1/debug/certificate/n3",
    "cause": "exit", "suspected_at_unix_ms": 1_700_000_000_000, "declared_at_unix_ms": 1_700_000_000_250,
    "accusers": ["n2", "n1"],
    "probes": [{"at_unix_ms": 1_700_000_000_000, "direct_timeout_s": 0.5, "helpers": ["n2", "n4"], "nacks": ["n4"],
                "tcp_tried": True}],
    "exit": {"refused": True, "udp_silent": True, "observers": ["n2", "n1"], "timeout_s": 0.25},
    "suspicion": {"min_s": 4.0, "max_s": 24.0, "confirmations_expected": 2,
                  "timeouts": [{"at_unix_ms": 0, "accuser": "n2", "timeout_s": 24.0},
                               {"at_unix_ms": 0, "accuser": "n1", "timeout_s": 11.4}],
                  "timeout_s": 0.25, "own_pause_s": 0.0},
    "phi": 1.5, "rtt_ms": 0.3, "local_health": 0, "event_loop_lag_s": 0.0, "members_live": 5,
}  # fmt: skip
