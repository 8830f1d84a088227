"""A node says which build it is, and runs without Lua."""

import json
import re

import pytest
import redis

from tests.support.processes.lone_process import get, node
from tests.support.waiting import block_until
from zephyr import __version__
from zephyr.installation import BUILD
from zephyr.local.etcd import free_port
from zephyr.store import store

WITHOUT_LUA = "import sys; sys.modules['lupa'] = None; from zephyr.__main__ import main; sys.exit(main())"


def test_info_and_the_log_name_the_build_that_runs():
    assert ("interpreted" if store.__file__.endswith(".py") else "compiled") == BUILD
    with node("--log-format", "json") as process:
        block_until(lambda: get(process.http, "/readyz")[0] == 200)
        info = json.loads(get(process.http, "/info")[1])
        [started] = [line for line in map(json.loads, process.log.text().splitlines()) if line["event"] == "started"]
    assert (info["version"], info["build"]) == (started["version"], started["build"]) == (__version__, BUILD)


def test_without_lua_a_node_warns_and_serves_and_its_scripts_say_why_they_are_off():
    port = free_port()
    with (
        node("--redis", f"127.0.0.1:{port}", program=("-c", WITHOUT_LUA)) as process,
        redis.Redis("127.0.0.1", port) as client,
    ):
        block_until(lambda: get(process.http, "/readyz")[0] == 200)
        for command in (["EVAL", "return 1", 0], ["EVAL", "return 1", 1, "a"], ["SCRIPT", "LOAD", "return 1"]):
            with pytest.raises(redis.ResponseError, match="has no Lua: install the Python package lupa"):
                client.execute_command(*command)
        assert client.pipeline().incr("a").incr("a").execute() == [1, 2]
        block_until(lambda: re.search("warning.*no-lua.*install the Python package lupa", process.log.text()))
