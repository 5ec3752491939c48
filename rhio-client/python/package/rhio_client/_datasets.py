"""Listing, reading and writing objects through a node's HTTP API."""

import io
import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, fields
from functools import partial
from pathlib import Path
from typing import BinaryIO
from urllib.parse import quote, urlencode

from ._files import CHUNK_LEN, PARTIAL, hash_rest, is_current, place, replacing
from ._http import DatasetError, Http, read_json, url_path
from ._native import Hasher
from ._reading import RawObject, Stat, chunks, content_path, etag, is_transient

_PAGE_LEN = 1000
# Seconds. A provider may have to hash a large object again before it can send the first byte.
_TIMEOUT = 60.0
_FIRST_BYTE_TIMEOUT = 1800.0
# After this many transient failures in a row, the other objects of a folder are not tried.
_MAX_FAILURES_IN_A_ROW = 16


@dataclass(frozen=True)
class Object:
    """An entry of a catalog. `modified` is in RFC 3339; `local` is whether the node stores the content.

    `verdict` is "valid", "invalid" or "undecided" if the node takes part in validation.
    """

    node: str
    author: str
    bucket: str
    key: str
    size: int
    hash: str | None
    modified: str
    local: bool
    content_type: str | None
    verdict: str | None = field(default=None, compare=False)

    @property
    def address(self) -> str:
        """What `get`, `open` and `stat` take."""
        return f"{self.author}/{self.bucket}/{self.key}"


@dataclass(frozen=True)
class Stored:
    """An object that the node has stored and published. `hash` is checked against the client's own."""

    bucket: str
    key: str
    hash: str
    size: int


class FolderError(DatasetError):
    """Some objects of a folder failed. `failures` has the error of each key; the others were transferred."""

    def __init__(self, failures: dict[str, OSError]) -> None:
        key, error = next(iter(failures.items()))
        super().__init__(f"{len(failures)} objects failed, first {key!r}: {error}")
        self.failures = failures


