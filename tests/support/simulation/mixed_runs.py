"""Helpers for runs of the mixed workload."""

from zephyr.store.large.bodies import Bodies


def assert_green(run):
    report = run.run()
    assert [violation.text for verdict in report.red for violation in verdict.violations] == []
    assert {verdict.colour for verdict in report.verdicts} == {"green"}
    return report


def as_if_no_owner_held_the_old_key(monkeypatch):
    """An owner of both keys finds the body under the old one, and so needs no other node for it."""
    find = Bodies.find

    def find_under_own_key(bodies, key, state):
        link, holding = bodies._revisions.latest.get(state), bodies.holdings.get(key)
        is_foreign = link is not None and (holding is None or holding.latest is not link)
        return bodies.staged.get(state) if is_foreign else find(bodies, key, state)

    monkeypatch.setattr(Bodies, "find", find_under_own_key)
