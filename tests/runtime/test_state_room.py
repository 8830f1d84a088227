"""A node learns while it runs whether its state folder could take its file."""

import asyncio
import os
import threading
from types import SimpleNamespace

import pytest

from tests.support.waiting import until
from zephyr.config import Settings
from zephyr.runtime import state_room
from zephyr.runtime.state_disk import StateDisk
from zephyr.runtime.state_room import StateRoom

MIB = 1 << 20


class Node:
    """A store of 8 MiB, whose small entries make a file of 3 MiB."""

    bytes_used, measurements = 8 * MIB, 0

    def store_usage(self):
        return self

    def state_size(self):
        self.measurements += 1
        return SimpleNamespace(slices=lambda: [None], bytes_max=self.bytes_used * 3 // 8)


@pytest.fixture
async def watched(tmp_path, monkeypatch):
    disk, node, told = StateDisk(Settings(id="n1", state_dir=str(tmp_path / "state"))), Node(), []
    await disk.open()
    usage = SimpleNamespace(f_flag=0, f_files=9, f_ffree=9, f_blocks=99, f_bavail=99, f_bfree=99, f_frsize=MIB)
    monkeypatch.setattr(os, "statvfs", lambda _: usage)
    room = StateRoom(disk, node, lambda event: told.append(event.shortage))
    yield SimpleNamespace(room=room, disk=disk, node=node, told=told, usage=usage)
    await disk.close()


async def test_the_size_of_the_file_counts_and_is_measured_only_when_that_is_needed(watched):
    async def look(free_mib):
        watched.usage.f_bavail = watched.usage.f_bfree = free_mib
        await watched.room.look()
        return watched.node.measurements, bool(watched.room.shortage)

    assert [await look(free_mib) for free_mib in (99, 4, 2, 2)] == [(0, False), (1, False), (1, True), (1, True)]
    watched.node.bytes_used //= 2
    assert await look(2) == (2, False)
    assert [text[:48] for text in watched.told] == ["its --state-dir has room for 2.0 MiB, and its da", ""]


@pytest.mark.parametrize(
    ("change", "shortage"),
    [
        ({"f_flag": os.ST_RDONLY}, "its --state-dir cannot be written (Read-only file system)"),
        ({"f_ffree": 0}, "its --state-dir cannot be written (its file system has no free inode)"),
        ({"f_files": 0, "f_ffree": 0, "f_blocks": 0, "f_bavail": 0, "f_bfree": 0}, ""),
    ],
    ids=["read-only", "no inode", "a file system without figures"],
)
async def test_a_disk_may_refuse_a_file_for_other_reasons_than_its_size(watched, change, shortage):
    vars(watched.usage).update(change)
    await watched.room.look()
    assert watched.room.shortage == shortage


async def test_the_space_that_a_stop_has_reserved_counts_as_room(watched):
    assert (await watched.disk.reserve(4 * MIB))[0] == ""
    watched.usage.f_bavail = watched.usage.f_bfree = 0
    await watched.room.look()
    assert watched.told == []


async def test_a_disk_that_hangs_is_reported_and_holds_only_one_thread(watched, monkeypatch):
    calls, answers = [], threading.Event()
    monkeypatch.setattr(state_room, "STALL_MAX_S", 0.01)
    monkeypatch.setattr(os, "statvfs", lambda _: (calls.append(1), answers.wait(), watched.usage)[-1])
    running = asyncio.create_task(watched.room.run())
    await until(lambda: watched.told and calls)
    watched.room.hurry()
    await asyncio.sleep(0.03)
    assert (watched.told, calls) == (["the disk of its --state-dir does not answer"], [1])
    answers.set()
    await until(lambda: not watched.room.shortage)
    running.cancel()
