"""Commands for values: read, write, delete, increment, set a TTL, list keys, remove keys, and explain where a key is.

`zephyr.cli.keys` says how keys are printed, and `key_arguments` how they are typed. JSON percent-encodes them fully.
"""

import os
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar
from urllib.parse import unquote_to_bytes

import click

from zephyr.cli.client import ask, client_options, document_of, query_of, quoted
from zephyr.cli.databases import NO_VALUE, hint_at_other_databases
from zephyr.cli.key_arguments import (
    check_encoding,
    database_option,
    encoding_options,
    key_argument,
    named_key,
    prefix_option,
)
from zephyr.cli.keys import (
    deletion_warnings,
    flush_warnings,
    key_of,
    keys_from_stdin,
    prefix_warnings,
    readable,
    reprinted,
)
from zephyr.cli.names import MemberNames
from zephyr.cli.options import WholeNumber, whole_number
from zephyr.cli.output import (
    EXIT_ERROR,
    EXIT_NOT_FOUND,
    EXIT_USAGE,
    CliError,
    moment,
    print_json,
    print_json_line,
    print_warnings,
    printable,
)
from zephyr.client import Response
from zephyr.text.readers import NO_TTL_WORDS, is_word

PAGE_KEYS_MAX = 1000
"""Limit of keys that a node lists in one response."""
ANSWER_SHARE = 0.9
"""Share of the command's time-out that the node gets, so that the node can still report the result."""
FLUSH_TIMEOUT_MAX_S = 60.0
"""Longest deadline that a node accepts."""

Command = TypeVar("Command", bound=Callable[..., Any])


def _path(key: bytes, database: int, **parameters: str | None) -> str:
    """Return the path of a key with the parameters that are not None."""
    query = query_of([*parameters.items(), ("database", database or None)])
    return f"/kv/{quoted(key)}?{query}" if query else f"/kv/{quoted(key)}"


def _w_option(command: Command) -> Command:
    return click.option(
        "--w", metavar="COUNT", help="Replicas that must acknowledge the write: 1, quorum, all or a number."
    )(command)  # fmt: skip


def _write_options(command: Command) -> Command:
    """Add the options of every command that changes a value."""
    command = click.option(
        "--if-none-match",
        "if_none_match",
        metavar="ETAG",
        help="Write only if the value has none of these ETags. * matches any value.",
    )(command)
    command = click.option(
        "--if-match",
        "if_match",
        metavar="ETAG",
        help="Write only if the value has one of these ETags. * matches any value.",
    )(command)
    return _w_option(command)


def _sloppy_option(command: Command) -> Command:
    return click.option(
        "--sloppy", is_flag=True, help="Use a sloppy quorum: hints for unavailable replicas count towards --w."
    )(command)


def _conditions(if_match: str | None, if_none_match: str | None) -> dict[str, str]:
    """Write conditions as headers.

    An ETag may come without its quotes, because shells remove them. It may end with the line break of a header.
    """
    headers = {}
    for name, text in (("If-Match", if_match), ("If-None-Match", if_none_match)):
        if text is not None:
            tag = text.strip()
            headers[name] = f'"{tag}"' if re.fullmatch(r"[0-9a-f]{32}", tag) else tag
    return headers


@click.command()
@key_argument
@click.option("--r", metavar="COUNT", help="Replicas that must answer the read: 1, quorum, all or a number.")
@client_options
def get(*, key: bytes, r: str | None, database: int, urls: list[str], timeout_s: float, output: str) -> None:
    """Write a value to stdout, byte for byte."""
    response = ask(urls, timeout_s, "GET", _path(key, database, r=r))
    if output == "table":
        sys.stdout.buffer.write(response.body)
        sys.stdout.buffer.flush()
        return
    import base64  # noqa: PLC0415

    print_json(
        {
            "key": quoted(key),
            "value": base64.b64encode(response.body).decode(),
            "etag": response.headers.get("etag"),
            "content_type": response.headers.get("content-type"),
            "expires_s": _expires_s(response),
        }
    )


def _expires_s(response: Response) -> int | None:
    """Return the whole seconds until a value expires, or None for a value without a TTL."""
    remaining = response.headers.get("x-zephyr-ttl")
    return int(remaining) if remaining else None


