"""Requests to a node's API. `http.client` follows no redirect, so the token goes nowhere else."""

import json
import os
import ssl
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import Any
from urllib.parse import quote, urlsplit

MAX_JSON_LEN = 64 << 20
_MAX_ERROR_LEN = 64 << 10
# After the last byte of an upload, the node gets the timeout plus one second for this many bytes to store it.
_MIN_STORE_RATE = 4 << 20


class DatasetError(OSError):
    """An operation on a data set failed. `status` is the HTTP status, if the node responded with an error."""

    # The JSON pointer of a value that the node refused.
    path: str | None = None

    def __init__(self, message: str, status: int | None = None) -> None:
        super().__init__(message)
        self.status = status


def url_path(names: list[str], key: str) -> str:
    """Proxies remove `.`, `..` and empty segments, so a key that has any travels as one segment."""
    segments = [key] if {"", ".", ".."} & set(key.split("/")) else key.split("/")
    return "/".join(quote(segment, safe="") for segment in names + segments)


def read_json(response: HTTPResponse, max_len: int = MAX_JSON_LEN) -> Any:
    try:
        return json.loads(response.read(max_len))
    except ValueError as error:
        raise DatasetError(f"unexpected response from the node: {error}") from None


def _trusting(ca_file: str | os.PathLike[str]) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=ca_file)
    # Like the `rhio` command, it accepts a CA without a key usage, which is what `openssl req -x509` makes.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


class Http:
    """One node. Each request has its own connection, so threads can share this."""

    def __init__(self, url: str, token: str | None, timeout: float, ca_file: str | os.PathLike[str] | None) -> None:
        parts = urlsplit(url if "://" in url else f"http://{url}")
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError("invalid API URL; expected http://host:port")
        token = (token or "").strip()
        # http.client would quote the token in its error.
        if not (token.isascii() and token.isprintable()):
            raise ValueError("the API token has a character that HTTP does not allow")
        self._is_https = parts.scheme == "https"
        self._context = None if ca_file is None else _trusting(ca_file)
        self._host = parts.netloc.rpartition("@")[2]
        self._base = parts.path.rstrip("/") + "/api/v1/"
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}
        self.timeout = timeout

    def _connection(self) -> HTTPConnection:
        if self._is_https:
            return HTTPSConnection(self._host, timeout=self.timeout, context=self._context)
        return HTTPConnection(self._host, timeout=self.timeout)

    @contextmanager
    def request(
        self,
        method: str,
        path: str,
        headers: Mapping[str, str] | None = None,
        body: Iterable[bytes] | None = None,
        first_byte_timeout: float = 0,
    ) -> Iterator[HTTPResponse]:
        """Yields a successful response. A body that raises aborts the request."""
        chunked = {} if body is None else {"Transfer-Encoding": "chunked"}
        with closing(self._connection()) as connection:
            try:
                connection.putrequest(method, self._base + path)
                for name, value in {**self._headers, **chunked, **(headers or {})}.items():
                    connection.putheader(name, value)
                connection.endheaders()
                socket, sent = connection.sock, 0
                if body is not None:
                    sent = _send(connection, body)
                socket.settimeout(max(first_byte_timeout, self.timeout + sent / _MIN_STORE_RATE))
                with connection.getresponse() as response:
                    # The response may have closed the socket.
                    with suppress(OSError):
                        socket.settimeout(self.timeout)
                    if response.status >= 300:
                        raise _refusal(response)
                    yield response
            except HTTPException as error:
                raise ConnectionError(f"the connection to {self._host} failed: {error!r}") from error


def _send(connection: HTTPConnection, body: Iterable[bytes]) -> int:
    sent = 0
    for chunk in filter(None, body):
        try:
            connection.send(b"%x\r\n%b\r\n" % (len(chunk), chunk))
        except ConnectionError, ssl.SSLEOFError:
            # The node may have refused the request early. The response says why.
            return 0
        sent += len(chunk)
    with suppress(ConnectionError, ssl.SSLEOFError):
        connection.send(b"0\r\n\r\n")
    return sent


def _refusal(response: HTTPResponse) -> DatasetError:
    error = DatasetError(f"the node responded with {response.status} {response.reason}", response.status)
    with suppress(OSError, HTTPException, KeyError, TypeError):
        body = read_json(response, _MAX_ERROR_LEN)
        error = DatasetError(str(body["error"]), response.status)
        error.path = body.get("path")
    return error
