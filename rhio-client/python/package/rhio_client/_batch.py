"""Writes of many entities, in requests of bounded size."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from ._http import Http
from ._records import encode
from ._requests import CollectionError, send_bytes

# The longest line that a node accepts.
_MAX_LINE_LEN = 405_504
# A request is sent once it has this many bytes or lines. A response lists that many bad lines.
_REQUEST_LEN = 1 << 20
_REQUEST_LINES = 1000


@dataclass(frozen=True)
class ItemError:
    """An item of a batch that was refused. `number` is its position among the items, from 1.

    `status` is the HTTP status that describes the fault, and `path` the JSON pointer of the offending value.
    """

    number: int
    status: int
    reason: str
    path: str | None = None


@dataclass(frozen=True)
class BatchReport:
    """How many items changed an entity, changed nothing, or were refused. `errors` has the refused ones, in order.

    `unchanged` includes the items stored by an attempt whose response was lost.
    """

    written: int
    unchanged: int
    failed: int
    errors: list[ItemError]


class BatchError(CollectionError):
    """A request of a batch failed as a whole. Repeating the batch is safe.

    The first `done` items were stored or refused, as `report` says. Some later ones may be stored too.
    """

    done: int
    report: BatchReport


def put_all(http: Http, path: str, items: Iterable[tuple[str, object]]) -> BatchReport:
    report, done = BatchReport(0, 0, 0, []), 0
    for lines, refused in _requests(items):
        try:
            part = _post(http, path, lines, done)
        except OSError as cause:
            message = f"{cause}; {done} items were processed, and repeating the batch is safe"
            error = BatchError(message, getattr(cause, "status", None))
            error.done, error.report = done, report
            raise error from cause
        report.errors.extend(sorted(refused + part.errors, key=lambda error: error.number))
        failed = report.failed + part.failed + len(refused)
        report = BatchReport(report.written + part.written, report.unchanged + part.unchanged, failed, report.errors)
        done += len(lines)
    return report


def _requests(items: Iterable[tuple[str, object]]) -> Iterator[tuple[list[bytes], list[ItemError]]]:
    """The lines of each request, and the items that cannot be sent. An empty line stands in for each of those."""
    lines: list[bytes] = []
    refused: list[ItemError] = []
    number = size = 0
    for number, (id, properties) in enumerate(items, 1):
        line = b""
        try:
            line = encode({"id": id, "properties": properties})
        except (TypeError, ValueError, RecursionError) as error:
            refused.append(ItemError(number, 400, str(error)))
        if len(line) > _MAX_LINE_LEN:
            line = b""
            refused.append(ItemError(number, 413, f"the JSON exceeds the limit of {_MAX_LINE_LEN} bytes"))
        lines.append(line + b"\n")
        size += len(line) + 1
        if size >= _REQUEST_LEN or len(lines) >= _REQUEST_LINES:
            yield lines, refused
            lines, refused, size = [], [], 0
    # A batch without any item still reveals a wrong collection or token.
    if lines or not number:
        yield lines, refused


def _post(http: Http, path: str, lines: list[bytes], done: int) -> BatchReport:
    headers = {"Content-Type": "application/x-ndjson"}
    response = send_bytes(http, "POST", f"{path}/batch", [b"".join(lines)], headers, done > 0)[0]
    errors = [ItemError(done + e["line"], e["status"], e["error"], e.get("path")) for e in response.get("errors", [])]
    if not all(done < error.number <= done + len(lines) for error in errors):
        raise CollectionError("unexpected response from the node: an error names a line that was not sent")
    return BatchReport(response["written"], response["unchanged"], response["failed"], errors)
