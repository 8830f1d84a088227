"""The golden bytes of a released cluster version stay as the release had them. It needs the git history."""

import json
from pathlib import Path

import pytest

from tests.compat import etcd_values
from tools import releases


@pytest.mark.parametrize("version", releases.BY_CLUSTER_VERSION)
@pytest.mark.parametrize("kind", ["peer", "gossip"])
def test_no_released_frame_or_packet_is_changed_or_removed(kind, version):
    name = f"{kind}_version_{version}.json"
    released = json.loads(releases.read(releases.PREVIOUS, f"tests/compat/{name}"))
    assert json.loads(Path(__file__).with_name(name).read_text()) == released


def test_no_released_state_file_is_changed():
    name = "state_format_1.hex"
    assert Path(__file__).with_name(name).read_bytes() == releases.read(releases.PREVIOUS, f"tests/compat/{name}")


def test_no_released_value_in_etcd_is_changed_or_removed():
    source = releases.read(releases.PREVIOUS, "tests/compat/etcd_values.py").decode()
    released = {}
    exec(source[source.index("RECORD_1 =") :], {}, released)  # noqa: S102
    assert {name: getattr(etcd_values, name, None) for name in released} == released
