"""Collections and votes through a real node."""

import json
import socket
from contextlib import ExitStack
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum
from types import SimpleNamespace
from typing import TypedDict

import pytest
import rhio_client
from test_datasets import RHIO, TOKEN, Proxy, eventually, free_port, running
from test_nats import find_server


class Role(Enum):
    ADMIN = "admin"


@dataclass
class Grant:
    role: Role
    since: datetime


@dataclass
class User:
    name: str
    visits: int = 0
    tags: set[str] = field(default_factory=set)
    grant: Grant | None = None


class Device(TypedDict, total=False):
    serial: int
    owner: dict


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    home = tmp_path_factory.mktemp("node")
    (home / "buckets/out").mkdir(parents=True)
    nats, http = free_port(), free_port()
    schema = {"type": "object", "properties": {"name": {"type": "string"}}}
    config = {
        "name": "berlin",
        "bind_port": 0,
        "bind_address": "127.0.0.1",
        "http_bind_address": "127.0.0.1",
        "http_bind_port": http,
        "private_key_path": str(home / "key"),
        "blobs_dir": str(home / "blobs"),
        "api": {"token": TOKEN},
        "nats": {"endpoint": f"127.0.0.1:{nats}"},
        "s3": {"endpoint": f"file://{home}/buckets"},
        "publish": {"s3_buckets": ["out"]},
        "collections": [
            {"name": "users", "members": [], "schema": schema, "resolve": {"visits": "counter", "tags": "union"}},
            {"name": "devices", "members": []},
            {"name": "people", "members": [], "schema": schema, "resolve": {"tags": "union"}},
        ],
        "validation": {"voters": []},
    }
    (home / "config.yaml").write_text(json.dumps(config))
    with ExitStack() as stack:
        server = [find_server(), "-a", "127.0.0.1", "-p", str(nats), "-js", "-sd", str(home / "nats")]
        stack.enter_context(running(server, home / "nats.log"))
        eventually(lambda: socket.create_connection(("127.0.0.1", nats)).close() is None)
        stack.enter_context(running([RHIO, "-c", str(home / "config.yaml")], home / "rhio.log"))
        url = f"127.0.0.1:{http}"
        eventually(lambda: rhio_client.Collections(url, TOKEN).collection("users").count_deltas() == 0)
        proxy = Proxy(http)
        stack.callback(proxy.listener.close)
        yield SimpleNamespace(url=url, proxy=proxy, client=rhio_client.Collections(proxy.url, TOKEN))


def test_each_write_is_applied_once_although_its_response_is_lost(node):
    users = node.client.collection("users", User)
    ada = User("Ada", tags={"x"}, grant=Grant(Role.ADMIN, datetime(2026, 1, 2, tzinfo=UTC)))

    def lossy(write, *arguments, **options):
        node.proxy.cut_at = node.proxy.received + 1
        result = write(*arguments, **options)
        assert node.proxy.cut_at is None
        return result

    created = lossy(users.create, ada)
    assert created.properties == ada and list(users.ids()) == [created.id]
    patched = lossy(users.patch, created.id, {"grant": None}, add={"visits": 1, "tags": ["y"]})
    assert patched.properties == User("Ada", 1, {"x", "y"}) and users.get(created.id) == patched
    written_back = lossy(users.put, created.id, patched.properties, if_match=patched.version)
    assert written_back.properties == patched.properties

    first, second, third = users.deltas(created.id)
    assert (second.add, second.remove, third.op) == ({"visits": 1, "tags": ["y"]}, ["grant"], "noop")
    [name] = users.get_lossless(created.id).properties["name"]
    assert (name.value, name.op, name.node, name.delta, name.concurrent) == ("Ada", "set", "berlin", first.id, False)
    assert users.get(created.id, at=first.time, author="berlin").properties == ada
    assert users.count_deltas(created.id, at=datetime.now()) == 3

    with pytest.raises(rhio_client.VersionMismatchError):
        users.put(created.id, ada, if_match=created.version)
    with pytest.raises(rhio_client.ConflictError):
        users.create(ada, id=created.id)
    with pytest.raises(rhio_client.InvalidError) as invalid:
        users.patch(created.id, {"name": 5})
    with pytest.raises(rhio_client.InvalidError, match="as a string"):
        users.patch(created.id, {"sim": 89490200001234567891})
    with pytest.raises(rhio_client.CollectionError) as refused:
        rhio_client.Collections(node.url, "wrong").collection("users").delete(created.id)
    assert (invalid.value.status, invalid.value.path.endswith("/name"), refused.value.status) == (422, True, 401)
    lossy(users.delete, created.id)
    with pytest.raises(rhio_client.NotFoundError):
        users.get(created.id)

    # Every response is lost until the retries run out.
    silent = Proxy(int(node.url.rpartition(":")[2]))
    forward = silent.copy
    silent.copy = lambda source, sink, is_response: is_response or forward(source, sink, False)
    with silent.listener, pytest.raises(rhio_client.UnconfirmedError) as unconfirmed:
        rhio_client.Collections(silent.url, TOKEN, timeout=0.1).collection("users").patch("n", add={"visits": 1})
    key = unconfirmed.value.idempotency_key
    assert node.client.collection("users").patch("n", add={"visits": 1}, idempotency_key=key).properties["visits"] == 1
    users.delete("n")
    with pytest.raises(rhio_client.DeletedError):
        users.patch("n", add={"visits": 1}, idempotency_key=key)


