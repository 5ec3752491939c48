"""Collections and validation votes, through a node's HTTP API."""

import os
import uuid
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from typing import Any, Literal, overload
from urllib.parse import quote, urlencode

from ._batch import BatchReport, put_all
from ._http import Http
from ._records import decode
from ._requests import IDEMPOTENCY_KEY, CollectionError, DecodeError, DeletedError, NotFoundError, send

_PAGE_LEN = 1000


@dataclass(frozen=True)
class Listed[T]:
    """An entity of a listing."""

    id: str
    properties: T


@dataclass(frozen=True)
class Entity[T](Listed[T]):
    """An entity and its version, which `if_match` takes."""

    version: str


@dataclass(frozen=True)
class Candidate:
    """One live value of a property. `op` is "set" or "add"; `concurrent` is whether it conflicts with another."""

    value: Any
    op: str
    author: str
    time: str
    delta: str
    concurrent: bool
    node: str | None = None


@dataclass(frozen=True)
class Delta:
    """One signed change of an entity.

    `op` is "write", "delete", "noop" for a write that changed nothing, "erase", or "purge" and "confirm" for a member's
    part of an erasure. `remove` names properties, and `remove_elements` has elements of `union` properties.
    """

    id: str
    entity: str
    author: str
    node: str | None
    time: str
    op: str
    set: dict[str, Any]
    add: dict[str, Any]
    remove: list[str]
    remove_elements: dict[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class Erasure:
    """An erasure of an entity at the time `erased`, with the names of the members that have and have not confirmed."""

    id: str
    erased: str
    confirmed: list[str]
    pending: list[str]


@dataclass(frozen=True)
class Vote:
    """One node's vote: "valid" or "invalid". `reason` is the voter's text; escape it before you print it."""

    node: str
    author: str
    verdict: str
    time: str
    reason: str = ""


@dataclass(frozen=True)
class Votes:
    """The votes on a content hash. `verdict` is "valid" or "invalid" if most voters say so, else "undecided"."""

    hash: str
    verdict: str
    voters: int
    votes: list[Vote]


_Lossless = dict[str, list[Candidate]]


class Collections:
    """Reads and writes the collections and votes of one node.

    `token` is the node's `api.token`. `timeout` is how many seconds one attempt may wait. Calls block, and fail with an
    `OSError`: a `CollectionError` if the node responded. A request that breaks, times out, or gets the status 408, 429,
    502, 503 or 504 is retried for 20 seconds, or for the timeout if that is shorter.

    `ca_file` is a PEM file with a private CA or a self-signed certificate, for an `https://` URL.
    """

    def __init__(
        self,
        url: str,
        token: str | None = None,
        *,
        timeout: float = 60.0,
        ca_file: str | os.PathLike[str] | None = None,
    ) -> None:
        self._http = Http(url, token, timeout, ca_file)

    def names(self) -> list[str]:
        """The node's collections."""
        return [collection["name"] for collection in send(self._http, "GET", "collections")[0]["collections"]]

    @overload
    def collection(self, name: str) -> Collection[dict[str, Any]]: ...

    @overload
    def collection[T](self, name: str, kind: type[T]) -> Collection[T]: ...

    def collection(self, name: str, kind: type[Any] = dict) -> Collection[Any]:
        """The collection of this name, whose properties are a dataclass, a `TypedDict` or a `dict`."""
        return Collection(self._http, name, kind)

    def votes(self, address: str) -> Votes:
        """The votes on a hash, or on the content of `NODE/BUCKET/KEY`."""
        votes: Votes = decode(Votes, send(self._http, "GET", self._votes_path(address))[0])
        return votes

    def vote(self, address: str, verdict: Literal["valid", "invalid"], reason: str = "") -> Votes:
        """Casts or changes the node's vote on a hash, or on the content of `NODE/BUCKET/KEY`."""
        body = {"verdict": verdict, "reason": reason}
        votes: Votes = decode(Votes, send(self._http, "PUT", self._votes_path(address), body)[0])
        return votes

    def _votes_path(self, address: str) -> str:
        if "/" not in address:
            return f"votes/{_segment(address)}"
        node, bucket, key = [*address.split("/", 2), ""][:3]
        if not (node and bucket and key):
            raise ValueError("expected NODE/BUCKET/KEY or a hash")
        # A key sorts before all others that it is a prefix of.
        entry = next(_items(self._http, "catalog", "objects", node=node, bucket=bucket, prefix=key, limit=1), None)
        if not entry or entry["key"] != key or not entry.get("hash"):
            raise NotFoundError(f"the catalog has no hash for {address!r}", 404)
        return f"votes/{entry['hash']}"


class Collection[T]:
    """The entities of one collection, from `Collections.collection`.

    Reads take `author` (a member's name or key) and `at` (a time) to use only some deltas, and `expand` to replace
    each `{"$ref": ID}` by that entity. Listings request pages as they are needed, and continue after a `DecodeError`.

    A write that has returned is durable and readable at that node. With `if_match`, it raises `VersionMismatchError`
    unless the entity has that version there. Its retries share one idempotency key, so it is applied once; pass your
    own to repeat it safely after a restart.

    Members write concurrently, so a merged entity can lack a property that each of them wrote. Give fields a default.
    """

    def __init__(self, http: Http, name: str, kind: type[T]) -> None:
        self._http, self._path, self._kind = http, f"collections/{_segment(name)}", kind

    def get(
        self, id: str, *, author: str | None = None, at: str | datetime | None = None, expand: bool = False
    ) -> Entity[T]:
        """An entity's resolved view. Raises `NotFoundError` if it does not exist."""
        path = self._entity_path(id) + _query(author=author, at=at, expand=expand)
        return _entity(self._kind, *send(self._http, "GET", path))

    def get_lossless(
        self, id: str, *, author: str | None = None, at: str | datetime | None = None, expand: bool = False
    ) -> Entity[_Lossless]:
        """Every live value of each property of an entity."""
        path = self._entity_path(id) + _query(view="lossless", author=author, at=at, expand=expand)
        return _entity(_Lossless, *send(self._http, "GET", path))

    def ids(self, prefix: str = "", *, author: str | None = None, at: str | datetime | None = None) -> Iterator[str]:
        """The ids that start with `prefix`."""
        return self._items("ids", prefix=prefix, author=author, at=at)

    def list(
        self, prefix: str = "", *, author: str | None = None, at: str | datetime | None = None, expand: bool = False
    ) -> Iterator[Listed[T]]:
        """The resolved view of each entity whose id starts with `prefix`."""
        entities = self._items("entities", prefix=prefix, author=author, at=at, expand=expand)
        return map(partial(_listed, self._kind), entities)

    def list_lossless(
        self, prefix: str = "", *, author: str | None = None, at: str | datetime | None = None, expand: bool = False
    ) -> Iterator[Listed[_Lossless]]:
        """The lossless view of each entity whose id starts with `prefix`."""
        entities = self._items("entities", view="lossless", prefix=prefix, author=author, at=at, expand=expand)
        return map(partial(_listed, _Lossless), entities)

    def deltas(
        self, id: str | None = None, *, author: str | None = None, at: str | datetime | None = None
    ) -> Iterator[Delta]:
        """The deltas of one entity or of all, in the order in which the node stored them."""
        return map(partial(decode, Delta), self._items("deltas", entity=id, author=author, at=at))

    def count_deltas(
        self, id: str | None = None, *, author: str | None = None, at: str | datetime | None = None
    ) -> int:
        """The number of deltas of one entity or of all."""
        path = f"{self._path}/deltas/count" + _query(entity=id, author=author, at=at)
        return int(send(self._http, "GET", path)[0]["count"])

    def create(self, properties: T, *, id: str | None = None, idempotency_key: str | None = None) -> Entity[T]:
        """Creates an entity, or raises `ConflictError`. Without an id, the node generates one."""
        body = {"properties": properties} if id is None else {"id": id, "properties": properties}
        return _entity(self._kind, *self._write("POST", f"{self._path}/entities", body, None, idempotency_key))

    def put(
        self, id: str, properties: T, *, if_match: str | None = None, idempotency_key: str | None = None
    ) -> Entity[T]:
        """Creates or replaces an entity. This removes every property that `properties` lacks; `patch` keeps them."""
        body = {"properties": properties}
        return _entity(self._kind, *self._write("PUT", self._entity_path(id), body, if_match, idempotency_key))

    def put_all(self, items: Iterable[tuple[str, T]]) -> BatchReport:
        """Creates or replaces any number of entities in order, from pairs of id and properties such as `dict.items()`.

        It takes the items as it sends them, in requests of about 1 MiB or 1,000 items. The batch is not atomic, and a
        refused item does not stop the others: check the report's `errors`. Raises `BatchError` if a request fails
        after its retries.
        """
        if isinstance(items, Mapping):
            raise TypeError("expected pairs of id and properties; pass the mapping's items()")
        return put_all(self._http, self._path, items)

    def patch(
        self,
        id: str,
        properties: Mapping[str, object] | None = None,
        *,
        add: Mapping[str, object] | None = None,
        remove: Mapping[str, object] | None = None,
        merge: bool = False,
        if_match: str | None = None,
        idempotency_key: str | None = None,
    ) -> Entity[T]:
        """Changes some properties of an entity, or creates it. `None` removes a property.

        `add` has a number for each `counter` or `sum` property to add to, and a list for each `union` property.
        `remove` has a list of elements to remove for each `union` property. With `merge`, objects in `properties` are
        merged into the current values by RFC 7396, instead of replacing them.
        """
        body: dict[str, object] = {"properties": properties or {}, "add": add or {}}
        if remove:
            body["remove"] = remove
        if merge:
            body["merge"] = True
        return _entity(self._kind, *self._write("PATCH", self._entity_path(id), body, if_match, idempotency_key))

    def delete(self, id: str, *, if_match: str | None = None, idempotency_key: str | None = None) -> None:
        """Deletes what the node has seen of an entity, or raises `NotFoundError`."""
        self._write("DELETE", self._entity_path(id), None, if_match, idempotency_key)

    def erase(self, id: str, *, if_match: str | None = None, idempotency_key: str | None = None) -> Erasure:
        """Erases an entity's values and history at every member, also if it is deleted already. This cannot be undone.

        The node responds once it has purged its own streams, or after 5 seconds. Pending members erase the entity when
        they learn of it; `erasure` shows when they have. Raises `NotFoundError` if the node has no delta of the entity.
        """
        path = self._entity_path(id) + _query(erase=True)
        erasure: Erasure = decode(Erasure, self._write("DELETE", path, None, if_match, idempotency_key)[0])
        return erasure

    def erasure(self, id: str) -> Erasure:
        """An entity's last erasure. Raises `NotFoundError` if the node knows of none."""
        erasure: Erasure = decode(Erasure, send(self._http, "GET", f"{self._path}/erasures/{_segment(id)}")[0])
        return erasure

    def _write(
        self, method: str, path: str, body: object, if_match: str | None, key: str | None
    ) -> tuple[Any, str | None]:
        headers = {IDEMPOTENCY_KEY: uuid.uuid4().hex if key is None else key}
        if if_match is not None:
            headers["If-Match"] = if_match if if_match == "*" else '"{}"'.format(if_match.strip('"'))
        return send(self._http, method, path, body, headers)

    def _items(self, resource: str, **query: object) -> Iterator[Any]:
        return _items(self._http, f"{self._path}/{resource}", resource, limit=_PAGE_LEN, **query)

    def _entity_path(self, id: str) -> str:
        return f"{self._path}/entities/{_segment(id)}"


def _segment(name: str) -> str:
    # Proxies remove these segments, which would address another resource.
    if name in ("", ".", ".."):
        raise ValueError(f"{name!r} cannot be used as a name or an id")
    return quote(name, safe="")


def _query(**parameters: object) -> str:
    def text(value: object) -> str:
        if isinstance(value, datetime):
            return value.astimezone(UTC).isoformat()
        return "true" if value is True else str(value)

    given = {name: text(value) for name, value in parameters.items() if value}
    return f"?{urlencode(given, quote_via=quote)}" if given else ""


def _items(http: Http, path: str, name: str, **query: object) -> Iterator[Any]:
    cursor = None
    while True:
        page, _ = send(http, "GET", path + _query(cursor=cursor, **query))
        yield from page[name]
        if not page.get("next"):
            return
        if page["next"] == cursor:
            raise CollectionError("unexpected response from the node: the cursor does not advance")
        cursor = page["next"]


def _listed(kind: Any, entity: Mapping[str, Any]) -> Listed[Any]:
    try:
        return Listed(entity["id"], decode(kind, entity["properties"]))
    except (TypeError, ValueError) as error:
        raise DecodeError(f"entity {entity['id']!r} does not have the requested type: {error}") from error


def _entity(kind: Any, entity: Mapping[str, Any], version: str | None) -> Entity[Any]:
    if entity.get("deleted"):
        raise DeletedError(f"the write was applied earlier, and entity {entity['id']!r} has been deleted since")
    if version is None:
        raise CollectionError("unexpected response from the node: no ETag")
    return Entity(entity["id"], _listed(kind, entity).properties, version)
