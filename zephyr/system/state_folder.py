"""The files of one node in `--state-dir`. Every call blocks, and raises OSError if the disk refuses.

    ID@CLUSTER.lock     locked while the node runs, so that a second node of that name gets none of these files
    ID@CLUSTER.part     the disk space reserved for the state, and the state until its first piece is written
    ID@CLUSTER.state    the state, from the save of one process until the next one has loaded and removed it
    ID@CLUSTER.ring     without etcd, the last ring record that the node has used
    ID@CLUSTER.next     the next such record, while it is written

Nodes with different names can therefore share a folder.

A container's memory limit includes the page cache, and dirty pages cannot be reclaimed. So each piece is flushed and
dropped from the cache before the next one follows.
"""

import contextlib
import ctypes
import errno
import fcntl
import os
import resource
import stat
import time
from collections.abc import Container
from math import inf
from pathlib import Path

from zephyr.config import NODE_ID_PATTERN

_SUFFIXES = (".state", ".part", ".ring", ".next", ".lock")
_CAUTIOUS = os.O_NOFOLLOW | os.O_NONBLOCK
"""Symbolic links are not followed, and opening a pipe does not hang."""
_WRITE_BYTES_MIN = 512
_CANNOT_ALLOCATE = (errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS)
_INTERRUPTIONS_MAX = 100
_STAT_BLOCK_BYTES = 512
_LIBC = ctypes.CDLL(None, use_errno=True)
_fallocate = getattr(_LIBC, "fallocate64", None) or getattr(_LIBC, "fallocate", None)
"""With offsets of 64 bits, in glibc and in musl. Only Linux has it."""
_PROBLEM = "user.zephyr.problem"
"""The extended attribute that says why a file is incomplete. It fits into the inode, so a full disk has room for it."""
_MEMORY_FILE_SYSTEMS = ("tmpfs", "ramfs")


