"""A cluster with a single slot, in which nothing happens unless a test says so.

Each node has the real store, replica, coordinator, repair and state file. The test plays membership: it hands out the
ring records, lets one node work at a time, and decides which owners a write reaches.
"""

from dataclasses import replace
from functools import cache
from types import SimpleNamespace

from tests.support.contexts import node_context
from tests.support.replication.audits import places
from tests.support.replication.replicas import SETTINGS, at, empty_store
from zephyr.membership.warm_restart import StateFileValidity
from zephyr.node.queries import KeyQueries
from zephyr.node.repair import BackgroundRepair
from zephyr.node.ring_installer import InstalledRing
from zephyr.node.saved_state import SavedState
from zephyr.protocol.calls import Later, Services
from zephyr.protocol.events import AnswerPeer, CompleteQuery, CompleteRequest, Departure, PeerAnswered, SendPeer
from zephyr.protocol.model import CLUSTER_VERSION_MAX, UNSENT, ManyReadRequest, Outcome, QueryRequest, ReadRequest
from zephyr.protocol.operations.refusals import decode_answer
from zephyr.protocol.operations.single_keys import WriteRecord
from zephyr.protocol.operations.table import OPERATION_OF, OPERATIONS, call_of
from zephyr.protocol.peer import Operation
from zephyr.replication.coordinator import Coordinator
from zephyr.replication.replica import Replica
from zephyr.replication.routes import PHI_SUSPICIOUS
from zephyr.ring.record import Place, ReplicationConfig, first_record
from zephyr.ring.ring import RingMember
from zephyr.ring.slots import key_slot
from zephyr.ring.transition import SurvivingRing
from zephyr.store.record import HybridLogicalClock, pack_record, record_is_tombstone, record_value, version_after

KEY, OTHER_KEY = b"{slot}key", b"{slot}other"
SLOT = key_slot(KEY)
IDS = ("n0", "n1", "n2")
GHOSTS = 8
TOMBSTONE_BYTES = 4000
MEMORY = 64 << 20
STEP_S = 0.002
STEPS_MAX = 400


class OneSlotRing:
    """A ring whose members all own `SLOT`, and nothing else."""

    def __init__(self, ids, replicas):
        self.ids, self.replicas, self.owners_per_slot = ids, replicas, len(ids)
        self.members = tuple(map(RingMember, ids))

    def owners(self, slot):
        return self.ids if slot == SLOT else ()

    def owners_of_range(self, slots):
        return [self.owners(slot) for slot in slots]

    def slots_of(self, node_id):
        return [SLOT] if node_id in self.ids else []

    def has_owners_of(self, other):
        return self is other


@cache
def ring_of(ids, replicas):
    return OneSlotRing(ids, replicas)


class Process:
    """The parts of one node that hold and copy data, joined as in `Node`."""

    def __init__(self, settings, now, memory):
        self.id, self.epoch, self.record = settings.id, now.unix_ms, None
        self.context = context = node_context(settings)
        self.store = store = empty_store(memory, GHOSTS, TOMBSTONE_BYTES, node=context)
        self.watermarks, self.ring = store.watermarks, ring_of((), settings.replicas)
        self.repair = repair = BackgroundRepair(context, store, self.ring, now)
        self.rebalancing = rebalancing = repair.rebalancing
        self.replica = Replica(
            context, self.ring, store, rebalancing.is_in_sync, history=repair.transfers.history,
            read_copies=rebalancing.read_copies, own_slots=rebalancing.own_slots,
            unchecked=repair.stale_values.unchecked,
        )  # fmt: skip
        self.coordinator = Coordinator(
            context, store, self.replica, phi=lambda *_: 0.0, is_healing=lambda: repair.is_copying,
            is_restoring=lambda: False, no_ring_detail=str,
        )  # fmt: skip
        self.services, self.links = Services(), SimpleNamespace(routable=(), living=())
        self.queries = KeyQueries(self.coordinator.context, self.links, self.services)
        for part in self.coordinator, repair, self.queries:
            part.register(self.services)
        self.warm_restart = SimpleNamespace(validity=StateFileValidity("none"))
        control = SimpleNamespace(
            warm_restart=self.warm_restart, swim=SimpleNamespace(is_leaving=False), etcd=object(),
            reconciler=SimpleNamespace(startup=SimpleNamespace(blocks_proposals=False)),
        )  # fmt: skip
        self.saved = SavedState(context, store, control, repair)

    def follow(self, record, now):
        """Use the rings of a record."""
        replicas, last, former = record.config.replicas, self.record, record.former
        ring = ring_of(record.ids, replicas)
        earlier = former and ring_of(tuple(place.id for place in former.places), replicas)
        before = SurvivingRing(earlier, former.lost, ring) if former and former.lost else earlier
        self.finish_scan(now)
        self.repair.stale_values.follow(record, now)
        installed = InstalledRing(record, ring, earlier, ring is not self.ring, last)
        self.repair.ring_changed(installed, before, self.epoch, now, is_drained=False)
        self.record, self.ring = record, ring
        first, second = (before, ring) if record.step == "copy" else (ring, before)
        self.coordinator.use(first, record.version, second)
        self.coordinator.restart(now)
        if last is not None and (place := record.owner_place(self.id)) and place.since > last.number:
            self.rebalancing.refetch(now)

    def finish_scan(self, now):
        while self.rebalancing.is_scanning:
            self.rebalancing._scan(now)

    @property
    def value(self):
        record = self.store.stored(SLOT, KEY)
        return None if record is None or record_is_tombstone(record) else record_value(record)

    @property
    def verified(self):
        return self.watermarks.verified[SLOT]

    @property
    def forgotten(self):
        return self.watermarks.forgotten(SLOT)

    @property
    def reports(self):
        return [report.state_of(SLOT) for report in self.repair.loss_log.reports]

    def forget(self):
        """Let all tombstones end, and push all ghosts out by those of another slot."""
        self.store.expire(at(1_000_000).unix_ms, 1000)
        for number in range(GHOSTS):
            key = b"{elsewhere}%d/%d" % (self.store.forgotten.count, number)
            self.store.discard(key_slot(key), key, version_after(0))
        assert not self.store.slot_ghosts(SLOT)


