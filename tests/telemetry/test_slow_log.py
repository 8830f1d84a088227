"""What the slow log keeps of more requests than it has room for."""

from zephyr.config import Settings
from zephyr.telemetry.error_stats import Sender
from zephyr.telemetry.slow_log import ENTRIES_PER_SECOND_USUAL, SLOWEST_MAX, SlowLog, SlowRequest


def offer(log, key, took_s, now_s, size_bytes=10):
    if is_admitted := log.admits(took_s, size_bytes, now_s):
        entry = SlowRequest(Sender("redis", "10.0.0.1:1000"), "GET", now_s)
        entry.key, entry.run_s, entry.reply_bytes = key, took_s, size_bytes
        log.add(entry)
    return is_admitted


def ranked(ranking):
    return {key: rank.count for (_, key), rank in ranking.ranks.items()}


def test_a_flood_of_slow_requests_hides_neither_a_slower_one_nor_a_large_one():
    log = SlowLog(Settings())
    for number in range(2000):
        offer(log, b"%d" % number, 0.02, number / 1000)
        if number in (600, 700):
            offer(log, b"huge", 0.0001, number / 1000, 1 << 20)
            offer(log, b"stuck", 0.3 if number == 600 else 0.5, number / 1000)
    assert (ranked(log.largest), ranked(log.slowest)[b"stuck"]) == ({b"huge": 2}, 2)
    assert (len(log.slowest.ranks), len(log.entries)) == (SLOWEST_MAX, Settings().slowlog_length)


def test_a_saturated_node_makes_few_entries_but_counts_all():
    log = SlowLog(Settings())
    admitted = sum(offer(log, b"a", 0.02, number / 2000) for number in range(4000))
    assert (admitted, log.metrics()) == (2 * ENTRIES_PER_SECOND_USUAL, {"zephyr_slow_requests": 4000})


def test_the_timeouts_of_an_outage_give_way_to_what_is_slow_later():
    log = SlowLog(Settings())
    for number in range(SLOWEST_MAX):
        offer(log, b"%d" % number, 2.0, 0)
    offer(log, b"soon", 0.05, 1)
    offer(log, b"later", 0.05, 30)
    assert [key in ranked(log.slowest) for key in (b"soon", b"later")] == [False, True]


def test_a_length_of_0_turns_it_off():
    assert not offer(SlowLog(Settings(slowlog_length=0)), b"a", 9.0, 0, 1 << 20)


def test_defragmentation_renews_every_object_of_an_entry_and_changes_no_field():
    def fields(entry):
        return {**vars(entry), "sender": None, **vars(entry.sender), **dict(enumerate(entry.arguments))}

    log = SlowLog(Settings())
    log.total = 10_000  # Python shares the objects of small numbers.
    offer(log, b"key", 0.5, 7.0, 5000)
    [old] = log.entries
    old.arguments, old.request_bytes, old.sender.name, old.wait_s, old.reply_s = [b"key"], 3000, "web", 0.1, 0.2
    log.compact()
    before, after = fields(old), fields(log.entries[0])
    assert after == before
    assert {name for name in before if before[name] is after[name]} == {"sender", "protocol"}
