"""The settings and the manual of the Redis port."""

import re
from pathlib import Path

import pytest

from zephyr.api.resp.run.table import TABLE
from zephyr.config import Settings, parse_setting, validated
from zephyr.errors import ConfigError
from zephyr.runtime.supervisor import members_of
from zephyr.system.addresses import announce


def settings(**texts):
    return validated(Settings(id="n", **{name: parse_setting(name, text) for name, text in texts.items()}))


@pytest.mark.parametrize("text", ["6379", ":6379", "127.0.0.1", "redis://127.0.0.1:6379/0", "on", "True", '"6379"'])
def test_the_port_is_read_in_its_usual_spellings(text):
    assert settings(redis=text).redis == "127.0.0.1:6379"


@pytest.mark.parametrize("text", ["", "none", "off", "False"])
def test_the_port_can_be_turned_off(text):
    assert "redis" not in settings(redis=text).listeners


def test_the_manual_names_every_command():
    named = re.findall(rb"[A-Z][-_A-Z]*", (Path(__file__).parents[2] / "docs/redis-reference.md").read_bytes())
    assert {word.upper() for name, spec in TABLE.items() for word in (name, *spec.subcommands)} - {*named} == {b"HELP"}


def test_settings_that_cannot_work_are_refused():
    with pytest.raises(ConfigError, match="--redis-standalone and --redis-cluster: set at most one"):
        settings(redis="6379", redis_cluster="on", redis_standalone="on")
    with pytest.raises(ConfigError, match="needs a port in --redis"):
        settings(redis_cluster="yes", redis_standalone="off")
    with pytest.raises(ConfigError, match="3 from --http and --redis on"):
        members_of(settings(redis="8082", processes="2"))
    with pytest.raises(ConfigError, match="--redis-cluster-port: it needs a port in --redis"):
        settings(redis_cluster_port="7379")
    with pytest.raises(ConfigError, match="a different port from --redis"):
        settings(redis="6379", redis_cluster_port="6379")
    with pytest.raises(ConfigError, match="--redis-cluster-port on"):
        members_of(settings(redis="6379", redis_cluster_port="6380", processes="2"))


def test_each_process_has_a_cluster_port_of_its_own():
    members = members_of(settings(redis="6379", redis_cluster_port="on", processes="2"))
    assert [member.redis_cluster_port for member in members] == ["127.0.0.1:7379", "127.0.0.1:7380"]


@pytest.mark.parametrize("name", ["redis-cluster-port", "redis-cluster", "REDIS_CLUSTER_PORT"])
async def test_the_cluster_port_can_be_mapped(name):
    mapped = settings(
        redis="6379", redis_cluster_port="7379", host="127.0.0.1", advertise=f"{name}=cache:1", etcd="none"
    )
    assert await announce(mapped, {"redis_cluster_port": mapped.redis_cluster_port}) == {
        "redis_cluster_port": "cache:1"
    }


async def test_a_standalone_port_that_others_cannot_reach_is_not_announced():
    bound, values = {"http": "127.0.0.2:1", "redis": "127.0.0.1:2"}, settings(advertise="127.0.0.2", etcd="none")
    assert await announce(values, bound, ("redis",)) == {"http": "127.0.0.2:1"}
    with pytest.raises(ConfigError, match="--redis: a node that listens at"):
        await announce(values, bound)


@pytest.mark.parametrize(
    ("texts", "complaint"),
    [
        ({"redis": "off"}, "--redis-sentinel-port: it needs a port in --redis"),
        ({"redis": "26379"}, "a different port from --redis$"),
        ({"redis_cluster_port": "26379"}, "a different port from --redis-cluster-port"),
        ({"redis_cluster": "on", "redis_standalone": "off"}, "it needs a standalone --redis"),
        ({"redis_sentinel_port": "off", "redis_sentinel_names": "a"}, "it needs a port in --redis-sentinel-port"),
        ({"redis_sentinel_names": "a=b"}, "is not a list of up to 16 names"),
        ({"redis_sentinel_names": ",".join(map(str, range(17)))}, "is not a list of up to 16 names"),
    ],
)
def test_a_sentinel_port_that_cannot_work_is_refused(texts, complaint):
    with pytest.raises(ConfigError, match=complaint):
        settings(**{"redis": "6379", "redis_sentinel_port": "on"} | texts)


@pytest.mark.parametrize("text", ["Cache,pages", "Cache pages", '["Cache", "pages"]', "Cache, pages, Cache"])
def test_service_names_are_read_in_their_usual_spellings(text):
    assert parse_setting("redis_sentinel_names", text) == ("Cache", "pages")


def test_the_sentinel_port_is_one_for_each_process_and_can_be_mapped():
    members = members_of(settings(redis="6379", redis_sentinel_port="on", processes="2"))
    assert [member.redis_sentinel_port for member in members] == ["127.0.0.1:26379", "127.0.0.1:26380"]
    assert settings(advertise="redis-sentinel=cache:1").mapped == {"redis_sentinel_port": "cache:1"}
