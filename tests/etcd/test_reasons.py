"""Each reason why etcd cannot be used has a code and one next step, which all who report it share."""

import random

import grpc
import pytest

from tests.support.api.surveys import Documents
from zephyr.config import Settings
from zephyr.etcd.choice import KnownRing, StoredRing, choose
from zephyr.etcd.client import _reason, _rpc_error
from zephyr.etcd.endpoints import Endpoints
from zephyr.etcd.lease import EtcdMembership
from zephyr.etcd.reasons import AT_START, DOWN, OTHER, REASONS, reason_of
from zephyr.etcd.trial import EtcdTrial
from zephyr.protocol.events import EtcdCallFailed
from zephyr.protocol.model import Instant, Member
from zephyr.ring.record import NewerRecordError
from zephyr.runtime.doctor import _of_etcd_trial

_CONNECT = "failed to connect to all addresses; last error: UNKNOWN: ipv4:127.0.0.1:2379: "
_VERIFY = "Tls handshake failed: error:1000007d:SSL routines:OPENSSL_internal:CERTIFICATE_VERIFY_FAILED: "


def unavailable(details):
    return _reason("a:1", _rpc_error(grpc.StatusCode.UNAVAILABLE, _CONNECT + details))


def refused(details):
    return _reason("a:1", _rpc_error(grpc.StatusCode.INVALID_ARGUMENT, f"etcdserver: {details}"))


LINES = {
    "other-cluster": [
        choose({"a:1": 1, "b:1": 2}, {"a:1": StoredRing(), "b:1": StoredRing()}, KnownRing(), 0),
        choose({"a:1": 1, "b:1": "b:1: timed out"}, {"a:1": StoredRing()}, KnownRing(frozenset("x")), 0),
        unavailable("another etcd cluster answers"),
    ],
    "starting": [
        AT_START,
        Endpoints(Settings(etcd=("a:1", "b:1")), 0).undecided,
        choose({"a:1": 1, "b:1": "b:1: timed out"}, {"a:1": StoredRing()}, KnownRing(), 0),
    ],
    "out-of-space": [refused("mvcc: database space exceeded")],
    "password-needed": [refused("user name is empty")],
    "password-refused": [refused("authentication failed, invalid user ID or password"), refused("invalid auth token")],
    "permission-denied": [refused("permission denied")],
    "certificate-expired": [unavailable(_VERIFY + "certificate has expired: OK")],
    "certificate-early": [unavailable(_VERIFY + "certificate is not yet valid: OK")],
    "certificate-untrusted": [unavailable(_VERIFY + "unable to get local issuer certificate: OK")],
    "certificate-host": [unavailable("Hostname Verification Check failed.")],
    "client-certificate": [unavailable("Unwrap failed (TSI_DATA_CORRUPTED)")],
    "client-key": [unavailable("Failed to create security handshaker.")],
    "no-tls": [unavailable("Handshake read failed (Socket closed)")],
    "other-program": [unavailable("Failed parsing HTTP/2 (Expected SETTINGS frame as the first frame)")],
    "too-many-keys": ["more than 4096 keys under b'/zephyrcache/members/': another program writes there too"],
    "newer-record": [str(NewerRecordError(0, "cluster version 99"))],
    "lease-ended": [refused("requested lease not found")],
    "no-leader": [unavailable("etcdserver: no leader"), unavailable("etcdserver: request timed out")],
    "no-address": [unavailable("the DNS lookup timed out"), unavailable("no address of a, domain name not found")],
    "connection-refused": [unavailable("connect: Connection refused (111)")],
    "connection-closed": [unavailable("Socket closed"), unavailable("recvmsg: Connection reset by peer")],
    "call-ended": [unavailable("Internal error from Core")],
    "no-answer": [
        _reason("a:1", _rpc_error(grpc.StatusCode.DEADLINE_EXCEEDED, "")),
        unavailable("No route to host"),
        unavailable("tcp handshaker shutdown"),
    ],
    "other": [refused("what a later etcd may say")],
}
"""By code, the lines that the client and the choice of a cluster make."""
OF_RELEASE_0_9 = {
    "a:1: out of space, refuses writes: compact and defragment etcd, then disarm its alarm": "out-of-space",
    "a:1: authentication is enabled: set --etcd-user and --etcd-password": "password-needed",
    "a:1: its certificate cannot be verified: set --etcd-ca to the authority that signed it": "certificate-untrusted",
    "a:1: Unwrap failed (TSI_DATA_CORRUPTED)": "client-certificate",
}


def test_each_reason_has_a_code_of_its_own_a_headline_and_a_step():
    assert [reason.code for reason in REASONS] == list(LINES)
    for reason in REASONS:
        assert (reason.step[-1:], bool(reason.headline)) == (".", True), reason
        assert {reason_of(line).code for line in LINES[reason.code]} == {reason.code}
        assert reason.signs or reason is OTHER


def test_the_lines_of_an_earlier_release_have_their_codes():
    assert {line: reason_of(line).code for line in OF_RELEASE_0_9} == OF_RELEASE_0_9


@pytest.mark.parametrize("reason", REASONS, ids=lambda reason: reason.code)
def test_the_findings_the_doctor_and_the_commands_give_the_same_step(reason):
    line = LINES[reason.code][-1]
    for state in ("unreachable", "connected"):
        documents = Documents(3)
        for views in documents.views.values():
            views["etcd"] = {"state": state, "reason": line, "revision": 7, "since_s": 20}
        assert [found["next_step"] for found in documents.diagnosis().findings] == [reason.step]
    assert _of_etcd_trial("a:1", EtcdTrial(line, 0, 0, None)).advice.startswith(reason.step)
    now = Instant(0, 0)
    machine = EtcdMembership(Settings(id="n1"), Member("n1", "h:1", "h:2", "h:3", 1), random.Random(1), now)
    [listing] = machine.start(now)
    machine.on_failed(EtcdCallFailed(listing, line, definite=False), now)
    assert reason.step.removesuffix(".") in machine.explain()
    assert ("cannot be reached" in machine.explain()) == (reason.headline == DOWN)


def test_the_headline_of_a_refusal_stays_while_one_node_after_the_other_meets_it():
    documents, headlines = Documents(3), set()
    for node in documents.ids:
        for since_s in (1, 20):
            line = LINES["password-needed"][0]
            documents.views[node]["etcd"] = {"state": "unreachable", "reason": line, "revision": 7, "since_s": since_s}
            headlines.add(documents.diagnosis().findings[0]["summary"])
    assert headlines == {"etcd demands a password"}