@click.command()
@key_argument
@click.argument("value", required=False)
@click.option("--ttl", metavar="DURATION", help="Time to live: 30, 500ms, 5m, 2h, 7d. Default: no limit.")
@click.option("--content-type", metavar="TYPE", help="Content type, stored with the value and returned with it.")
@_write_options
@_sloppy_option
@client_options
def put(
    key: bytes,
    *,
    value: str | None,
    ttl: str | None,
    content_type: str | None,
    w: str | None,
    if_match: str | None,
    if_none_match: str | None,
    sloppy: bool,
    database: int,
    urls: list[str],
    timeout_s: float,
    output: str,
) -> None:
    """Store VALUE. If it is - or missing, store the bytes of stdin."""
    path = _path(key, database, ttl=ttl, w=w, sloppy="true" if sloppy else None)
    body = sys.stdin.buffer.read() if value in (None, "-") else os.fsencode(value)
    headers = {
        "Content-Type": (content_type or "application/octet-stream").strip(), **_conditions(if_match, if_none_match),
    }  # fmt: skip
    response = ask(urls, timeout_s, "PUT", path, body=body, headers=headers)
    if output == "json":
        _print_change(key, "created" if response.status == 201 else "replaced", response)


def _print_change(key: bytes, result: str, response: Response) -> None:
    print_json({"key": quoted(key), "result": result, "etag": response.headers.get("etag")})


@click.command("del")
@click.argument("texts", nargs=-1, metavar="[KEY]...")
@click.option(
    "--stdin", "is_piped", is_flag=True, help="Read the keys from stdin, one per line, as `scan` prints them."
)
@encoding_options
@database_option
@_write_options
@_sloppy_option
@client_options
def delete(
    texts: Sequence[str],
    *,
    is_piped: bool,
    is_encoded: bool,
    is_literal: bool,
    w: str | None,
    if_match: str | None,
    if_none_match: str | None,
    sloppy: bool,
    database: int,
    urls: list[str],
    timeout_s: float,
    output: str,
) -> None:
    """Delete keys, one after the other. A missing key is not an error."""
    if is_piped == bool(texts):
        raise click.UsageError("Give either at least one KEY or --stdin.")
    check_encoding(is_encoded=is_encoded, is_literal=is_literal)
    if not is_literal:
        print_warnings(deletion_warnings(texts))
    if is_piped:
        found = keys_from_stdin(is_encoded=not is_literal)
    else:
        found = [named_key(text, is_encoded=is_encoded, is_literal=is_literal) for text in texts]
    found, headers = list(dict.fromkeys(found)), _conditions(if_match, if_none_match)
    paths = [_path(key, database, w=w, sloppy="true" if sloppy else None) for key in found]
    for done, key in enumerate(found):
        try:
            ask(urls, timeout_s, "DELETE", paths[done], headers=headers)
        except CliError as error:
            if len(found) == 1:
                raise
            detail = f"{readable(key)}: {error}; stopped after {done} of {len(found)} keys"
            raise CliError(detail, error.exit_code) from None
        if output == "json":
            (print_json if len(texts) == 1 else print_json_line)({"key": quoted(key), "result": "deleted"})


def _step(text: str) -> int:
    """Read the STEP of `incr`. An unknown option arrives here too."""
    if re.match("--[a-z]", text):
        raise click.NoSuchOption(text.partition("=")[0], ctx=click.get_current_context())
    return whole_number(text)


@click.command("incr", context_settings={"ignore_unknown_options": True})  # Otherwise -5 would be an option.
@key_argument
@click.argument("step", default="1", type=_step)
@click.option("--ttl", metavar="DURATION", help="Time to live of a new value. An existing value keeps its own.")
@_write_options
@client_options
def increment(
    key: bytes,
    *,
    step: int,
    ttl: str | None,
    w: str | None,
    if_match: str | None,
    if_none_match: str | None,
    database: int,
    urls: list[str],
    timeout_s: float,
    output: str,
) -> None:
    """Add STEP (default 1) to a number, and print the result. A missing key starts at 0."""
    headers = _conditions(if_match, if_none_match)
    response = ask(urls, timeout_s, "POST", _path(key, database, incr=str(step), ttl=ttl, w=w), headers=headers)
    number = int(response.body)
    if output == "json":
        print_json({"key": quoted(key), "value": number, "etag": response.headers.get("etag")})
    else:
        click.echo(number)


