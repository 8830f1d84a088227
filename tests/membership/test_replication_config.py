"""How a member without etcd announces its replication config."""

from zephyr.config import Settings
from zephyr.membership.replication_config import with_config
from zephyr.protocol.model import Member


def test_the_config_travels_under_the_key_that_earlier_releases_read():
    member = with_config(Member("n1", "", "", "", 1), Settings(etcd=(), replicas=2, virtual_nodes=64))
    assert member.extension("shape") == "2/64"
