"""Before more of a resource is advised, the finding says what uses it."""

import pytest

from tests.support.api.complete import complete
from tests.support.api.surveys import Documents
from zephyr.documents.info import Info
from zephyr.documents.notices import notice_codes
from zephyr.documents.redaction import without_key_names
from zephyr.telemetry.causes import causes
from zephyr.telemetry.connection_use import ConnectionUsers, LimitOrigin


def with_connections(count, origin):
    documents, users = Documents(3), ConnectionUsers()
    users.origin = origin
    users.addresses = lambda: ["10.0.0.2:1", "", *(f"[fd00::7]:{port}" for port in range(count - 2))]
    notices = list(causes({"zephyr_saturation_ratio": {"connections": count / 128}}, 0))
    documents.infos["n2"].update(
        connections=users.status(count, 128), notices=notices, notice_codes=notice_codes(notices)
    )
    return documents


@pytest.mark.parametrize(
    ("source", "words"), [("setting", "--connections-max"), ("open-files", "open files"), ("tls-memory", "memory")]
)
def test_a_limit_of_connections_comes_with_its_use_its_source_and_the_largest_client(source, words):
    [found] = with_connections(120, LimitOrigin(source)).diagnosis().findings
    [evidence] = found["evidence"]
    assert (found["code"], found["summary"]) == ("limit-near", "n2 is near its limit of connections")
    assert all(part in evidence for part in ("120 of 128", words, "fd00::7, has 118"))
    assert found["next_step"].index("fd00::7") < found["next_step"].index(words)
    assert ("--connections-max" in found["next_step"]) == (source == "setting")


def test_an_overridden_setting_is_a_notice_before_any_client_comes():
    diagnosis = with_connections(2, LimitOrigin("open-files", 10_000)).diagnosis()
    [found] = diagnosis.findings
    assert (found["code"], found["severity"], diagnosis.problems) == ("setting-overridden", "info", [])
    assert "128 connections instead of 10000" in found["evidence"][0]
    assert diagnosis.notices == [found["summary"]]


@pytest.mark.parametrize(
    ("cpu_s", "requests", "handshakes", "hot_share", "codes"),
    [
        (1.8, 1000, 1000, 0.0, ["many-handshakes"]),
        (1.8, 1000, 1000, 0.9, ["many-handshakes"]),
        (1.8, 9000, 100, 0.9, ["hot-key"]),
        (1.8, 9000, 100, 0.2, []),
        (1.8, 0, 0, 0.9, []),
        (0.2, 100, 100, 0.9, []),
    ],
)
def test_what_takes_the_cpu_is_named_only_where_it_is_the_cause(cpu_s, requests, handshakes, hot_share, codes):
    documents = Documents(3)
    step = {"seconds": 2.0, "cpu_s": cpu_s, "requests": requests, "handshakes": handshakes}
    documents.infos["n2"].update(
        recent=[step], hot_key_ratio=hot_share, hot_keys={"secret": hot_share},
        connections={"handshaking_client": "10.0.0.7"},
    )  # fmt: skip
    diagnosis = documents.diagnosis(sees_keys=True)
    assert [found["code"] for found in diagnosis.findings] == codes
    assert ("secret" in str(diagnosis)) == ("hot-key" in codes)
    assert ("10.0.0.7" in str(diagnosis)) == ("many-handshakes" in codes)
    for_monitor = documents.diagnosis()
    assert ([found["code"] for found in for_monitor.findings], "secret" in str(for_monitor)) == (codes, False)
    documents.infos["n2"] = without_key_names(complete(documents.infos["n2"], Info))
    assert documents.diagnosis() == for_monitor


def test_the_finding_names_a_hot_key_as_text_and_links_to_it():
    documents, key = Documents(3), "user%3A%7Bid%7D%60%0A"
    step = {"seconds": 2.0, "cpu_s": 1.8, "requests": 9000}
    documents.infos["n2"].update(recent=[step], hot_key_ratio=0.9, hot_keys={f"{key} (database 3)": 0.9})
    [found] = documents.diagnosis(sees_keys=True).findings
    assert found["summary"] == "The hot key user:%7Bid%7D%60%0A (database 3) keeps n2 busy"
    assert f"`/debug#key={key}&database=3`" in found["next_step"]


@pytest.mark.parametrize(("cpu_s", "code"), [(0.02, "busy"), (0.2, "hot-key")])
def test_a_slow_node_that_is_idle_does_not_blame_a_key(cpu_s, code):
    documents, notices = Documents(3), list(causes({"zephyr_event_loop_lag_seconds": 0.3}, 0))
    documents.infos["n2"].update(
        notices=notices, notice_codes=notice_codes(notices), hot_key_ratio=0.6,
        recent=[{"seconds": 2.0, "cpu_s": cpu_s, "requests": 100}],
    )  # fmt: skip
    assert documents.diagnosis().findings[0]["code"] == code


def test_a_limit_of_open_files_comes_with_the_share_of_the_clients():
    documents = with_connections(100, LimitOrigin("setting"))
    notices = list(causes({"process_open_fds": 990, "process_max_fds": 1024}, 0))
    documents.infos["n2"].update(notices=notices, notice_codes=notice_codes(notices))
    [found] = documents.diagnosis().findings
    assert found["summary"] == "n2 is near its limit of open files"
    assert all(part in str(found["evidence"]) for part in ("1024 file descriptors", "Clients of n2 have 100"))
    assert all(part in found["next_step"] for part in ("/proc/PID/fd", "ulimit -n"))
