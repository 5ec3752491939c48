"""Reading ranges of one version of an object."""

import io
import os
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPResponse
from typing import TYPE_CHECKING

from ._files import CHUNK_LEN
from ._http import DatasetError, Http, url_path

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

# Seconds.
MIN_BACKOFF = 0.1
MAX_BACKOFF = 2.0
MAX_OUTAGE = 20.0


@dataclass(frozen=True)
class Stat:
    """One version of an object. `hash` is its BLAKE3 hash, if the catalog has it."""

    address: str
    size: int
    hash: str | None
    content_type: str | None


def content_path(address: str) -> str:
    *names, key = address.split("/", 2)
    if len(names) == 1 or not all(names) or not key:
        raise ValueError("expected NODE/BUCKET/KEY or a hash")
    return "content/" + url_path(names, key)


def etag(response: HTTPResponse) -> str | None:
    return response.headers.get("ETag", "").removeprefix("W/").strip('"') or None


def _request(http: Http, stat: Stat, start: int, end: int, first_byte_timeout: float) -> Iterator[bytes]:
    span = f"{start}-{end - 1}"
    headers = {"Range": f"bytes={span}"}
    with http.request("GET", content_path(stat.address), headers, None, first_byte_timeout) as response:
        if stat.hash is not None and etag(response) not in (stat.hash, None):
            raise DatasetError("the object changed while it was being read")
        is_whole = response.status == 200 and (start, end) == (0, stat.size)
        if not is_whole and response.headers.get("Content-Range") != f"bytes {span}/{stat.size}":
            raise DatasetError(f"unexpected response from the node: not the range {span}")
        while start < end:
            chunk = response.read1(min(CHUNK_LEN, end - start))
            if not chunk:
                raise ConnectionError("the response ended early")
            start += len(chunk)
            yield chunk


def is_transient(error: OSError) -> bool:
    if isinstance(error, DatasetError):
        return error.status in (408, 429, 502, 503, 504)
    return isinstance(error, (ConnectionError, socket.timeout))


def chunks(http: Http, stat: Stat, start: int, end: int, first_byte_timeout: float) -> Iterator[bytes]:
    """The bytes of a range. Once some have arrived, a broken stream is resumed."""
    has_progressed, backoff, deadline = False, MIN_BACKOFF, None
    while start < end:
        try:
            for chunk in _request(http, stat, start, end, first_byte_timeout):
                start += len(chunk)
                has_progressed, backoff, deadline = True, MIN_BACKOFF, None
                yield chunk
        except OSError as error:
            deadline = deadline or time.monotonic() + min(MAX_OUTAGE, http.timeout)
            # Without a hash, another request may return the rest of another version.
            if not (has_progressed and stat.hash and is_transient(error) and time.monotonic() < deadline):
                raise
            time.sleep(backoff)
            backoff = min(2 * backoff, MAX_BACKOFF)


class RawObject(io.RawIOBase):
    """An unbuffered, seekable file: each read is one range request."""

    def __init__(self, http: Http, stat: Stat, first_byte_timeout: float) -> None:
        self._http, self._stat, self._first_byte_timeout = http, stat, first_byte_timeout
        self._position = 0
        self.name, self.mode = stat.address, "rb"

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        origin = {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self._stat.size}.get(whence)
        if origin is None or origin + offset < 0:
            raise OSError("invalid seek position")
        self._position = origin + offset
        return self._position

    def _read(self, count: int) -> bytes:
        end = min(self._position + count, self._stat.size)
        data = b"".join(chunks(self._http, self._stat, self._position, end, self._first_byte_timeout))
        self._position += len(data)
        return data

    def readinto(self, buffer: WriteableBuffer) -> int:
        view = memoryview(buffer).cast("B")
        data = self._read(len(view))
        view[: len(data)] = data
        return len(data)

    def readall(self) -> bytes:
        return self._read(self._stat.size)