class FolderReader:
    """Reads a state file in pieces. The file stays in place meanwhile."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self.size_bytes = os.fstat(descriptor).st_size
        self.problem = ""
        """Why the save was incomplete, if the file system has kept that."""
        with contextlib.suppress(OSError, AttributeError):
            self.problem = os.getxattr(descriptor, _PROBLEM).decode(errors="replace")

    def read(self, size_bytes: int) -> bytes:
        """Return the next piece, which is empty at the end."""
        data = os.read(self._descriptor, size_bytes)
        _uncache(self._descriptor)
        return data

    def wipe(self) -> None:
        """Make the file empty, durably. That needs no right to change its folder."""
        os.ftruncate(self._descriptor, 0)
        os.fsync(self._descriptor)

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)


class FolderWriter:
    """Writes a file under a temporary name, which it keeps until `publish` or `finish`."""

    def __init__(self, part: Path, target: Path) -> None:
        self._part, self._target = part, target
        self._descriptor = _create(part)
        self.size_bytes = self.reserved_bytes = 0
        self.is_published = False

    def reserve(self, size_bytes: int) -> bool:
        """Reserve space before the first `write`. Return False if there is enough, but it cannot be reserved."""
        if size_bytes <= self.reserved_bytes:
            return True
        disk = os.fstatvfs(self._descriptor)
        if disk.f_blocks and disk.f_bfree * disk.f_frsize < size_bytes - self.reserved_bytes:
            # An attempt would fill the disk for a moment, and other programs use it too.
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        try:
            _allocate(self._descriptor, size_bytes)
        except OSError as error:
            os.ftruncate(self._descriptor, self.reserved_bytes)
            if error.errno in _CANNOT_ALLOCATE:
                return False
            raise
        self.reserved_bytes = size_bytes
        return True

    def discard(self) -> None:
        """Close and remove the temporary file, which frees its space."""
        os.close(self._descriptor)
        self._part.unlink(missing_ok=True)

    def write(self, data: bytes) -> None:
        """Append a piece."""
        rest, step_bytes = memoryview(data), len(data)
        while rest:
            try:
                count = os.write(self._descriptor, rest[:step_bytes])
            except OSError as error:
                # ext4 may refuse a large write as a whole, although its beginning would fit.
                if error.errno not in (errno.ENOSPC, errno.EDQUOT) or step_bytes <= _WRITE_BYTES_MIN:
                    raise
                step_bytes //= 2
                continue
            self.size_bytes, rest = self.size_bytes + count, rest[count:]
        os.fsync(self._descriptor)
        _uncache(self._descriptor)

    def publish(self, problem: str) -> None:
        """Put the file in place with what it has so far. `problem` says why that may not be all."""
        with contextlib.suppress(OSError, AttributeError):
            os.setxattr(self._descriptor, _PROBLEM, problem.encode(errors="replace"))
        os.fsync(self._descriptor)
        if not self.is_published:
            self._part.replace(self._target)
            self.is_published = True
            _sync_names(self._target.parent)

    def finish(self, problem: str = "") -> None:
        """Publish and close the file, also after a `problem` in writing. If it cannot be put in place, remove it."""
        try:
            if self.reserved_bytes:
                os.ftruncate(self._descriptor, self.size_bytes)
            self.publish(problem)
        finally:
            self.discard()


class RingFile:
    """Reads and replaces the small file that keeps the ring record."""

    def __init__(self, path: Path, part: Path, owner: int) -> None:
        self.path, self._part, self._owner = path, part, owner

    def read(self, size_bytes_max: int) -> bytes | None:
        """Return the file, or its beginning if it is too long. None if there is none."""
        try:
            descriptor = os.open(self.path, os.O_RDONLY | _CAUTIOUS)
        except FileNotFoundError:
            return None
        try:
            _check_owner(descriptor, self._owner)
            with open(descriptor, "rb", closefd=False) as file:
                return file.read(size_bytes_max)
        finally:
            os.close(descriptor)

    def write(self, data: bytes) -> None:
        """Replace the file atomically. After a failure, the previous one stays."""
        writer = FolderWriter(self._part, self.path)
        try:
            writer.write(data)
        except OSError:
            writer.discard()
            raise
        writer.finish()

    def touch(self) -> None:
        """Show that the node still runs."""
        os.utime(self.path, follow_symlinks=False)

    def remove(self) -> None:
        """Remove the file, so that no crash brings it back."""
        self.path.unlink(missing_ok=True)
        _sync_names(self.path.parent)


class StateFolder:
    """Holds the lock on one node's files, and opens, creates and removes them."""

    def __init__(self, folder: Path, cluster: str, node_id: str) -> None:
        """Create the folder if it is missing, lock the node's files, and prove that files can be made."""
        self._folder, self._cluster = folder, cluster
        paths = (folder / f"{node_id}@{cluster}{suffix}" for suffix in _SUFFIXES)
        self.path, self._part, ring, next_ring, self._lock = paths
        folder.mkdir(0o700, parents=True, exist_ok=True)
        self._locked = _lock(self._lock)
        self.had_part = os.path.lexists(self._part)
        """Whether the previous process exited after it had prepared its save, but before it saved anything."""
        try:
            probe = _create(self._part)
            self._owner = os.fstat(probe).st_uid  # A network file system may map this process's user to another.
            os.close(probe)
            self._part.unlink()
        except OSError:
            os.close(self._locked)
            raise
        self.ring = RingFile(ring, next_ring, self._owner)

    def open(self) -> FolderReader | None:
        """Open the saved state, if there is one."""
        try:
            descriptor = os.open(self.path, os.O_RDWR | _CAUTIOUS)  # For `wipe`.
        except FileNotFoundError:
            return None
        except PermissionError:
            descriptor = os.open(self.path, os.O_RDONLY | _CAUTIOUS)
        with contextlib.ExitStack() as unless_opened:
            unless_opened.callback(os.close, descriptor)
            _check_owner(descriptor, self._owner)
            reader = FolderReader(descriptor)
            unless_opened.pop_all()
        return reader

    def remove(self) -> None:
        """Remove the saved state, so that no crash brings it back."""
        self.path.unlink(missing_ok=True)
        _sync_names(self._folder)

    def free_bytes(self) -> float:
        """Return the size of the largest file that this process could write. Raises OSError if it could make none."""
        folder = next(path for path in (self._folder, *self._folder.absolute().parents) if path.exists())
        disk = os.statvfs(folder)
        if disk.f_flag & os.ST_RDONLY:
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
        if not os.access(folder, os.W_OK | os.X_OK):
            raise OSError(errno.EACCES, os.strerror(errno.EACCES))
        if disk.f_files and not disk.f_ffree:
            raise OSError("its file system has no free inode")
        free_blocks = disk.f_bavail if os.geteuid() else disk.f_bfree
        size_max = resource.getrlimit(resource.RLIMIT_FSIZE)[0]
        return min(
            free_blocks * disk.f_frsize if disk.f_blocks else inf,  # Some network file systems report no size.
            inf if size_max == resource.RLIM_INFINITY else size_max,
        )

    def create(self) -> FolderWriter:
        """Begin a new state file."""
        self._folder.mkdir(0o700, parents=True, exist_ok=True)
        return FolderWriter(self._part, self.path)

    def remove_abandoned(self, age_s: float, members: Container[str]) -> list[str]:
        """Remove the files of this cluster's former members that have not run here for `age_s`. Return their ids."""
        removed = []
        for node_id in self.other_ids(members, _SUFFIXES):
            with contextlib.suppress(OSError):  # That node runs, or the files are another user's.
                removed += [node_id] if self._remove_if_older(f"{node_id}@{self._cluster}", age_s) else []
        return removed

    def other_ids(self, members: Container[str], suffixes: Container[str] = (".state", ".ring")) -> list[str]:
        """Return the ids that have files for this cluster's name here, and are no members."""
        names = {path.stem for path in self._folder.iterdir() if path.suffix in suffixes} - {self.path.stem}
        return [
            node_id
            for node_id, _, cluster in sorted(name.partition("@") for name in names)
            if cluster == self._cluster and node_id not in members and NODE_ID_PATTERN.fullmatch(node_id)
        ]

    def _remove_if_older(self, name: str, age_s: float) -> bool:
        *files, lock = (self._folder / f"{name}{suffix}" for suffix in _SUFFIXES)
        # This comes first, because holding the lock of a node that starts right now would cost it its data.
        if any(path.lstat().st_mtime > time.time() - age_s for path in (*files, lock) if os.path.lexists(path)):
            return False
        locked = _lock(lock)
        try:
            for path in (*files, lock):
                path.unlink(missing_ok=True)
        finally:
            os.close(locked)
        return True

    def release(self) -> None:
        """Release the lock. The exit of the process does that too, but leaves the empty lock file."""
        with contextlib.suppress(OSError):
            self._lock.unlink()
        os.close(self._locked)