def test_listings_page_and_continue_past_an_entity_of_another_type(node, monkeypatch):
    monkeypatch.setattr("rhio_client._collections._PAGE_LEN", 2)
    assert sorted(node.client.names()) == ["devices", "people", "users"]
    devices = node.client.collection("devices", Device)
    ids = [f"ü ?#%+{serial}" for serial in range(5)]
    for serial, id in enumerate(ids):
        devices.put(id, Device(serial=serial, owner={"$ref": "named"}))
    node.client.collection("devices").put("named", {"name": "Ada"}, idempotency_key="水")

    assert list(devices.ids("ü ?")) == ids
    listed = [device.properties for device in devices.list("ü", expand=True)]
    assert [(one["serial"], one["owner"]["properties"]) for one in listed] == [(n, {"name": "Ada"}) for n in range(5)]
    assert len(list(devices.list_lossless())) == len(list(devices.deltas())) == 6
    as_users, outcomes = node.client.collection("devices", User).list(), []
    for _ in range(6):
        try:
            outcomes.append(next(as_users).properties)
        except rhio_client.DecodeError:
            outcomes.append(None)
    assert (outcomes.count(User("Ada")), outcomes.count(None)) == (1, 5)


def test_a_patch_removes_elements_and_merges(node):
    people = node.client.collection("people")
    people.put("grace", {"tags": ["x", "y"], "address": {"city": "Arlington", "zip": "1"}})
    patched = people.patch("grace", {"address": {"zip": None, "floor": 2}}, remove={"tags": {"x"}}, merge=True)
    assert patched.properties == {"tags": ["y"], "address": {"city": "Arlington", "floor": 2}}
    assert [delta.remove_elements for delta in people.deltas("grace")] == [{}, {"tags": ["x"]}]
    assert people.patch("grace", {"address": {"floor": 3}}).properties["address"] == {"floor": 3}


def test_an_erasure_removes_the_history(node):
    people, id = node.client.collection("people"), "eve ?#%"
    stale = people.put(id, {"email": "eve@example.org"})
    current = people.patch(id, {"name": "Eve"})
    for absent in (lambda: people.erasure(id), lambda: people.erase("nobody")):
        with pytest.raises(rhio_client.NotFoundError):
            absent()
    with pytest.raises(rhio_client.VersionMismatchError):
        people.erase(id, if_match=stale.version)
    node.proxy.cut_at = node.proxy.received + 1
    erasure = people.erase(id, if_match=current.version)
    assert erasure == people.erasure(id) == rhio_client.Erasure(id, erasure.erased, ["berlin"], [])
    deltas = list(people.deltas(id))
    assert {delta.op for delta in deltas} == {"erase", "purge", "confirm"} and "example.org" not in repr(deltas)
    with pytest.raises(rhio_client.NotFoundError):
        people.get(id)


def test_a_batch_reports_every_bad_item_by_its_number(node):
    people = node.client.collection("people")
    # More bad items than one response lists, in more than one request.
    good = {1, 2500, 5000, 5001}
    items = [(f"batch-{n}", {"name": "Ada" if n in good else n}) for n in range(1, 5003)]
    items[1:4] = [("long", {"name": "x" * 70_000}), ("nan", {"x": float("nan")}), ("odd", {"x": object()})]
    report = people.put_all(iter(items))
    assert (report.written, report.unchanged, report.failed) == (4, 0, 4998)
    assert [error.number for error in report.errors] == [n for n in range(1, 5003) if n not in good]
    assert [error.status for error in report.errors[:4]] == [413, 400, 400, 422]
    assert report.errors[-1].path == "/properties/name"
    assert set(people.ids("batch-")) == {f"batch-{n}" for n in good}

    node.proxy.cut_at = node.proxy.received + 1
    typed = node.client.collection("people", User)
    report = typed.put_all([("twice", User("first")), ("twice", User("second"))])
    assert (report.failed, node.proxy.cut_at, typed.get("twice").properties.name) == (0, None, "second")
    assert people.put_all(items[:1]) == rhio_client.BatchReport(0, 1, 0, [])
    assert people.put_all([]) == rhio_client.BatchReport(0, 0, 0, [])
    with pytest.raises(TypeError):
        people.put_all({"ab": {}})
    with pytest.raises(rhio_client.BatchError, match="nothing") as absent:
        node.client.collection("nothing").put_all([])
    assert (absent.value.status, absent.value.done) == (404, 0)


def test_a_batch_that_fails_says_how_far_it_got(node, monkeypatch):
    monkeypatch.setattr("rhio_client._batch._REQUEST_LEN", 100)
    proxy = Proxy(int(node.url.rpartition(":")[2]))

    def items():
        yield "far-1", {"name": "x" * 100}
        # From here on, every connection is closed at once.
        proxy.copy = lambda source, sink, is_response: sink.shutdown(socket.SHUT_WR)
        yield "far-2", {}

    with proxy.listener, pytest.raises(rhio_client.BatchError, match="safe") as failed:
        rhio_client.Collections(proxy.url, TOKEN, timeout=2).collection("people").put_all(items())
    assert (failed.value.done, failed.value.report) == (1, rhio_client.BatchReport(1, 0, 0, []))


def test_a_vote_shows_in_the_catalog(node):
    objects = rhio_client.Client(node.url, TOKEN)
    [stored] = eventually(lambda: objects.put(b"data", "out/set"))
    assert node.client.votes(stored.hash) == rhio_client.Votes(stored.hash, "undecided", 1, [])
    votes = node.client.vote("self/out/set", "invalid", "too short")
    assert [(vote.node, vote.verdict, vote.reason) for vote in votes.votes] == [("berlin", "invalid", "too short")]
    assert [entry.verdict for entry in objects.ls()] == [votes.verdict] == ["invalid"]
    with pytest.raises(rhio_client.NotFoundError):
        node.client.votes("self/out/se")