class Client:
    """Lists, reads and writes the objects that one node publishes or subscribes to.

    An address is `NODE/BUCKET/KEY` or a hash; NODE is a peer's name, a public key, or `self`. `token` is the node's
    `api.token`. `timeout` is how many seconds a request may go without moving data: by
    default 60, and 1800 for the first byte of a read. Calls block, and fail with an `OSError`.

    `ca_file` is a PEM file with a private CA or a self-signed certificate, for an `https://` URL.
    """

    def __init__(
        self,
        url: str,
        token: str | None = None,
        *,
        timeout: float | None = None,
        ca_file: str | os.PathLike[str] | None = None,
    ) -> None:
        self._http = Http(url, token, timeout or _TIMEOUT, ca_file)
        self._first_byte_timeout = timeout or _FIRST_BYTE_TIMEOUT

    def ls(self, address: str = "", *, glob: str | None = None) -> Iterator[Object]:
        """The objects below `NODE[/BUCKET[/PREFIX]]`, or all. Pages are requested as they are needed."""
        parts = zip(("node", "bucket", "prefix"), address.split("/", 2), strict=False)
        query = dict(parts, glob=glob or "", limit=str(_PAGE_LEN))
        while True:
            given = urlencode({name: value for name, value in query.items() if value}, quote_via=quote)
            with self._http.request("GET", f"catalog?{given}") as response:
                page = read_json(response)
            for entry in page["objects"]:
                yield Object(*(entry.get(column.name) for column in fields(Object)))
            if not page.get("next"):
                return
            query["cursor"] = page["next"]

    def stat(self, address: str) -> Stat:
        """The size and hash of an object. An unknown one is a `DatasetError` with the status 404."""
        path = content_path(address)
        try:
            with self._http.request("HEAD", path) as response:
                headers = response.headers
                return Stat(address, int(headers["Content-Length"]), etag(response), headers.get("Content-Type"))
        except DatasetError as error:
            unexplained = error
        # The response to HEAD has no body that explains the status.
        with self._http.request("GET", path, {"Range": "bytes=0-0"}):
            raise unexplained

    def open(self, address: str, *, buffer_size: int = 64 << 10) -> BinaryIO:
        """A seekable binary file that transfers only what is read, in requests of at least `buffer_size` bytes.

        The node verifies each byte. A read fails if the key gets other content while the file is open.
        """
        return io.BufferedReader(RawObject(self._http, self.stat(address), self._first_byte_timeout), buffer_size)

    def get(
        self, address: str, path: str | os.PathLike[str], *, progress: Callable[[int], object] | None = None
    ) -> list[Path]:
        """Downloads an object to the file `path`, or a prefix that ends with a slash into the folder `path`.

        Returns the files. Those that have the right hash are skipped, and an interrupted download is resumed. A key
        that would leave the folder fails alone, in a `FolderError` at the end. `progress` gets each chunk's length.
        """
        path, prefix = Path(path), "".join(address.split("/", 2)[2:])
        if address.count("/") == 1 or (address.count("/") > 1 and address.endswith("/")):
            jobs = ((entry.key, partial(self._fetch, entry, prefix, path, progress)) for entry in self.ls(address))
            return [file for file in _each(jobs, fatal={401}) if file]
        stat = self.stat(address)
        path = place(path, address.rpartition("/")[2]) if path.is_dir() else Path(os.path.realpath(path))
        path.parent.mkdir(parents=True, exist_ok=True)
        return [self._download(stat, path, progress)]

    def _fetch(self, entry: Object, prefix: str, folder: Path, progress: Callable[[int], object] | None) -> Path | None:
        key = entry.key.removeprefix(prefix)
        # S3 tools mark a folder with an empty object.
        if entry.size == 0 and entry.key.endswith("/"):
            (place(folder, key[:-1]) if key else folder).mkdir(parents=True, exist_ok=True)
            return None
        stat = Stat(entry.address, entry.size, entry.hash, entry.content_type)
        return self._download(stat, place(folder, key), progress)

    def _download(self, stat: Stat, path: Path, progress: Callable[[int], object] | None) -> Path:
        if is_current(path, stat.size, stat.hash):
            return path
        with replacing(path) as file:
            # Only a hash can show that the partial file belongs to this version.
            if stat.hash is None or file.seek(0, os.SEEK_END) > stat.size:
                file.truncate(0)
            while True:
                file.seek(0)
                hasher, start = hash_rest(file), file.tell()
                for chunk in chunks(self._http, stat, start, stat.size, self._first_byte_timeout):
                    hasher.update(chunk)
                    file.write(chunk)
                    if progress:
                        progress(len(chunk))
                if stat.hash in (None, hasher.hexdigest()):
                    return path
                file.truncate(0)
                if start == 0:
                    raise DatasetError(f"hash mismatch: expected {stat.hash}, got {hasher.hexdigest()}")

    def put(
        self,
        source: str | os.PathLike[str] | bytes | BinaryIO,
        destination: str | None = None,
        *,
        progress: Callable[[int], object] | None = None,
    ) -> list[Stored]:
        """Streams a file, a folder, bytes or an open binary file to `BUCKET/KEY`, in a bucket that the node publishes.

        For a folder, or with a final slash, KEY is a prefix. A path without a destination goes to the node's
        `import.bucket`, under its name. Symbolic links in a folder are skipped. Returns the stored objects.
        """
        bucket, _, key = (destination or "").partition("/")
        if destination and not bucket:
            raise ValueError("the destination has no bucket; expected BUCKET/KEY")
        is_prefix = not key or key.endswith("/")
        if not isinstance(source, (str, os.PathLike)):
            if is_prefix:
                raise ValueError("the source has no name; give BUCKET/KEY")
            return [self._upload(io.BytesIO(source) if isinstance(source, bytes) else source, bucket, key, progress)]
        path = Path(os.path.abspath(source))
        if not path.is_dir():
            return [self._upload_file(path, bucket, key + path.name if is_prefix else key, progress)]
        prefix = (key if is_prefix else f"{key}/") if bucket else f"{path.name}/"
        jobs = ((key, partial(self._upload_file, file, bucket, key, progress)) for key, file in _walk(path, prefix))
        return _each(jobs, fatal={401, 404})

    def _upload_file(self, path: Path, bucket: str, key: str, progress: Callable[[int], object] | None) -> Stored:
        with path.open("rb") as file:
            return self._upload(file, bucket, key, progress)

    def _upload(self, file: BinaryIO, bucket: str, key: str, progress: Callable[[int], object] | None) -> Stored:
        hasher = Hasher()

        def body() -> Iterator[bytes]:
            while chunk := file.read(CHUNK_LEN):
                hasher.update(chunk)
                yield chunk
                if progress:
                    progress(len(chunk))

        try:
            path = "objects/" + url_path([bucket], key) if bucket else "objects?key=" + quote(key, safe="")
        except UnicodeError:
            raise DatasetError(f"the key {key!r} is not UTF-8") from None
        with self._http.request("PUT", path, body=body()) as response:
            entry = read_json(response)
        if entry["hash"] != hasher.hexdigest():
            raise DatasetError(f"hash mismatch: expected {hasher.hexdigest()}, got {entry['hash']}")
        return Stored(entry["bucket"], entry["key"], entry["hash"], entry["size"])


def _walk(folder: Path, prefix: str) -> Iterator[tuple[str, Path]]:
    """The keys and paths of the regular files below a folder."""
    for entry in sorted(os.scandir(folder), key=lambda entry: entry.name):
        if entry.is_dir(follow_symlinks=False):
            yield from _walk(Path(entry), f"{prefix}{entry.name}/")
        elif entry.is_file(follow_symlinks=False) and not entry.name.endswith(PARTIAL):
            yield prefix + entry.name, Path(entry)


def _each[T](jobs: Iterable[tuple[str, Callable[[], T]]], fatal: set[int]) -> list[T]:
    """Runs every job, unless one fails with a fatal status or the node stays unreachable."""
    results, failures, in_a_row = [], {}, 0
    for key, job in jobs:
        try:
            results.append(job())
            in_a_row = 0
        except OSError as error:
            failures[key] = error
            in_a_row += is_transient(error)
            if getattr(error, "status", None) in fatal or in_a_row >= _MAX_FAILURES_IN_A_ROW:
                raise
    if failures:
        raise FolderError(failures)
    return results
