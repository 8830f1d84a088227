"""The text of docs/settings.md, from the fields of `Settings`."""

from collections.abc import Iterator

from zephyr.cli.setting_groups import settings_by_topic
from zephyr.cli.settings import DEFAULTS_FOUND
from zephyr.config import DEFAULTS, SPECS, SettingSpec, flag, format_value

_HEAD = """\
# Settings

Each setting is a flag of `zephyr node`, an environment variable and a key of the settings file. Flags override
variables, which override the file. `zephyr config show` prints each value and its source.

| | name |
|---|---|
| flag | `--lease-ttl 10s` |
| environment variable | `ZEPHYR_LEASE_TTL=10s` |
| key in the TOML file that `--config FILE` or `ZEPHYR_CONFIG` names | `lease-ttl = "10s"`, or `lease_ttl` |

A relative path starts at the working directory. If the settings file names a token file, keyring, certificate or key
that is not there at the start, it is looked for beside the settings file. That does not apply to `state-dir`.

This page is generated from `zephyr/config.py` by `make reference`.
"""
_FORMS = {
    "text": "text",
    "id": "name",
    "zone": "name",
    "cluster": "name",
    "host": "address or host name",
    "listener": "`PORT` or `HOST:PORT`",
    "advertised": "host, or a list of addresses",
    "addresses": "`HOST:PORT,...` or `none`",
    "seeds": "list of seeds, or `none`",
    "hosts": "`NAME,*.NAME,...` or `*`",
    "names": "`NAME,...`",
    "databases": "`NUMBER,...` or `none`",
    "duration": "duration",
    "bytes": "size",
    "count": "whole number",
    "number": "number",
    "quorum": "`1`, `quorum`, `all` or a number",
    "url": "URL",
}


def settings_page() -> str:
    """Return the whole page."""
    return "\n".join(_lines()) + "\n"


def _lines() -> Iterator[str]:
    yield _HEAD.rstrip()
    for title, names in settings_by_topic().items():
        yield from ("", f"## {title}", "", "| setting | default | value | meaning |", "|---|---|---|---|")
        for name in names:
            spec = SPECS[name]
            yield f"| `{flag(name)}` | {_default(name, spec)} | {_form(spec)} | {spec.help} |"


def _default(name: str, spec: SettingSpec) -> str:
    if name in DEFAULTS_FOUND:
        return DEFAULTS_FOUND[name][1]
    text = format_value(spec, DEFAULTS[name])
    return f"`{text}`" if text else ""


def _form(spec: SettingSpec) -> str:
    if spec.choices:
        return ", ".join(f"`{choice}`" for choice in spec.choices)
    if spec.low is None or spec.high is None:
        return _FORMS[spec.kind]
    return f"{_FORMS[spec.kind]}, {format_value(spec, spec.low)} to {format_value(spec, spec.high)}"
