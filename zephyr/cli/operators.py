"""Commands for operators: show a node's views, events and death certificates, and evict or drain a member.

Times are UTC in ISO 8601, with milliseconds.
"""

import contextlib
import os
import sys
import time
from collections.abc import Iterator
from typing import Any

import click

from zephyr.cli.client import ask, client_options, document_of, follow, member_urls
from zephyr.cli.members import check_agreement
from zephyr.cli.names import MemberNames
from zephyr.cli.options import seconds
from zephyr.cli.output import (
    EXIT_NOT_FOUND,
    EXIT_USAGE,
    CliError,
    moment,
    print_json,
    print_json_line,
    print_row,
    printable,
    ring_summary,
)

EVENT_COLUMNS = ("time", "kind", "member", "source", "detail")
EVENT_WIDTHS = (24, 18, 14, 9, 0)
"""Widths on a terminal. They are fixed, because later events are not known when the first one is printed."""


@click.command()
@client_options
def views(urls: list[str], timeout_s: float, output: str) -> int:
    """Show what gossip and etcd say about each member, and one node's verdict.

    The authority in the first line is what confirms the node's ring at the moment: both, etcd, gossip or none. The exit
    code is 5 when gossip and etcd disagree, which is normal for a few seconds after a failure.
    """
    document = document_of(ask(urls, timeout_s, "GET", "/debug/views"), "members", "disagreements", "ring", "etcd")
    if output == "json":
        print_json(document)
    else:
        names = MemberNames.of_views(document)
        click.echo(printable(names.within(_summary(document))), err=True)
        rows = [
            (
                row.get("id"), row.get("gossip", {}).get("state"), row.get("etcd", {}).get("state"), row.get("in_ring"),
                row.get("routable"), row.get("verdict"), names.within(row.get("reason") or ""),
            )
            for row in document["members"]
        ]  # fmt: skip
        names.print_table(("id", "gossip", "etcd", "in ring", "routable", "verdict", "reason"), rows)
    check_agreement(document)
    return 0


def _summary(document: dict[str, Any]) -> str:
    """Return a line about the ring, the membership sources that confirm it, and the state of etcd."""
    ring, etcd = document["ring"], document["etcd"]
    reason = f" ({etcd['reason']})" if etcd.get("reason") else ""
    change = f", changed last by {ring['by']}: {ring['why']}" if ring.get("why") else ""
    return (
        f"{document.get('node')}: authority {document.get('authority')} for {document.get('authority_since_s')} s; "
        f"{ring_summary(ring)}{change}; etcd {etcd.get('state')}{reason}"
    )


@click.command()
@click.argument("node_id", metavar="[ID]", required=False)
@click.option("--silent", "is_silent", is_flag=True, help="Evict all members that the node does not hear.")
@client_options
def evict(*, node_id: str | None, is_silent: bool, urls: list[str], timeout_s: float, output: str) -> None:
    """Remove a member from the ring, whatever gossip says about it. A live member joins again.

    Before you use --silent, check that the silent nodes are really down. Evicting nodes that run beyond a network
    partition makes two sides, which do not see each other's writes.

    This evicts a node, not an entry of the cache. To remove a key, use `zephyr del`.
    """
    if is_silent == (node_id is not None):
        raise CliError("give either the ID of a member, or --silent", EXIT_USAGE)
    path = "/cluster/evict-silent" if node_id is None else f"/cluster/evict/{_quoted_id(node_id)}"
    document = document_of(ask(urls, timeout_s, "POST", path), "members" if is_silent else "member", "proposed")
    if output == "json":
        print_json(document)
    elif not document["proposed"]:
        click.echo("the node hears all members of the ring, so none is evicted", err=True)
    else:
        click.echo(f"the eviction of {node_id or printable(', '.join(document['members']))} is proposed", err=True)
        if warning := document.get("warning"):
            click.echo(f"warning: {warning}", err=True)


