"""Alerts: Prometheus checks and tries the rules. Each has its case there, and its next step in the runbook."""

import re
import shutil
import subprocess

import pytest
import yaml

from tests.support.manual import anchors
from tools.monitoring.__main__ import ROOT
from zephyr.chaos.sim.judges.paging import EXEMPT_RULES, PAGING_RULES

FOLDER = ROOT / "deploy/monitoring"
RULES = (FOLDER / "rules.yml").read_text()
CASES = ("rules.test.yml", "rules.day.test.yml")
ALERTS = re.findall(r"- alert: (\w+)", RULES)


def test_there_are_alerts():
    assert len(ALERTS) == len(set(ALERTS)) > 10


@pytest.mark.parametrize("alert", ALERTS)
def test_an_alert_leads_to_its_next_step_in_the_runbook(alert):
    assert f"runbook_url: docs/runbook.md#{alert.lower()}\n" in RULES
    assert alert.lower() in anchors(ROOT / "docs/runbook.md"), "give it a finding, or a next_step; run `make reference`"


@pytest.mark.parametrize("alert", ALERTS)
def test_an_alert_has_a_series_that_fires_it(alert):
    assert any(f'alertname="{alert}"' in (FOLDER / name).read_text() for name in CASES)


def test_each_rule_that_pages_is_a_condition_under_which_the_debug_page_must_not_be_green():
    rules = [rule for group in yaml.safe_load(RULES)["groups"] for rule in group["rules"]]
    paging = {rule["alert"]: rule["expr"] for rule in rules if rule.get("labels", {}).get("severity") == "page"}
    assert EXEMPT_RULES.keys() <= paging.keys()
    assert {alert: " ".join(text.split()) for alert, text in paging.items() if alert not in EXEMPT_RULES} == {
        alert: rule.expression for alert, rule in PAGING_RULES.items()
    }


@pytest.mark.parametrize("command", [("check", "rules", "rules.yml"), ("test", "rules", *CASES)])
def test_promtool_accepts_the_rules_and_their_cases(command):
    if shutil.which("promtool") is None:
        pytest.skip("PROMTOOL IS MISSING (Debian: apt-get install prometheus): the alerts were not tried")
    done = subprocess.run(["promtool", *command], cwd=FOLDER, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