class OneSlot:
    """The founders of a cluster, in sync."""

    def __init__(self, ids=IDS, *, version=CLUSTER_VERSION_MAX, **settings):
        self.second, self._settings = 1000.0, replace(SETTINGS, **settings)
        self._clock = HybridLogicalClock("client")
        self.nodes = {}
        self.silent = set()
        """The members that calls do not reach."""
        self.hung = set()
        """The members that take calls, and never answer."""
        self.calls = []
        """(callee, operation, arguments) of the calls that have arrived since the last request or piece of work."""
        self.intercept = lambda _call, answer: answer
        """Returns what the caller gets in place of an answer."""
        self._owed, self._results = {}, {}
        founders = [Place(node_id, 1.0, "", 0, founder=self.now.unix_ms) for node_id in ids]
        config = ReplicationConfig(self._settings.replicas, 64)
        self.record = first_record(1000, founders, config, ids[0], "first", cluster_version=version)
        for node_id in ids:
            self.start(node_id)
        for node_id in ids:
            self.check(node_id)
        self.wait(100)

    def __getitem__(self, node_id):
        return self.nodes[node_id]

    @property
    def now(self):
        return at(self.second)

    def wait(self, seconds):
        """Move the clocks. No node does any work meanwhile."""
        self.second += seconds

    # --- membership -----------------------------------------------------------------------------------

    def start(self, node_id, file=b"", validity=None, memory=MEMORY):
        """Start a process, in place of any earlier one. By default, a file is current."""
        node = self.nodes[node_id] = Process(replace(self._settings, id=node_id), self.now, memory)
        node.follow(self.record, self.now)
        if file:
            node.warm_restart.validity = validity or StateFileValidity("single", last=self.record)
            node.saved.reader().feed(file)
            node.saved.poll(self.record, self.now)
            while node.repair.restore.is_loading:
                node.repair.restore.poll(self.now)
            node.saved.poll(self.record, self.now)
        node.finish_scan(self.now)
        return node

    def restart(self, node_id, file=b"", validity=None, memory=MEMORY):
        self.wait(0.01)
        node = self.start(node_id, file, validity, memory)
        self.wait(0.01)
        return node

    def save(self, node_id):
        """Return the state file of a node."""
        node = self[node_id]
        departure = Departure(node_id, self.record.cluster_id, "", self.record.text, self.now.unix_ms, node.epoch)
        return b"".join(node.saved.writer(departure, self.record, node.replica.ring).pieces())

    def use(self, record):
        """Tell all members of a record, and start those that are new."""
        self.wait(0.01)
        self.record = record
        for node in self.nodes.values():
            node.follow(record, self.now)
            node.finish_scan(self.now)
        for node_id in [node_id for node_id in record.ids if node_id not in self.nodes]:
            self.start(node_id)

    def change(self, *, put=(), remove=(), lost=()):
        """Begin a change of the ring."""
        self.silent.update(lost)
        self.use(self.record.next("n0", "changed", put=places(*put), remove=remove, lost=lost))

    def settle(self):
        """End the change, whether or not the new owners have copied."""
        while self.record.step != "settled":
            self.use(self.record.advance("n0"))

    # --- writes that reach only some owners -----------------------------------------------------------

    def stamp(self, value):
        """Return the record of a write that begins now. None is a deletion."""
        self.wait(0.01)
        return pack_record(self._clock.stamp(self.now.unix_ms), value or b"", tombstone=value is None)

    def deliver(self, record, *ids, key=KEY):
        """Send a write to some owners, and return those that acknowledge it."""
        return [node_id for node_id in ids if self.call(node_id, WriteRecord(key, record)).applied]

    def write(self, value, *ids, key=KEY):
        record = self.stamp(value)
        assert self.deliver(record, *ids, key=key) == list(ids)
        return record

    def delete_and_forget(self, *ids, key=KEY):
        record = self.write(None, *ids, key=key)
        for node_id in ids:
            self[node_id].forget()
        return record

    def call(self, node_id, request):
        """Return a node's reply to a peer."""
        answer = self[node_id].services.serve(*call_of(request), self.record.version, self.now)
        return decode_answer(*answer, OPERATIONS[OPERATION_OF[type(request)]].reply)

    # --- clients --------------------------------------------------------------------------------------

    def ask(self, node_id, request):
        """Return the result of a client's request."""
        node, self.calls = self[node_id], []
        node.links.routable = node.links.living = self._living
        begin = node.queries.begin if isinstance(request, QueryRequest) else node.coordinator.submit
        begin = node.coordinator.read_many if isinstance(request, ManyReadRequest) else begin
        reply_id = begin(request, self.now)
        for _ in range(STEPS_MAX):
            for other in self.nodes.values():
                self._execute(other, other.coordinator.poll(self.now) + other.coordinator.end_turn(self.now))
            if isinstance(reply_id, Outcome):
                return reply_id
            if (node_id, reply_id) in self._results:
                return self._results.pop((node_id, reply_id))
            self.wait(10 * STEP_S)
        raise AssertionError("the request has no result")

    def read(self, node_id, *first, quorum=None):
        """Return the value of `KEY` by a read that asks its coordinator and these owners before the others."""
        routes = self[node_id].coordinator.routes
        routes.phi = lambda owner, _now: 0.0 if owner in first else PHI_SUSPICIOUS
        routes.rank_again()
        outcome = self.ask(node_id, ReadRequest(KEY, quorum))
        assert outcome.failure is None, outcome.detail
        return outcome.record and record_value(outcome.record)

    # --- background work ------------------------------------------------------------------------------

    def work(self, node_id, is_done, *, steps=STEPS_MAX, may_compare=False):
        """Let one node repair until a condition holds, and return whether it does."""
        node, self.calls = self[node_id], []
        for _ in range(steps):
            effects = node.repair.poll(node.ring, self._living, self.now, has_time=True)
            self._execute(node, effects, refused=() if may_compare else (Operation.COMPARE_TREE,))
            if is_done():
                return True
            self.wait(min(max(node.repair.deadline() - self.second, STEP_S), 0.1 if may_compare else STEP_S))
        return False

    def try_check(self, node_id, steps=40):
        """Let a node fetch and check its slot, without anti-entropy. Return whether that has ended."""
        repair = self[node_id].repair
        return self.work(node_id, lambda: not (repair.is_copying or repair.audit.has_work), steps=steps)

    def check(self, node_id):
        assert self.try_check(node_id, STEPS_MAX)

    def compare(self, node_id):
        """Let a node run a round of anti-entropy, and the checks of values that follow from it."""
        machine, values = self[node_id].repair.anti_entropy, self[node_id].rebalancing.value_check
        machine._begin_round_by(self.second)
        assert self.work(node_id, lambda: not (machine._members or values.unverified_slots), may_compare=True)

    # --- the network ----------------------------------------------------------------------------------

    @property
    def _living(self):
        return {node_id: True for node_id in self.nodes if node_id not in self.silent}

    def _execute(self, node, effects, refused=()):
        for effect in effects:
            if isinstance(effect, CompleteRequest):
                self._results[node.id, effect.request_id] = effect.outcome
            elif isinstance(effect, CompleteQuery):
                self._results[node.id, effect.request_id] = effect.result
            elif isinstance(effect, AnswerPeer):
                self._answer(*self._owed.pop((node.id, effect.reply_id)), (effect.status, effect.payload))
            elif isinstance(effect, SendPeer) and (effect.node_id in self.silent or effect.operation in refused):
                self._answer(node, effect, (UNSENT, ("out of reach",)))
            elif isinstance(effect, SendPeer) and effect.node_id not in self.hung:
                self._serve(node, effect)

    def _serve(self, caller, call):
        self.calls.append((call.node_id, call.operation, call.arguments))
        version = call.ring_version or caller.replica.version
        answer = self[call.node_id].services.serve(call.operation, call.arguments, version, self.now)
        if isinstance(answer, Later):
            self._owed[call.node_id, answer.reply_id] = caller, call
        else:
            self._answer(caller, call, self.intercept(call, answer))

    def _answer(self, caller, call, answer):
        effects = caller.context.calls.on_answered(PeerAnswered(call.call_id, *answer), self.now)
        self._execute(caller, effects + caller.coordinator.end_turn(self.now))
