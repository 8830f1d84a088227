"""The log of probes tells a lost ack from a late one."""

from zephyr.gossip.probe_log import PROBES_MAX, ProbeLog


def test_a_direct_ack_is_lost_only_while_another_one_has_long_overtaken_it():
    log = ProbeLog()
    log.on_sent(1, "n2", 0)
    assert log.outcomes(5) == []
    log.on_ack(1, "helper", 5)
    assert (log.outcomes(5.5), log.outcomes(6)) == ([], [("n2", 0, None)])
    log.on_ack(1, "n2", 7)
    assert (log.outcomes(7), log.outcomes(60)) == ([("n2", 0, 7)], [])


def test_a_pause_of_the_prober_is_no_delay_of_its_target():
    log = ProbeLog()
    log.on_sent(1, "n2", 0)
    log.on_pause()
    log.on_ack(1, "n2", 5)
    assert log.outcomes(9) == []


def test_the_log_is_bounded():
    log = ProbeLog()
    for sequence in range(2 * PROBES_MAX):
        log.on_sent(sequence, "n2", 0)
        log.on_ack(sequence, "n2", 0)
    assert len(log.outcomes(1)) == PROBES_MAX
