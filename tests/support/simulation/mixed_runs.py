"""Judges a run of the mixed workload."""


def assert_green(run):
    report = run.run()
    assert [violation.text for verdict in report.red for violation in verdict.violations] == []
    assert {verdict.colour for verdict in report.verdicts} == {"green"}
    return report
