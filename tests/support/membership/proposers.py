"""One member's proposals for the ring record, with membership sources that a test sets."""

import random
from dataclasses import replace

from tests.support.membership.fake_sources import SETTINGS, Etcd, Gossip, Majority, at, member, ring
from zephyr.membership.absences import AbsenceTracker
from zephyr.membership.proposals import RingProposer
from zephyr.ring.record import Place, RingRecord

IDS = ("n1", "n2", "n3", "n4")
COPY = ring(*IDS).next("n1", "n5 joined, n4 leaves", put=[Place("n5", 1.0, "", 0)], remove=["n4"])
SWITCH = COPY.advance("n1")


class ProposingMember:
    """The proposals of one member, by default the first of four."""

    def __init__(self, *ids: str, own: str = "n1", record: RingRecord | None = None, **settings: object) -> None:
        self.record = record if record is not None or not ids else ring(*ids)
        self.gossip = Gossip(*(item for item in ids if item != own))
        self.etcd = Etcd(self.record, *ids)
        self.present = {item: member(item) for item in ids}
        self.connected = dict.fromkeys(self.present, True)
        own_settings = replace(SETTINGS, id=own, **settings)
        self.majority = Majority(self.gossip, self.etcd, own_settings)
        self.is_outvoted = False
        self.proposer = RingProposer(
            own_settings,
            self.etcd,
            self.gossip,
            self.gossip.progress,
            random.Random(1),
            absences=AbsenceTracker(own_settings, self.gossip.progress),
            majority=self.majority,
        )

    def poll(self, second: float, *, is_asking: bool = False, **proposals: str) -> RingRecord | None:
        self.majority.look(self.record, second)
        self.majority.is_outvoted = self.is_outvoted  # Nobody answers the rounds of the check here.
        record, _ = self.proposer.poll(
            self.record, proposals, self.present, self.connected, at(second), is_asking=is_asking
        )
        self.gossip.progress.poll(at(second))
        return record

    def appears(self, node_id: str) -> None:
        self.gossip.says(node_id, "alive")
        self.present[node_id] = member(node_id)
        self.connected[node_id] = True


def changing(record: RingRecord, own: str = "n1") -> ProposingMember:
    """Return a side on which every member knows the step, and has nothing to copy."""
    side = ProposingMember(*IDS, "n5", own=own, record=record)
    side.gossip.progress.publish(record.version, is_copying=False)
    side.gossip.show(record, 0, *side.gossip.members)
    return side
