"""The findings that faults of the network must give, and that nothing else may give."""

import asyncio
import contextlib
import json

from tests.support.waiting import WAIT_MAX_S, until

NETWORK_SCENARIOS = {  # Scenario of `zephyr chaos run` -> the codes at a survivor and at the victim.
    "partition": ("partition", "cut-off"),
    "cut-off": ("partition", "cut-off"),
    "one-way": ("partition", "cut-off"),
    "break-link": ("broken-link", "broken-link"),
    "block-udp": ("udp-blocked", "udp-blocked"),
    "block-tcp": ("tcp-blocked", "tcp-blocked"),
    "lose-packets": ("unreliable-node", "unreliable-node"),
    "block-etcd": ("node-without-etcd", "node-without-etcd"),
}
NETWORK_CODES = {code for codes in NETWORK_SCENARIOS.values() for code in codes}


def assert_named_and_cleared(report):
    """Check the JSON of one run on five nodes. On each side, one finding blames the victims, and none anybody else."""
    scenario, (repetition,) = report["scenario"], report["repetitions"]
    shown = json.dumps(repetition, indent=2)
    assert repetition["missed"] == [], shown
    victims = repetition["victims"]
    rest = sorted({"n1", "n2", "n3", "n4", "n5"} - set(victims))
    assert len(victims) == (2 if scenario == "partition" else 1)
    blamed = sorted([*victims, rest[0]]) if scenario == "break-link" else victims
    sides = {"partition": [rest, victims], "cut-off": [victims, rest]}
    for observer, code in zip((rest[0], repetition["victim"]), NETWORK_SCENARIOS[scenario], strict=True):
        warnings = [item for item in repetition["diagnosis"][observer] if item["severity"] != "info"]
        found = [(item["code"], item["nodes"], item["sides"]) for item in warnings if item["nodes"]]
        assert found == [(code, blamed, sides.get(code, []))], shown
    assert repetition["cleared_s"] is not None


@contextlib.asynccontextmanager
async def never_a_network_fault(cluster, *nodes):
    """Ask these nodes, or all that run, for their findings, again and again during the block and once after it."""
    wrong, ended = [], asyncio.Event()

    async def look():
        for node in nodes or cluster.running:
            findings = (await cluster.json(node, "/cluster/health"))["findings"]
            wrong.extend((node.id, item) for item in findings if item["code"] in NETWORK_CODES)

    async def keep_looking():
        while not ended.is_set():
            await look()
            await asyncio.sleep(0.5)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(keep_looking())
        yield
        ended.set()
    await look()
    assert wrong == [], json.dumps(wrong[0])


async def until_warnings(cluster, node, *expected):
    """Wait until a node's current warnings are exactly these pairs of a code and the nodes that it blames."""
    last = {}

    async def are_expected():
        await asyncio.sleep(0.5)  # A node reuses its answer for so long.
        last["findings"] = (await cluster.json(node, "/cluster/health"))["findings"]
        warnings = [item for item in last["findings"] if item["severity"] != "info" and not item["past"]]
        return [(item["code"], item["nodes"]) for item in warnings] == list(expected)

    await until(are_expected, last, timeout_s=2 * WAIT_MAX_S)  # Some findings look back over a minute.
