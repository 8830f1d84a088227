"""Health names a state of a node exactly when its alert's condition holds."""

import re

import pytest

from tools.monitoring.__main__ import ROOT
from zephyr.telemetry import causes as causes_module
from zephyr.telemetry.causes import causes

DAY_S = 86400


@pytest.mark.parametrize(
    ("name", "good", "bad", "words"),
    [
        ("zephyr_ring_members", 3, 2, "fewer members (2) than --replicas (3)"),
        ("zephyr_clock_skew_seconds", -0.1, -0.12, "120 ms from its peers'"),
        ("zephyr_event_loop_lag_seconds", 0.25, 0.26, "event loop"),
        ("process_resident_memory_bytes", 95, 96, "95% of the memory"),
        ("process_open_fds", 90, 91, "its 100 file descriptors"),
        ("zephyr_saturation_ratio", {"peers": 0.9, "hints": 1}, {"peers": 0.91}, "limit for peers"),
        ("zephyr_certificate_expires_timestamp_seconds", {"a": 14 * DAY_S}, {"a": 13 * DAY_S}, "until 1970-01-14"),
    ],
)
def test_a_state_is_named_only_beyond_its_limit(name, good, bad, words):
    limits = {"zephyr_ring_replicas": 3, "zephyr_memory_limit_bytes": 100, "process_max_fds": 100}
    assert list(causes(limits | {name: good}, 0)) == []
    [sentence] = causes(limits | {name: bad}, 0)
    assert words in sentence


@pytest.mark.parametrize(
    ("alert", "limit"),
    [
        ("ClockSkew", causes_module.SKEW_S),
        ("LoopLags", causes_module.LAG_S),
        ("MemoryLimitNear", causes_module.MEMORY_SHARE),
        ("BoundNear", causes_module.BOUND_SHARE),
        ("DescriptorsNear", causes_module.BOUND_SHARE),
        ("CertificateExpires", causes_module.CERTIFICATE_DAYS),
    ],
)
def test_the_limits_are_those_of_the_alerts(alert, limit):
    rules = (ROOT / "deploy/monitoring/rules.yml").read_text()
    assert float(re.search(rf"alert: Zephyr{alert}\n +expr: [^<>]*[<>] ([\d.]+)", rules)[1]) == limit
