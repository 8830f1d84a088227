"""A plugin for a Python that lacks lupa: a test is skipped when it reaches its first script.

It watches `Wire`, `OneKey` and new interpreters. A test that needs Lua in another way calls `pytest.importorskip`.
"""

import re

import pytest

from tests.support.resp.one_key import OneKey
from tests.support.resp.wire import Wire, packed
from zephyr.redis.lua.interpreter import Interpreter

SCRIPT_COMMAND = re.compile(rb"\*\d+\r\n\$\d+\r\n(eval|script)", re.IGNORECASE)


def _skip(*_):
    pytest.skip("needs lupa")


def _skip_scripts(commands):
    if any(SCRIPT_COMMAND.match(packed(command)) for command in commands):
        _skip()


@pytest.fixture(autouse=True, scope="session")
def skip_at_the_first_script():
    send, run_block = Wire.send, OneKey.block

    def checked_send(wire, *commands):
        _skip_scripts(commands)
        send(wire, *commands)

    def checked_block(key, block, watched=None):
        _skip_scripts(block)
        return run_block(key, block, watched)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Wire, "send", checked_send)
        patch.setattr(OneKey, "block", checked_block)
        patch.setattr(Interpreter, "__init__", _skip)
        yield
