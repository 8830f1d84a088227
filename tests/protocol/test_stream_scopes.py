"""The scope of a change stream stands for the prefixes that its client has named."""

from itertools import product

from zephyr.protocol.change_streams import stream_scope

NAMES = [bytes(letters) for length in range(3) for letters in product(b"ab", repeat=length)]


def test_a_scope_drops_a_prefix_only_if_a_shorter_one_covers_it():
    assert stream_scope(2, [b"user:2", b"user:1", b"user:10", b"user:1"]) == (2, (b"user:1", b"user:2"))
    for prefixes in product(NAMES, repeat=3):
        covered = {long for long, short in product(prefixes, repeat=2) if long != short and long.startswith(short)}
        assert stream_scope(0, list(prefixes)) == (0, tuple(sorted(set(prefixes) - covered)))
