"""The ring record reaches the state folder, although the disk may fail."""

import asyncio
import errno

import pytest
from structlog.testing import capture_logs

from tests.support.waiting import until
from zephyr.config import Settings
from zephyr.protocol.events import KeepRing
from zephyr.runtime import ring_disk
from zephyr.runtime.ring_disk import RingDisk
from zephyr.system.state_folder import StateFolder


@pytest.fixture
def file(tmp_path):
    folder = StateFolder(tmp_path, "shop", "n1")
    yield folder.ring
    folder.release()


@pytest.fixture
async def disk(file):
    disk = RingDisk(file, Settings())
    task = asyncio.create_task(disk.run())
    yield disk
    task.cancel()


@pytest.mark.smoke
async def test_an_exit_waits_for_the_last_record_and_an_empty_one_removes_the_file(disk, file):
    assert await disk.load() is None
    disk.keep(KeepRing(b"first"))
    await asyncio.sleep(0)
    disk.keep(KeepRing(b"last"))
    await disk.flush()
    assert await disk.load() == b"last"
    disk.keep(KeepRing(b""))
    await disk.flush()
    assert not file.path.exists()


async def test_a_failed_write_is_logged_once_and_tried_again(disk, file, monkeypatch):
    write, failures = file.write, [OSError(errno.ENOSPC, "No space left on device")] * 3

    def write_when_there_is_room(data):
        if failures:
            raise failures.pop()
        write(data)

    monkeypatch.setattr(file, "write", write_when_there_is_room)
    monkeypatch.setattr(ring_disk, "WRITE_AGAIN_S", 0.001)
    with capture_logs() as logs:
        disk.keep(KeepRing(b"record"))
        await until(file.path.exists)
    assert [entry["event"] for entry in logs] == ["ring-not-kept"]


async def test_a_symbolic_link_is_not_followed(disk, file, tmp_path):
    (tmp_path / "other").write_bytes(b"other")
    file.path.symlink_to(tmp_path / "other")
    with capture_logs() as logs:
        assert await disk.load() is None
    assert [entry["event"] for entry in logs] == ["kept-ring-ignored"]
