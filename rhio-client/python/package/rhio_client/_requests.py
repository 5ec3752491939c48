"""JSON requests that are safe to repeat, with retries and typed errors."""

import json
import ssl
import time
from collections.abc import Mapping
from http.client import IncompleteRead
from typing import Any

from ._http import MAX_JSON_LEN, DatasetError, Http
from ._reading import MAX_BACKOFF, MAX_OUTAGE, MIN_BACKOFF, etag, is_transient
from ._records import encode

IDEMPOTENCY_KEY = "Idempotency-Key"


class CollectionError(OSError):
    """An operation on a collection or a vote failed.

    `status` is the HTTP status, if the node responded with an error. `path` is the JSON pointer of a refused value.
    """

    def __init__(self, message: str, status: int | None = None, path: str | None = None) -> None:
        super().__init__(f"{message} (at {path})" if path and path not in message else message)
        self.status, self.path = status, path


class NotFoundError(CollectionError):
    """The entity, the collection or the object does not exist."""


class ConflictError(CollectionError):
    """The entity exists already, the node is not set up for the request, or a member's release lacks the feature."""


class VersionMismatchError(CollectionError):
    """The entity does not have the version that the write requires."""


class InvalidError(CollectionError):
    """The request is malformed, exceeds a limit or violates the schema."""


class DecodeError(CollectionError):
    """An entity is not of the requested type. If a write returned it, the write was applied."""


class DeletedError(CollectionError):
    """An earlier attempt applied the write, and the entity has been deleted since."""


class UnconfirmedError(CollectionError):
    """The retries ran out, and the write may have been applied. Repeating it with `idempotency_key` is safe."""

    idempotency_key: str


_BY_STATUS: dict[int | None, type[CollectionError]] = {
    400: InvalidError,
    404: NotFoundError,
    409: ConflictError,
    412: VersionMismatchError,
    413: InvalidError,
    422: InvalidError,
}


def send(
    http: Http, method: str, path: str, body: object = None, headers: Mapping[str, str] | None = None
) -> tuple[Any, str | None]:
    """Returns the response's JSON and ETag. A node that refuses the first connection fails the request at once."""
    payload, headers = None if body is None else [encode(body)], dict(headers or {})
    if payload:
        headers["Content-Type"] = "application/json"
    return send_bytes(http, method, path, payload, headers, was_reached=False)


def send_bytes(
    http: Http, method: str, path: str, payload: list[bytes] | None, headers: Mapping[str, str], was_reached: bool
) -> tuple[Any, str | None]:
    """The same for any body. If an earlier request has reached the node, a refused connection is retried too."""
    backoff, deadline, is_reached, may_have_run = MIN_BACKOFF, None, was_reached, False
    while True:
        try:
            return _attempt(http, method, path, headers, payload)
        except OSError as error:
            status = getattr(error, "status", None)
            if isinstance(error, DatasetError) and status in _BY_STATUS:
                raise _BY_STATUS[status](str(error), status, error.path) from None
            if not isinstance(error, (ConnectionRefusedError, ssl.SSLCertVerificationError)):
                is_reached = True
                may_have_run |= status in (None, 500, 502, 504)
            deadline = deadline or time.monotonic() + min(MAX_OUTAGE, http.timeout)
            if not (is_reached and is_transient(error) and time.monotonic() < deadline):
                if may_have_run and IDEMPOTENCY_KEY in headers:
                    raise _unconfirmed(error, status, headers[IDEMPOTENCY_KEY]) from error
                if isinstance(error, DatasetError):
                    raise CollectionError(str(error), status) from None
                raise
        time.sleep(backoff)
        backoff = min(2 * backoff, MAX_BACKOFF)


def _attempt(
    http: Http, method: str, path: str, headers: Mapping[str, str], payload: list[bytes] | None
) -> tuple[Any, str | None]:
    # http.client encodes headers as Latin-1, and the node reads UTF-8.
    headers = {name: value.encode().decode("latin-1") for name, value in headers.items()}
    with http.request(method, path, headers, payload) as response:
        body = response.read(MAX_JSON_LEN)
        # `read` with a limit does not report a body that ends early.
        if response.length and len(body) < MAX_JSON_LEN:
            raise IncompleteRead(b"", response.length)
        try:
            return json.loads(body), etag(response)
        except ValueError as error:
            raise DatasetError(f"unexpected response from the node: {error}") from None


def _unconfirmed(cause: OSError, status: int | None, key: str) -> UnconfirmedError:
    advice = f"the write may have been applied, so repeat it with the idempotency key {key}"
    error = UnconfirmedError(f"{cause}; {advice}", status)
    error.idempotency_key = key
    return error
