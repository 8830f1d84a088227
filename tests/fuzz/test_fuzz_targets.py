"""The fuzz targets on seeded random changes of their valid inputs. `make fuzz` searches much further."""

import random

import pytest

from tests.fuzz.fuzz_targets import TARGETS

CHANGED_INPUTS = 200
STRETCHED_INPUTS = 5

each_target = pytest.mark.parametrize("target", TARGETS.values(), ids=list(TARGETS))


def changed(seeds: list[bytes], rng: random.Random) -> bytes:
    data = bytearray(rng.choice(seeds))
    for _ in range(rng.choice((1, 1, 3))):
        at, other = rng.randrange(len(data) + 1), rng.choice(seeds)
        borrowed = other[rng.randrange(len(other)) :][: rng.choice((1, 4, 16))]
        data[at : at + rng.choice((0, 1, 1, 4))] = rng.choice((b"", rng.randbytes(1), borrowed))
    return bytes(data)


@each_target
def test_all_seeds_are_valid(target):
    assert [seed for seed in target.seeds if not target.accepts(seed)] == []


@each_target
def test_a_changed_input_is_accepted_or_refused_with_the_documented_error(target):
    rng = random.Random(1)
    inputs = [changed(target.seeds, rng) for _ in range(CHANGED_INPUTS)]
    inputs += [target.stretched(rng.choice(target.seeds), rng) for _ in range(STRETCHED_INPUTS)]
    verdicts = {target.accepts(data) for data in inputs if data not in target.seeds}
    assert verdicts == {True, False}, "some changes must get past all checks, or the target only tests a checksum"