@click.command()
@key_argument
@click.argument("duration", required=False)
@_write_options
@client_options
def ttl(
    key: bytes,
    *,
    duration: str | None,
    w: str | None,
    if_match: str | None,
    if_none_match: str | None,
    database: int,
    urls: list[str],
    timeout_s: float,
    output: str,
) -> None:
    """Set a key's TTL to DURATION, or remove it with `none`. Without DURATION, print the seconds left."""
    headers = _conditions(if_match, if_none_match)
    if duration is None:
        if w is not None or headers:
            raise CliError("--w, --if-match and --if-none-match need a DURATION", EXIT_USAGE)
        _show_ttl(key, database, urls, timeout_s, output)
        return
    response = ask(urls, timeout_s, "PATCH", _path(key, database, ttl=duration, w=w), headers=headers)
    if output == "json":
        _print_change(key, "kept" if is_word(duration, *NO_TTL_WORDS) else "expires", response)


def _describes_hash(response: Response) -> bool:
    """Return whether a read was refused for the value's type, but has its ETag and TTL."""
    return response.status == 409 and "etag" in response.headers


def _show_ttl(key: bytes, database: int, urls: list[str], timeout_s: float, output: str) -> None:
    try:
        response = ask(urls, timeout_s, "HEAD", _path(key, database), accepts=_describes_hash)
    except CliError as error:
        if error.exit_code == EXIT_NOT_FOUND:  # A response to HEAD has no body with the reason.
            raise CliError(NO_VALUE, EXIT_NOT_FOUND) from None
        raise
    expires_s = _expires_s(response)
    if output == "json":
        print_json({"key": quoted(key), "expires_s": expires_s})
    else:
        click.echo("none" if expires_s is None else expires_s)


@click.command()
@prefix_option()
@click.option("--limit", type=WholeNumber(min=1), metavar="COUNT", help="Maximum number of keys. Default: all keys.")
@click.option("--encoded", "is_encoded", is_flag=True, help="Percent-encode all but letters, digits and - . _ ~")
@click.option("-0", "--null", "is_raw", is_flag=True, help="Escape nothing, and end each key with NUL, for `xargs -0`.")
@database_option
@client_options
def scan(
    *,
    prefix: str,
    limit: int | None,
    is_encoded: bool,
    is_raw: bool,
    database: int,
    urls: list[str],
    timeout_s: float,
    output: str,
) -> None:
    """List keys, one per line. JSON has one page per line. A key can appear more than once.

    Characters that are not safe in a shell are percent-encoded. In a pipe, each key also fits behind /kv/ in a URL.
    `zephyr del --stdin` reads both forms.
    """
    if is_raw and (is_encoded or output == "json" or sys.stdout.isatty()):
        raise click.UsageError("--null needs a pipe or a file, and excludes --encoded and --output json.")
    wanted = most = sys.maxsize if limit is None else limit
    cursor: str | None = ""
    while cursor is not None and wanted > 0:
        place = [("limit", min(wanted, PAGE_KEYS_MAX)), ("cursor", cursor or None), ("database", database or None)]
        query = query_of([("prefix", prefix or None), *place])
        page = document_of(ask(urls, timeout_s, "GET", f"/scan?{query}"), "keys", "cursor")
        cursor = page["cursor"]
        wanted -= len(page["keys"])
        if output == "json":
            print_json_line(page)
        elif is_raw:
            click.echo(b"".join(map(_null_terminated, page["keys"])), nl=False)
        else:
            lines = page["keys"] if is_encoded else map(reprinted, page["keys"])
            click.echo(os.fsencode("".join(f"{line}\n" for line in lines)), nl=False)
    if wanted == most:
        print_warnings(prefix_warnings(prefix))


def _null_terminated(encoded: str) -> bytes:
    key = key_of(encoded, is_encoded=True)
    if b"\0" in key:
        raise CliError(f"--null: the key {readable(key)} contains NUL; list the keys without this option", EXIT_ERROR)
    return key + b"\0"


