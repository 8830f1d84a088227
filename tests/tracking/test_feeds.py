"""Which reads of near caches a gap in the owners' journals puts in doubt."""

from math import inf

from zephyr.tracking.feeds import Feeds

IDS = ["n1", "n2", "n3"]
WRITE_S, HEARD_S = 2.0, 10.0


def followed():
    """Return feeds that have long been without a gap, and the times from which they doubt reads."""
    invalid_since_s = []
    feeds = Feeds(WRITE_S, invalid_since_s.append)
    feeds.follow(IDS, 2, 0.0)
    for feed in feeds.all:
        for at_s in (0.0, HEARD_S):
            feeds.heard(feed, at_s, at_s, is_confirmed=True)
    return feeds, invalid_since_s


def test_a_gap_in_one_journal_concerns_the_reads_that_a_write_may_overlap_and_all_later_ones_of_that_owner():
    feeds, invalid_since_s = followed()
    feeds.lose(feeds.all[0])
    assert invalid_since_s == [HEARD_S - WRITE_S]
    assert (feeds.covers(IDS), feeds.covers(IDS[1:])) == (False, True)


def test_gaps_in_as_many_journals_as_a_write_needs_concern_all_reads():
    feeds, invalid_since_s = followed()
    for feed in feeds.all[:2]:
        feeds.lose(feed)
    assert invalid_since_s[-1] == -inf
