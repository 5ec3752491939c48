"""The local files of a download. The rules and the partial files are those of `rhio get`."""

import os
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from ._http import DatasetError
from ._native import Hasher

if sys.platform != "win32":
    import fcntl

PARTIAL = ".rhio-partial"
CHUNK_LEN = 256 << 10
# A longer name is replaced by its hash in the partial file's name, which must fit in 255 bytes.
_MAX_NAME_LEN = 200


def _is_unsafe(segment: str) -> bool:
    is_reserved = os.name == "nt" and (":" in segment or segment.endswith((".", " ")))
    return segment in ("", ".", "..") or "\\" in segment or "\0" in segment or segment.endswith(PARTIAL) or is_reserved


def place(folder: Path, key: str) -> Path:
    """The path of a key inside `folder`, with its parents created. No part of it below `folder` is a symbolic link."""
    if any(map(_is_unsafe, key.split("/"))):
        raise DatasetError(f"the key {key!r} is not a safe file path")
    path = folder
    for segment in key.split("/"):
        path.mkdir(parents=True, exist_ok=True)
        path /= segment
        if path.is_symlink():
            raise DatasetError(f"the key {key!r} is not a safe file path: {str(path)!r} is a symbolic link")
    return path


def hash_rest(file: BinaryIO) -> Hasher:
    hasher = Hasher()
    while chunk := file.read(CHUNK_LEN):
        hasher.update(chunk)
    return hasher


def _regular_len(path: Path) -> int | None:
    try:
        status = path.lstat()
    except FileNotFoundError:
        return None
    if not stat.S_ISREG(status.st_mode):
        raise DatasetError(f"{str(path)!r} exists and is not a regular file")
    return status.st_size


def is_current(path: Path, size: int, digest: str | None) -> bool:
    """Whether `path` has this content already. Fails if it is anything but a regular file."""
    if _regular_len(path) != size or digest is None:
        return False
    with path.open("rb") as file:
        return hash_rest(file).hexdigest() == digest


def _lock(file: BinaryIO, path: Path) -> None:
    is_busy = False
    if sys.platform != "win32":
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            # A file system without locks is still usable.
            is_busy = isinstance(error, BlockingIOError)
    # The lock's previous holder may have renamed the file.
    if is_busy or not os.path.samestat(os.fstat(file.fileno()), path.lstat()):
        raise DatasetError(f"another download is writing {str(path)!r}")


@contextmanager
def replacing(target: Path) -> Iterator[BinaryIO]:
    """The locked partial file of `target`, which replaces it if the block succeeds, and else stays unless empty."""
    name = target.name
    if len(os.fsencode(name)) > _MAX_NAME_LEN:
        hasher = Hasher()
        hasher.update(os.fsencode(name))
        name = hasher.hexdigest()
    path = target.with_name(f".{name}{PARTIAL}")
    _regular_len(path)
    with path.open("a+b") as file:
        _lock(file, path)
        try:
            yield file
        except BaseException:
            with suppress(OSError):
                if file.seek(0, os.SEEK_END) == 0:
                    path.unlink()
            raise
        file.flush()
        os.fsync(file.fileno())
        # Replacing a private file must not expose it.
        with suppress(OSError):
            path.chmod(target.stat().st_mode)
        if os.name == "nt":
            # Windows does not rename an open file.
            file.close()
        path.replace(target)
