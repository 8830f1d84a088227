"""What Redis offers to scripts and ZephyrCache lacks, so that the error does not read like one for a typing mistake."""

from __future__ import annotations

import re
from typing import Final

from zephyr.protocol import features
from zephyr.protocol.versions import needs_version

_BY_ADVICE: Final = {
    "use cjson or string.format": "struct cmsgpack",
    "use pcall": "xpcall",
    "use string.gmatch": "string.gfind",
    "use pairs or ipairs": "table.foreach table.foreachi",
    "use the operator %": "math.mod",
    "pass random numbers in ARGV": "math.random math.randomseed",
    "tables have no metatables, so index them directly": "getmetatable setmetatable rawget rawset",
    "all code must be in the script's text": "load loadstring string.dump",
    "commands reply to a script in RESP2": "redis.setresp",
    "leave the call out": "collectgarbage gcinfo table.setn redis.set_repl redis.breakpoint redis.debug",
    "a script that runs has the role write": "redis.acl_check_cmd",
    "cjson has decode, encode and null, with the default settings": (
        "cjson.new cjson.decode_invalid_numbers cjson.decode_max_depth cjson.encode_invalid_numbers "
        "cjson.encode_keep_buffer cjson.encode_max_depth cjson.encode_number_precision cjson.encode_sparse_array"
    ),
    "compute it in the client, and pass it in ARGV": (
        "math.acos math.asin math.atan math.atan2 math.cos math.cosh math.deg math.frexp math.ldexp math.rad math.sin "
        "math.sinh math.tan math.tanh"
    ),
    "use local variables and plain functions": "_G coroutine",
}
_LACKING: Final = {
    name.rpartition(".")[2]: f"ZephyrCache's Lua has no {name}; {text}"
    for text, names in _BY_ADVICE.items()
    for name in names.split()
}
"""By the last part of the name, which is all that Lua's error has."""
_VERSIONS: Final = {
    **dict.fromkeys(("cjson", "bit", "find", "sha1hex"), features.FULL_SCRIPTS),
    **dict.fromkeys(("pcall", "match", "gmatch", "gsub"), features.SCRIPT_PATTERNS),
}
_ABSENT: Final = re.compile(r"nonexistent global variable '(\w+)'|attempt to call \w+ '(\w+)' \(a nil value\)")
_NO_PATTERNS: Final = "string.find has no patterns here"


def advice(problem: str, cluster_version: int) -> str:
    """Return what to add to the error that has ended a script. It is empty unless Redis has what the script missed."""
    if _NO_PATTERNS in problem:
        return needs_version(features.SCRIPT_PATTERNS, "a pattern")
    absent = _ABSENT.search(problem)
    name = "" if absent is None else absent[1] or absent[2]
    if _VERSIONS.get(name, 0) > cluster_version:
        return needs_version(_VERSIONS[name], name)
    return _LACKING.get(name, "")