@click.command()
@click.argument("node_id", metavar="ID")
@click.option("--undo", "is_undone", is_flag=True, help="Allow the member to own data again.")
@client_options
def drain(*, node_id: str, is_undone: bool, urls: list[str], timeout_s: float, output: str) -> None:
    """Move all data off a member that keeps running. The member still coordinates requests.

    This has nothing to do with a node's --drain-timeout, which limits how long it takes to exit after SIGTERM.
    """
    response = ask(urls, timeout_s, "DELETE" if is_undone else "POST", f"/cluster/drain/{_quoted_id(node_id)}")
    document = document_of(response, "member", "drained", "proposed")
    if output == "json":
        print_json(document)
    elif is_undone:
        click.echo(f"{node_id} may own data again", err=True)
    else:
        how = "is proposed; `zephyr members` shows the progress" if document["proposed"] else "was already requested"
        click.echo(f"draining {node_id} {how}", err=True)


@click.command()
@click.option("-f", "--follow", "is_followed", is_flag=True, help="Print new events as they happen, until Ctrl-C.")
@click.option("--since", "since_s", type=seconds, metavar="DURATION", help="Maximum age of the events.")
@client_options
def events(*, is_followed: bool, since_s: float | None, urls: list[str], timeout_s: float, output: str) -> None:
    """List the events that one node saw, the oldest first."""
    since_unix_ms = 0 if since_s is None else round(max(0, time.time() - since_s) * 1000)
    names = MemberNames.at(urls, timeout_s)
    if not is_followed:
        document = document_of(ask(urls, timeout_s, "GET", f"/debug/timeline?since={since_unix_ms}"), "events")
        if output == "json":
            print_json(document)
        else:
            for row in (EVENT_COLUMNS, *(_event_cells(event, names) for event in document["events"])):
                print_row(row, EVENT_WIDTHS)
        return
    with contextlib.suppress(KeyboardInterrupt):
        _print_events(follow(urls, timeout_s, "/debug/events", last_id=0), since_unix_ms, output, names)


def _print_events(happening: Iterator[tuple[str, Any]], since_unix_ms: int, output: str, names: MemberNames) -> None:
    """Print events and changed views as they arrive. Report the number of lost events on stderr."""
    is_first = True
    began_unix_ms = time.time() * 1000
    for kind, data in happening:
        if kind == "overflow":
            click.echo(f"zephyr: {data['lost']} earlier events are no longer kept", err=True)
            continue
        if data.get("at_unix_ms", since_unix_ms) < since_unix_ms:
            continue
        if output == "json":
            print_json_line(data if kind != "view" else {"kind": "view", **data})
            continue
        if is_first:
            print_row(EVENT_COLUMNS, EVENT_WIDTHS)
            is_first = False
        if data.get("at_unix_ms", 0) >= began_unix_ms:
            names.expect(data.get("member"))
        print_row(_event_cells(data, names) if kind != "view" else _view_cells(data), EVENT_WIDTHS)


def _event_cells(event: dict[str, Any], names: MemberNames) -> tuple[Any, ...]:
    """In a pipe, the column `member` keeps the id, and the detail begins with the name."""
    member, detail = event.get("member") or "", names.within(event.get("detail") or "")
    if sys.stdout.isatty():
        member = names.of(member)
    elif (name := names.of(member)) != member:
        detail = f"{name}: {detail}" if detail else name
    return moment(event.get("at_unix_ms")), event.get("kind"), member, event.get("source"), detail


def _view_cells(view: dict[str, Any]) -> tuple[Any, ...]:
    detail = f"authority {view.get('authority')}, ring {view.get('digest')}, disagreements {view.get('disagreements')}"
    return (None, "view", None, None, detail)


@click.command()
@click.argument("node_id", metavar="ID")
@client_options
def certificate(node_id: str, urls: list[str], timeout_s: float, output: str) -> None:
    """Explain why a member was last declared dead, from its accuser's death certificate.

    If the member was in fact running, look at the accuser's network when no helper answered, at the link between the
    two when nobody confirmed the suspicion, and at the accuser's CPU when its event loop lagged. A node keeps its last
    64 certificates. The exit code is 3 when there is none.
    """
    path = f"/debug/cluster/certificate/{_quoted_id(node_id)}"
    names = ("member", "accuser", "accuser_url", "declared_at_unix_ms")
    response = ask(urls, timeout_s, "GET", path)
    named = MemberNames.at(urls, timeout_s).within
    document = document_of(response, *names)
    failure: CliError | None = None
    if "suspicion" not in document and document["accuser_url"]:
        try:
            document = document_of(ask(member_urls(document["accuser_url"], response), timeout_s, "GET", ""), *names)
        except CliError as error:
            failure = error
    if output == "json":
        print_json(document)
    else:
        click.echo(printable(named("\n".join(_explanation(document)))))
    if "suspicion" not in document:
        where = document["accuser_url"] or "an unknown address"
        because = f" ({failure})" if failure is not None else ""
        code = EXIT_NOT_FOUND if failure is None else failure.exit_code
        raise CliError(f"{named(document['accuser'] or '')} holds the death certificate, at {where}{because}", code)


