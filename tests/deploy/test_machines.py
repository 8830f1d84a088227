"""The files of docs/deployment.md: the script that creates the secrets, the systemd unit, and etcd's settings."""

import re
import shutil
import ssl
import sys
import tomllib

import pytest
from cryptography import x509

from tests.support.deploy.local_deployment import DEPLOY, CommandFailedError, Processes, handshake, run
from tests.support.waiting import WAIT_MAX_S

pytestmark = pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")

CREATE = DEPLOY / "create-secrets.sh"
UNIT, SETTINGS, ETCD = (
    (DEPLOY / "systemd" / name).read_text() for name in ("zephyr.service", "zephyr.toml", "etcd.env")
)


def assignments(text):
    return dict(re.findall(r"^(\w+)=(.*)", text, re.MULTILINE))


def contents(directory):
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_a_second_run_renews_the_certificates_and_keeps_all_secrets_and_hosts(tmp_path):
    secrets = tmp_path / "my secrets"
    run(CREATE, secrets, "10.0.0.1, cache.example.com")
    before = contents(secrets)
    run(CREATE, secrets, "fd00::2")
    after = contents(secrets)
    changed = {name for name in after if after[name] != before[name]}
    assert changed == {"hosts", "node/tls.crt", "node/etcd.crt", "etcd/tls.crt"}
    extensions = x509.load_pem_x509_certificate(after["node/tls.crt"]).extensions
    names = {str(name.value) for name in extensions.get_extension_for_class(x509.SubjectAlternativeName).value}
    assert names == {"10.0.0.1", "cache.example.com", "fd00::2", "zephyr", "localhost", "127.0.0.1", "::1"}
    assert not [path for path in secrets.rglob("*") if path.stat().st_mode & 0o077]


@pytest.mark.parametrize("host", ["10.0.0.1:8080", "https://cache", "10.0.0.256", "10.0.0.0/24", "db:2379", "--hosts"])
def test_a_mistyped_host_creates_nothing(host, tmp_path):
    with pytest.raises(CommandFailedError, match=re.escape(f"'{host}'")):
        run(CREATE, tmp_path / "secrets", host)
    assert not list(tmp_path.iterdir())


def test_a_directory_with_other_files_is_left_alone(tmp_path):
    (tmp_path / "hosts").write_bytes(b"mine")
    with pytest.raises(CommandFailedError, match="holds other files"):
        run(CREATE, tmp_path)
    assert contents(tmp_path) == {"hosts": b"mine"}


def test_systemd_waits_for_the_drain():
    assert assignments(UNIT)["TimeoutStopSec"] == "10min"
    assert "drain-timeout" not in tomllib.loads(SETTINGS)


def test_etcd_can_start_before_the_machine_has_its_address():
    assert re.findall(r"^ETCD_LISTEN_\w+=https://(.*):", ETCD, re.MULTILINE) == ["0.0.0.0"] * 2


def test_the_state_folder_that_the_settings_offer_is_the_one_that_the_unit_may_write():
    assert "state-dir" not in tomllib.loads(SETTINGS)
    offered = tomllib.loads(SETTINGS.replace("# state-dir", "state-dir"))["state-dir"]
    assert offered == f"/var/lib/{assignments(UNIT)['StateDirectory']}"


def test_systemd_accepts_the_unit(tmp_path):
    (tmp_path / "zephyr.service").write_text(UNIT.replace("/opt/zephyr/bin/zephyr", f'"{sys.executable}"'))
    run("systemd-analyze", "verify", "--recursive-errors=no", tmp_path / "zephyr.service")


@pytest.mark.nightly
def test_three_machines_form_a_locked_cluster(tmp_path):
    secrets = tmp_path / "secrets"
    run(CREATE, secrets, "10.0.0.1")
    ca, names = secrets / "ca.crt", ("n1", "n2", "n3")
    with Processes(tmp_path) as processes:

        def local(text):
            text = re.sub(r"10\.0\.0\.\d:\d+", lambda address: f"127.0.0.1:{processes.ports[address[0]]}", text)
            return text.replace("/etc/zephyr", f"{secrets}/node").replace("/etc/etcd/zephyr", f"{secrets}/etcd")

        (secrets / "node/zephyr.toml").write_text(local(SETTINGS))
        own, common = ETCD.split("\n\n", 1)
        for number, name in enumerate(names, 1):
            edited = own.replace("e1", f"e{number}").replace("10.0.0.1", f"10.0.0.{number}")
            edited += f"\n{common}".replace("//0.0.0.0", f"//10.0.0.{number}")
            environment = assignments(local(edited)) | {"ETCD_DATA_DIR": str(tmp_path / name)}
            processes.start_etcd(f"e{number}", environment=environment)
            processes.start_node(name, [*map(local, assignments(UNIT)["ExecStart"].split()[1:]), "--shutdown-delay=0s"])
        for name in names:
            processes.wait_ready(name, ca)
        processes.assert_locked("n1", "n2", ca, (secrets / "app.token").read_text().strip())
        handshake(processes.ports["n1", "http"], "10.0.0.1", ca)
        for port in (processes.ports["10.0.0.1:2379"], processes.ports["10.0.0.1:2380"]):
            handshake(port, "10.0.0.1", ca, secrets / "etcd/tls.crt", secrets / "etcd/tls.key")
            with pytest.raises((ssl.SSLError, ConnectionResetError)):
                handshake(port, "10.0.0.1", ca)
        processes.running["n3"].terminate()
        assert processes.running["n3"].wait(WAIT_MAX_S) == 0
