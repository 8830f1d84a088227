"""Names to addresses, with a real DNS server on loopback whose records the tests choose."""

import asyncio

import aiodns
import pytest
import uvloop

from tests.support.name_server import AAAA, REFUSED, SERVFAIL, SRV, name_server
from tests.support.waiting import NEVER_S, WAIT_MAX_S, until
from zephyr.system import dns
from zephyr.system.dns import SEED_ADDRESSES_MAX, SRV_TARGETS_MAX, Found, Resolver, resolve_seeds

FORMS = ["there.test:7946", "dns:there.test:7946", "srv:_there._udp.test"]


@pytest.fixture(autouse=True)
def patient_lookups(monkeypatch):
    """On a busy machine, the last answer would stand in for a name server that works."""
    monkeypatch.setattr(dns, "REFRESH_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(dns, "SEED_REFRESH_TIMEOUT_S", NEVER_S)


async def test_a_literal_stands_for_itself_and_asks_nobody():
    async with name_server() as server:
        resolver = Resolver(server.make_resolver)
        resolved = await resolve_seeds(["192.0.2.1:7946", "[2001:db8::1]:7946", "dns:192.0.2.2:1"], resolver)
        assert resolved.addresses == ("192.0.2.1:7946", "[2001:db8::1]:7946", "192.0.2.2:1")
        assert resolved.failures == ()
        assert server.queries == []


async def test_a_host_gives_its_ipv4_and_ipv6_addresses():
    async with name_server() as server:
        server.set("one.test", "127.0.0.1", "::1")
        resolved = await resolve_seeds(["one.test:7946"], Resolver(server.make_resolver))
        assert sorted(resolved.addresses) == ["127.0.0.1:7946", "[::1]:7946"]
        assert resolved.failures == ()


async def test_a_host_of_the_hosts_file_needs_no_server():
    async with name_server() as server:
        resolved = await resolve_seeds(["localhost:7946"], Resolver(server.make_resolver))
        assert "127.0.0.1:7946" in resolved.addresses
        assert server.queries == []


async def test_a_dns_seed_gives_all_a_records_and_then_all_aaaa_records():
    async with name_server() as server:
        server.set("all.test", "192.0.2.2", "2001:db8::2", "192.0.2.1", "2001:db8::1")
        resolved = await resolve_seeds(["dns:all.test:7946"], Resolver(server.make_resolver))
        assert resolved.addresses[:2] in (
            ("192.0.2.1:7946", "192.0.2.2:7946"),
            ("192.0.2.2:7946", "192.0.2.1:7946"),
        )
        assert sorted(resolved.addresses[2:]) == ["[2001:db8::1]:7946", "[2001:db8::2]:7946"]


async def test_a_dns_seed_with_records_of_one_family_is_no_failure():
    async with name_server() as server:
        server.set("four.test", "192.0.2.4")
        server.set("six.test", "2001:db8::6")
        resolved = await resolve_seeds(["dns:four.test:1", "dns:six.test:2"], Resolver(server.make_resolver))
        assert resolved.addresses == ("192.0.2.4:1", "[2001:db8::6]:2")
        assert resolved.failures == ()
        assert resolved.is_complete


async def test_a_dns_seed_is_incomplete_if_the_query_for_one_family_fails():
    async with name_server() as server:
        server.set("all.test", "192.0.2.1", "2001:db8::1")
        server.failing_kinds = {AAAA}
        resolved = await resolve_seeds(["dns:all.test:1"], Resolver(server.make_resolver))
        assert (resolved.addresses, resolved.is_complete) == (("192.0.2.1:1",), False)


@pytest.mark.parametrize("seed", ["dns:localhost:1", "localhost:1"])
@pytest.mark.parametrize(("host_name", "is_complete"), [("localhost", False), ("web", True)])
async def test_the_hosts_file_is_no_complete_list_for_the_own_host_name(monkeypatch, seed, host_name, is_complete):
    monkeypatch.setattr(dns.socket, "gethostname", lambda: host_name)
    async with name_server() as server:
        resolved = await resolve_seeds([seed], Resolver(server.make_resolver))
        assert ("127.0.0.1:1" in resolved.addresses, resolved.is_complete) == (True, is_complete)


@pytest.mark.parametrize(("fresh_s", "is_complete"), [(NEVER_S, True), (-1.0, False)])
async def test_an_answer_is_complete_only_if_its_lookup_has_just_begun(monkeypatch, fresh_s, is_complete):
    monkeypatch.setattr(dns, "SHARED_LOOKUP_FRESH_S", fresh_s)
    async with name_server() as server:
        place(server, "192.0.2.1")
        assert (await resolve_seeds([*FORMS, "192.0.2.2:1"], Resolver(server.make_resolver))).is_complete == is_complete


async def test_a_dns_seed_without_records_of_its_own_is_found_through_the_search_domain():
    async with name_server() as server:
        server.set("short.search.test", "192.0.2.7")
        resolved = await resolve_seeds(["dns:short:7946"], Resolver(server.make_resolver))
        assert resolved.addresses == ("192.0.2.7:7946",)


async def test_services_come_by_priority_then_by_weight_and_each_target_is_resolved():
    async with name_server() as server:
        server.set("a.test", "192.0.2.1")
        server.set("b.test", "192.0.2.2", "2001:db8::2")
        server.set("c.test", "192.0.2.3")
        server.set_services(
            "_gossip._udp.test", (2, 9, 1, "a.test"), (1, 5, 3, "c.test"), (1, 7, 2, "b.test"), (1, 1, 4, "gone.test")
        )
        resolved = await resolve_seeds(["srv:_gossip._udp.test"], Resolver(server.make_resolver))
        assert sorted(resolved.addresses[:2]) == ["192.0.2.2:2", "[2001:db8::2]:2"]
        assert resolved.addresses[2:] == ("192.0.2.3:3", "192.0.2.1:1")
        assert resolved.failures == ()
        assert not resolved.is_complete, "one target has no address"


@pytest.mark.smoke
async def test_services_without_an_address_are_one_failure():
    async with name_server() as server:
        server.set_services("_gone._udp.test", (1, 1, 1, "gone.test"), (2, 1, 1, "away.test"))
        server.set_services("_none._udp.test", (1, 1, 1, "."))
        seeds = ["srv:_gone._udp.test", "srv:_none._udp.test", "srv:_never._udp.test"]
        resolved = await resolve_seeds(seeds, Resolver(server.make_resolver))
        assert resolved.addresses == ()
        assert resolved.failures == (
            "seed srv:_gone._udp.test: no address of away.test, domain name not found",
            "seed srv:_none._udp.test: _none._udp.test names no service",
            "seed srv:_never._udp.test: no address of _never._udp.test, domain name not found",
        )


async def test_more_targets_than_the_bound_are_not_looked_up():
    async with name_server() as server:
        count = SRV_TARGETS_MAX + 10
        server.set_services("_many._udp.test", *((number, 1, number, "192-0-2-1.test") for number in range(1, count)))
        server.set("192-0-2-1.test", "192.0.2.1")
        resolved = await resolve_seeds(["srv:_many._udp.test"], Resolver(server.make_resolver))
        assert resolved.addresses == tuple(f"192.0.2.1:{port}" for port in range(1, SRV_TARGETS_MAX + 1))
        assert not resolved.is_complete


async def test_results_keep_the_order_of_the_seeds_and_have_no_repetitions():
    async with name_server() as server:
        server.set("one.test", "192.0.2.1")
        server.set("two.test", "192.0.2.2", "192.0.2.1")
        seeds = ["192.0.2.9:1", "dns:one.test:1", "dns:gone.test:1", "dns:two.test:1", "192.0.2.9:1"]
        resolved = await resolve_seeds(seeds, Resolver(server.make_resolver))
        assert resolved.addresses == ("192.0.2.9:1", "192.0.2.1:1", "192.0.2.2:1")
        assert resolved.failures == ("seed dns:gone.test:1: no address of gone.test, domain name not found",)
        assert not resolved.is_complete


async def test_addresses_are_bounded():
    async with name_server() as server:
        server.set("large.test", *(f"192.0.{2 + number // 200}.{number % 200}" for number in range(300)))
        seeds = ["192.0.2.255:7946", "dns:large.test:7946"]
        resolved = await resolve_seeds(seeds, Resolver(server.make_resolver))
        assert len(resolved.addresses) == SEED_ADDRESSES_MAX
        assert resolved.addresses[0] == "192.0.2.255:7946"
        assert not resolved.is_complete


async def test_a_seed_that_is_none_is_a_failure():
    resolved = await resolve_seeds(["nonsense", "dns:name", "ä..b:1", f"{'a' * 70}.test:1"], Resolver())
    assert resolved.addresses == ()
    assert resolved.failures == (
        "seed nonsense: expected HOST:PORT",
        "seed dns:name: expected HOST:PORT",
        "seed ä..b:1: no address of ä..b, misformatted domain name",
        f"seed {'a' * 70}.test:1: no address of {'a' * 70}.test, misformatted domain name",
    )


@pytest.mark.parametrize("seed", ["late.test:7946", "dns:late.test:7946", "srv:_late._udp.test"])
async def test_a_name_that_does_not_resolve_yet_is_found_once_it_does(seed):
    async with name_server() as server:
        resolver = Resolver(server.make_resolver)
        resolved = await resolve_seeds([seed], resolver)
        assert resolved.addresses == ()
        assert len(resolved.failures) == 1
        server.set("late.test", "192.0.2.1")
        server.set_services("_late._udp.test", (1, 1, 7946, "late.test"))
        resolved = await resolve_seeds([seed], resolver)
        assert resolved.addresses == ("192.0.2.1:7946",)
        assert resolved.failures == ()


@pytest.mark.parametrize("seed", ["moved.test:7946", "dns:moved.test:7946"])
async def test_an_answer_is_not_remembered_for_as_long_as_its_server_says(seed):
    async with name_server() as server:
        resolver = Resolver(server.make_resolver)
        server.set("moved.test", "192.0.2.1")
        assert (await resolve_seeds([seed], resolver)).addresses == ("192.0.2.1:7946",)
        server.set("moved.test", "192.0.2.2")
        assert (await resolve_seeds([seed], resolver)).addresses == ("192.0.2.2:7946",)


def place(server, host):
    server.set("there.test", host)
    server.set_services("_there._udp.test", (1, 1, 7946, "there.test"))


@pytest.mark.parametrize("seed", FORMS)
@pytest.mark.parametrize("failure", [0, SERVFAIL, REFUSED], ids=["silent", "failing", "refusing"])
async def test_the_last_answer_of_any_resolver_stands_in_until_dns_is_back(seed, failure, monkeypatch):
    async with name_server() as server:
        place(server, "192.0.2.1")
        await resolve_seeds([seed], Resolver(server.make_resolver))
        place(server, "192.0.2.2")
        server.is_silent, server.failure = not failure, failure
        resolver = Resolver(server.make_resolver)
        with monkeypatch.context() as patch:
            patch.setattr(dns, "SEED_REFRESH_TIMEOUT_S", NEVER_S if failure else 0.0)
            resolved = await resolve_seeds([seed], resolver)
            assert (resolved.addresses, resolved.is_complete) == (("192.0.2.1:7946",), False)
        await resolver.close()
        server.is_silent, server.failure = False, 0
        assert (await resolve_seeds([seed], resolver)).addresses == ("192.0.2.2:7946",)


@pytest.mark.parametrize("seed", FORMS)
async def test_a_name_that_dns_has_denied_has_no_last_answer(seed):
    async with name_server() as server:
        resolver = Resolver(server.make_resolver)
        place(server, "192.0.2.1")
        await resolve_seeds([seed], resolver)
        server.records.clear()
        for server.failure in (0, SERVFAIL):
            assert (await resolve_seeds([seed], resolver)).addresses == ()


async def test_an_answer_that_comes_too_late_for_its_caller_serves_the_next_one(monkeypatch):
    monkeypatch.setattr(dns, "REFRESH_TIMEOUT_S", 0.0)
    async with name_server() as server:
        resolver = Resolver(server.make_resolver)
        place(server, "192.0.2.1")
        await resolver.addresses("there.test")
        place(server, "192.0.2.2")
        assert await resolver.addresses("there.test") == ["192.0.2.1"]
        await until(lambda: not resolver._lookups)
        server.is_silent = True
        assert await resolver.addresses("there.test") == ["192.0.2.2"]
        await resolver.close()


async def test_a_lookup_that_hangs_keeps_no_other_answer_in_a_cache():
    async with name_server() as server:
        resolver = Resolver(server.make_resolver)
        server.unanswered = {"slow.test"}
        slow = asyncio.create_task(resolver_failures("slow.test:1", resolver))
        await until(lambda: server.queries)
        for host in ("192.0.2.1", "192.0.2.2"):
            place(server, host)
            assert await resolver.addresses("there.test") == [host]
        await resolver.close()
        await slow


async def test_the_last_answers_have_a_bound(monkeypatch):
    monkeypatch.setattr(dns, "LAST_ANSWERS_MAX", 2)
    monkeypatch.setattr(dns, "_last_answers", {})
    async with name_server() as server:
        for name in ("a.test", "b.test", "a.test", "c.test"):
            server.set(name, "192.0.2.1")
            await Resolver(server.make_resolver).addresses(name)
        assert [name for _, name in dns._last_answers] == ["a.test", "c.test"]


async def test_a_silent_server_is_waited_for_no_longer_than_the_bound(monkeypatch):
    monkeypatch.setattr(dns, "LOOKUP_TIMEOUT_S", 0.05)
    async with name_server() as server:
        server.is_silent = True
        resolver = Resolver(server.make_resolver)
        resolved = await resolve_seeds(["slow.test:7946", "srv:_slow._udp.test", "192.0.2.1:7946"], resolver)
        assert resolved.addresses == ("192.0.2.1:7946",)
        assert resolved.failures == (
            "seed slow.test:7946: no answer about slow.test within 0.05 s",
            "seed srv:_slow._udp.test: no answer about _slow._udp.test within 0.05 s",
        )
        await until(lambda: server.queries)


async def test_a_lost_query_is_repeated_and_then_given_up(monkeypatch):
    monkeypatch.setattr(dns, "LOOKUP_TIMEOUT_S", WAIT_MAX_S)
    async with name_server() as server:
        server.is_silent = True
        with pytest.raises(OSError, match="timeout while contacting dns servers"):
            await Resolver(server.make_resolver).services("lost")
        await until(lambda: server.queries.count(("lost.search.test", SRV)) == 2)


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_the_next_server_is_asked_when_one_refuses(run):
    """The refusal is an error on the socket, which each event loop reports in its own way."""

    async def look_up():
        async with name_server() as server:
            async with name_server() as gone:
                servers = ["{}:{}".format(*item.transport.get_extra_info("sockname")) for item in (gone, server)]
            await asyncio.sleep(0)  # The socket closes in the next turn.
            server.set("one.test", "192.0.2.1")
            return await Resolver(lambda: aiodns.DNSResolver(servers, timeout=NEVER_S)).records("one.test")

    assert run(look_up()) == Found(["192.0.2.1"])


async def test_no_resolver_is_kept_between_lookups():
    async with name_server() as server:
        server.set("one.test", "192.0.2.1")
        resolver = Resolver(server.make_resolver)
        await asyncio.gather(*(resolver.addresses("one.test") for _ in range(5)))
        assert resolver._resolver is None
        with pytest.raises(OSError, match=r"no address of gone\.test"):
            await resolver.addresses("gone.test")
        assert resolver._resolver is None


async def test_closing_ends_the_lookups_under_way():
    async with name_server() as server:
        server.is_silent = True
        resolver = Resolver(server.make_resolver)
        lookup = asyncio.create_task(resolver.addresses("slow.test"))
        async with asyncio.timeout(WAIT_MAX_S):
            while not server.queries:  # noqa: ASYNC110  # no callback announces it
                await asyncio.sleep(0.001)
            await resolver.close()
            with pytest.raises(OSError, match=r"no address of slow\.test"):
                await lookup


@pytest.mark.parametrize("name", ["nodes", "nodes.space"])
@pytest.mark.parametrize("hosts", [["192.0.2.7"], ["2001:db8::7"], ["192.0.2.7", "2001:db8::7"]])
async def test_a_short_name_in_a_pod_is_found_while_the_outside_is_silent(monkeypatch, name, hosts):
    monkeypatch.setattr(dns, "QUERY_TIMEOUT_S", 0.01)
    async with name_server() as server:
        server.ndots, server.unanswered = 5, {name}
        server.set(f"{name}.search.test", *hosts)
        assert await Resolver(server.make_resolver).records(name) == Found(hosts)
        assert "." in name or server.queries[0][0] == "nodes.search.test"


async def test_a_short_srv_name_is_found_through_the_search_domain():
    async with name_server() as server:
        server.set_services("_gossip._udp.nodes.search.test", (1, 1, 7946, "a.test"))
        assert await Resolver(server.make_resolver).services("_gossip._udp.nodes") == Found([("a.test", 7946)])


async def test_a_full_name_does_not_depend_on_the_search_domain():
    async with name_server() as server:
        server.ndots, server.unanswered = 5, {"full.test.search.test"}
        server.set("full.test", "192.0.2.1")
        assert await Resolver(server.make_resolver).records("full.test") == Found(["192.0.2.1"])


@pytest.mark.parametrize("seed", ["dns:slow:1", "dns:slow.test:1", "srv:_slow._udp.test"])
async def test_closing_ends_a_search_between_its_steps(seed):
    async with name_server() as server:
        server.is_silent = True
        resolver = Resolver(server.make_resolver)
        lookup = asyncio.create_task(resolver_failures(seed, resolver))
        await until(lambda: resolver._resolver)
        await resolver.close()
        [failure] = await lookup
        assert failure.endswith("the resolver was closed")


@pytest.mark.parametrize("name", ["a..b", "ä..b", "a" * 70, "a." * 124 + "b", "a b", "x.onion"])
@pytest.mark.parametrize("form", ["dns:{}:1", "srv:{}"])
async def test_a_search_for_an_impossible_name_is_one_failure(form, name):
    async with name_server() as server:
        assert len(await resolver_failures(form.format(name), Resolver(server.make_resolver))) == 1


async def resolver_failures(seed, resolver):
    return (await resolve_seeds([seed], resolver)).failures
