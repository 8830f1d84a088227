"""What the simulator sees inside records and requests, as steps of `zephyr.chaos.checks.key_model`."""

from zephyr.chaos.checks.calls import Step, split_key
from zephyr.chaos.checks.key_model import whole_text
from zephyr.chaos.sim.world.network import EPOCH_UNIX_MS
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.keys import Key, in_database
from zephyr.redis.draft import Draft
from zephyr.redis.types.collection import Members
from zephyr.redis.types.kinds import KINDS
from zephyr.redis.types.packed import decode_array
from zephyr.redis.types.score_ranges import unpack_score
from zephyr.store.large.body import Body
from zephyr.store.large.head import revision_of


def product_key(key: str) -> Key:
    """Return the key that a call names."""
    database, name = split_key(key)
    return in_database(database, name.encode())


def find_body(simulation: Simulation, key: Key, step: bytes) -> Body | None:
    """Return the body that a head or a reference names, from any node."""
    bodies = (item.node.store.bodies.find(key, revision_of(step)) for item in simulation.nodes.values())
    return next((body for body in bodies if body is not None), None)


def body_content(type_name: str, body: Body) -> tuple[str, str]:
    """Return the TYPE and TEXT of a large collection."""
    return type_name, _members_text(type_name, body.items(0, body.count))


def packed_content(draft: Draft) -> tuple[str, str]:
    """Return the TYPE and TEXT of a string or a packed collection."""
    type_name, value_type = draft.type_name, draft.value_type
    if value_type not in KINDS:
        return type_name, (draft.string() or b"").decode()
    collection = draft.open(KINDS[value_type])
    if isinstance(collection, Members):
        return type_name, _members_text(type_name, collection.items())
    return type_name, whole_text((item.decode(), "") for item in decode_array(collection.encode()))


def _members_text(type_name: str, items: dict[bytes, bytes]) -> str:
    if type_name == "zset":
        return whole_text((name.decode(), str(int(unpack_score(score)))) for name, score in items.items())
    return whole_text((name.decode(), value.decode()) for name, value in items.items())


def whole_step(name: str, content: tuple[str, str], expires_unix_ms: int, at_s: float) -> Step:
    """Return a step that names a whole value, for a call that begins at this second."""
    ttl = (str(expires_unix_ms - EPOCH_UNIX_MS - int(at_s * 1000)),) if expires_unix_ms else ()
    return name, *content, *ttl