@click.command()
@prefix_option(default=None, remark=" '' selects all keys.")
@click.option("--literal", "is_literal", is_flag=True, help="Do not warn of a prefix that looks like a pattern.")
@database_option
@client_options
def flush(
    *, prefix: str | None, is_literal: bool, database: int, urls: list[str], timeout_s: float, output: str
) -> None:
    """Remove all keys with a prefix, and wait until no member serves them."""
    if prefix is None:
        raise CliError("specify the keys to remove: --prefix TEXT, or --prefix '' for all keys", EXIT_USAGE)
    server_timeout_s = min(timeout_s * ANSWER_SHARE, FLUSH_TIMEOUT_MAX_S)
    path = f"/kv/?{query_of([('prefix', prefix), ('database', database or None)])}&timeout={server_timeout_s:.3f}"
    document = document_of(ask(urls, timeout_s, "DELETE", path), "prefix", "flushed", "version")
    warnings = [] if is_literal else flush_warnings(prefix)
    if output == "json":
        print_json(document)
    else:
        which = f" that begin {'literally ' if warnings else ''}with {printable(prefix)}" if prefix else ""
        click.echo(f"removed all keys{which}{f' of database {database}' if database else ''}", err=True)
    print_warnings(warnings)


@click.command()
@key_argument
@client_options
def explain(key: bytes, *, database: int, urls: list[str], timeout_s: float, output: str) -> None:
    """Show a key's owners, the state of each replica, and why a read misses.

    A replica has a value, a tombstone, or a ghost, which is only the version of a value that is gone. It can also be
    absent or unreachable.
    """
    response = ask(
        urls, timeout_s, "GET", f"/cluster/explain/{quoted(key)}{f'?database={database}' if database else ''}"
    )
    document = document_of(response, "key", "slot", "owners", "replicas", "miss", "data_loss")
    if output == "json":
        print_json(document)
        return
    names = MemberNames.at(urls, timeout_s)
    owners = printable(", ".join(map(names.of, document["owners"])))
    click.echo(f"{readable(key)}: slot {document['slot']}, owners {owners}", err=True)
    if group := document.get("group"):
        size = f"{group['keys']:,} {'key' if group['keys'] == 1 else 'keys'} in {group['size_bytes']:,} bytes"
        name = readable(unquote_to_bytes(group["name"]))
        click.echo(f"its group {name} has {size if group['keys'] else 'no keys'}", err=True)
    hint_at_other_databases(key, document, urls, timeout_s)
    rows = [_replica_cells(row, names) for row in document["replicas"]]
    names.print_table(("node", "owner", "in sync", "state", "version", "expires", "hints for"), rows)
    losses = document["data_loss"]["reports"]
    if miss := document["miss"]:
        text = _miss_text(miss, has_losses=bool(losses), has_group=bool(group and group["keys"]))
        click.echo(printable(names.within(f"a read misses: {text}")), err=True)
    for loss in losses:
        state = "lost all its copies" if loss.get("slot_state") == "lost" else "may have lost writes"
        click.echo(f"this key's slot {state}. {printable(names.within(str(loss.get('summary'))))}", err=True)


def _miss_text(miss: Mapping[str, Any], *, has_losses: bool, has_group: bool = False) -> str:
    if miss.get("unix_ms") is None and has_group and not has_losses:
        return "the key is not in its group, which does not remember the keys that it had"
    if miss.get("unix_ms") is None:
        guess = "may have been lost with its nodes" if has_losses else "was never written, or too few owners remember"
        return f"the cause is not known; the key {guess}"
    node = f", {'last by' if miss['cause'] == 'evicted' else 'through'} {miss['node']}" if miss.get("node") else ""
    return f"{miss['cause']} at {moment(miss['unix_ms'])}{node}"


def _replica_cells(row: Mapping[str, Any], names: MemberNames) -> tuple[Any, ...]:
    return (
        row.get("node"), row.get("owner"), row.get("in_sync"), row.get("state"), row.get("version"),
        moment(row.get("expires_unix_ms")), ", ".join(map(names.of, row.get("hinted", ()))),
    )  # fmt: skip