def is_in_memory(folder: Path, mounts: Path = Path("/proc/self/mountinfo")) -> bool:
    """Return whether the files of an existing folder take memory, and not disk space. False if that is unknown."""
    with contextlib.suppress(OSError):
        device = folder.stat().st_dev
        for line in mounts.read_text(errors="replace").splitlines():
            if line.split()[2] == f"{os.major(device)}:{os.minor(device)}":
                return line.partition(" - ")[2].startswith(_MEMORY_FILE_SYSTEMS)
    return False


def _check_owner(descriptor: int, owner: int) -> None:
    status = os.fstat(descriptor)
    if not stat.S_ISREG(status.st_mode) or status.st_uid != owner:
        raise PermissionError("it is not a file of this user")


def _lock(path: Path) -> int:
    """Return a descriptor that holds the lock."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | _CAUTIOUS, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if not os.path.samestat(os.fstat(descriptor), path.lstat()):  # Its holder has just removed it.
            raise BlockingIOError
    except OSError as error:
        os.close(descriptor)
        if isinstance(error, BlockingIOError):
            raise BlockingIOError("another node with this --id and --cluster uses it") from None
        raise
    return descriptor


def _create(path: Path) -> int:
    """Return the descriptor of a new file. One that was there may have another mode, or be open elsewhere."""
    path.unlink(missing_ok=True)
    return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)


def _allocate(descriptor: int, size_bytes: int) -> None:
    """Give a file its blocks without writing them, or raise OSError.

    `os.posix_fallocate` will not do: where the file system cannot allocate, glibc writes to each block instead.
    """
    if _fallocate is None:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    for _ in range(_INTERRUPTIONS_MAX):
        number = ctypes.get_errno() if _fallocate(descriptor, 0, ctypes.c_int64(0), ctypes.c_int64(size_bytes)) else 0
        if number != errno.EINTR:
            break
    if not number and os.fstat(descriptor).st_blocks * _STAT_BLOCK_BYTES < size_bytes:
        number = errno.EOPNOTSUPP  # ZFS reports success, but only makes the file longer.
    if number:
        raise OSError(number, os.strerror(number))


def _sync_names(folder: Path) -> None:
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno != errno.EINVAL:  # Some network file systems have nothing to flush.
            raise
    finally:
        os.close(descriptor)


def _uncache(descriptor: int) -> None:
    """Drop all pages before the current position from the page cache."""
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(descriptor, 0, os.lseek(descriptor, 0, os.SEEK_CUR), os.POSIX_FADV_DONTNEED)
