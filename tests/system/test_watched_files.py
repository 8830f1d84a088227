"""Files that are read again while a node runs."""

import asyncio
import os
from contextlib import asynccontextmanager

import pytest

from tests.support.waiting import WAIT_MAX_S
from zephyr.errors import ConfigError
from zephyr.system import watched_files
from zephyr.system.watched_files import WatchedFiles


@pytest.fixture
def path(tmp_path, monkeypatch):
    """A file as Kubernetes mounts it: a link into `..data`, which is a link to the current directory."""
    monkeypatch.setattr(watched_files, "POLL_INTERVAL_S", 0.002)
    monkeypatch.setattr(watched_files, "SETTLE_S", 0.002)
    (tmp_path / "number").symlink_to("..data/number")
    swap(tmp_path / "number", "1")
    return tmp_path / "number"


def swap(path, text):
    directory = path.with_name(f"..{text}")
    directory.mkdir()
    (directory / path.name).write_text(text)
    os.utime(directory / path.name, (0, 0))
    path.with_name("..new").symlink_to(directory.name)
    path.with_name("..new").replace(path.with_name("..data"))


@asynccontextmanager
async def watching(path, parse_valid=None):
    files, changes = WatchedFiles("--number", [str(path)], int, parse_valid), asyncio.Queue()
    task = asyncio.create_task(files.watch(changes.put_nowait))
    try:
        async with asyncio.timeout(WAIT_MAX_S):
            yield files, changes
    finally:
        task.cancel()


async def test_a_swapped_symlink_is_noticed_although_size_and_time_are_equal(path):
    async with watching(path) as (files, changes):
        swap(path, "2")
        assert await changes.get() == files.value == 2
        files.reload()
        assert await changes.get() == 2


@pytest.mark.parametrize("damage", [lambda path: swap(path, "x"), lambda path: path.resolve().unlink()])
async def test_a_broken_or_missing_file_keeps_the_old_value_until_it_is_repaired(path, damage):
    async with watching(path) as (files, changes):
        damage(path)
        while not files.problem:  # noqa: ASYNC110  # nothing announces it
            await asyncio.sleep(0.002)
        assert files.value == 1
        with pytest.raises(ConfigError, match=r"^--number: ") as at_start:
            WatchedFiles("--number", [str(path)], int)
        assert str(at_start.value) == files.problem
        swap(path, "3")
        assert (await changes.get(), files.problem) == (3, "")


async def test_a_file_that_is_still_growing_is_not_taken(path, monkeypatch):
    async with watching(path) as (files, changes):
        reads = iter([b"2", b"23"])
        monkeypatch.setattr(files, "_read", lambda: [next(reads, b"234")])
        assert await changes.get() == 234


async def test_the_valid_part_of_a_file_counts_once_the_file_has_stopped_changing(path, monkeypatch):
    now_s = [0.0]
    monkeypatch.setattr(watched_files, "monotonic_s", lambda: now_s[0])

    async def write(text, wait_s):
        swap(path, text)
        while text not in files.problem:  # noqa: ASYNC110  # nothing announces it
            await asyncio.sleep(0.002)
        now_s[0] += wait_s
        await asyncio.sleep(0.02)

    async with watching(path, lambda text: int(text[:1])) as (files, changes):
        await write("2x", 2.9)
        await write("3x", 2.9)
        assert (files.value, files.is_used_in_part) == (1, False)
        now_s[0] += 0.2
        assert (await changes.get(), files.is_used_in_part) == (3, True)
        swap(path, "4")
        assert (await changes.get(), files.is_used_in_part, files.problem) == (4, False, "")