def _explanation(document: dict[str, Any]) -> Iterator[str]:
    """Describe a death certificate in a few lines. A stub, which only names the accuser, has one line."""
    declared = f"{document['member']} was declared dead by {document['accuser']}"
    if "suspicion" not in document:
        yield f"{declared}; this node learned it at {moment(document['declared_at_unix_ms'])}"
        return
    suspicion, evidence = document["suspicion"], document["exit"]
    lasted_s = (document["declared_at_unix_ms"] - document["suspected_at_unix_ms"]) / 1000
    cause = "its process exited" if document["cause"] == "exit" else "it did not respond"
    yield f"{declared} at {moment(document['declared_at_unix_ms'])}: {cause}"
    yield f"generation: epoch {document['epoch']}, incarnation {document['incarnation']}"
    first, *others = document["accusers"]
    confirmed = f", confirmed by {', '.join(others)}" if others else ", not confirmed"
    yield f"suspected {lasted_s:.3f} s before, at {moment(document['suspected_at_unix_ms'])}, by {first}{confirmed}"
    curve = " -> ".join(f"{step['timeout_s']:g} s ({step['accuser']})" for step in suspicion["timeouts"])
    yield (
        f"suspicion timeout: {curve}; at least {suspicion['min_s']:g} s, at most {suspicion['max_s']:g} s, "
        f"{suspicion['confirmations_expected']} confirmations expected; expired after {suspicion['timeout_s']:g} s"
    )
    if suspicion["own_pause_s"]:
        yield f"{document['accuser']} itself was paused for {suspicion['own_pause_s']:g} s of that time"
    if evidence["observers"]:
        yield _exit_line(evidence, document["accuser"])
    for probe in document["probes"]:
        yield _probe_line(probe)
    round_trip = "not measured" if document["rtt_ms"] is None else f"{document['rtt_ms']:g} ms"
    yield (
        f"when declared dead: phi {document['phi']:g}, round trip {round_trip}, {document['accuser']}'s local health "
        f"{document['local_health']} and event-loop lag {document['event_loop_lag_s']:g} s, "
        f"{document['members_live']} members live"
    )


def _exit_line(evidence: dict[str, Any], accuser: str) -> str:
    signs = (("refused", "refused a connection"), ("udp_silent", "no reply over UDP"))
    seen = " and ".join(text for name, text in signs if evidence[name]) or "nothing was seen"
    timeout_s = evidence["timeout_s"]
    ending = "" if timeout_s is None else f"; suspicion timeout cut to {timeout_s:g} s"
    return f"exit seen by {', '.join(evidence['observers'])}; from {accuser}: {seen}{ending}"


def _probe_line(probe: dict[str, Any]) -> str:
    waited = "" if probe["direct_timeout_s"] is None else f" within {probe['direct_timeout_s']:g} s"
    nacks = f" ({', '.join(probe['nacks'])} got no ack either)" if probe["nacks"] else ""
    asked = f"; asked {', '.join(probe['helpers'])}{nacks}" if probe["helpers"] else "; no other member to ask"
    tried = "; tried TCP" if probe["tcp_tried"] else ""
    return f"pinged at {moment(probe['at_unix_ms'])}: no ack{waited}{asked}{tried}"


def _quoted_id(node_id: str) -> str:
    from urllib.parse import quote  # noqa: PLC0415  # slow

    if not node_id:
        raise CliError("the id is empty; it needs at least one character", EXIT_USAGE)
    return quote(os.fsencode(node_id), safe="")
