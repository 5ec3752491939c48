"""Listing, reading and writing through real nodes: an author with a folder bucket, and a light node."""

import json
import os
import random
import runpy
import socket
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace

import pyarrow
import pyarrow.parquet
import pytest
import rhio_client
from rhio_client import _files
from test_nats import find_server

PACKAGE = Path(__file__).parents[1]
RHIO = os.environ.get("RHIO_BIN") or str(PACKAGE.parents[1] / "target/debug/rhio")
TOKEN = "a-token-for-the-python-tests"
BIG = random.Random(1).randbytes(1_500_000)


def free_port(kind=socket.SOCK_STREAM):
    with socket.socket(type=kind) as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def eventually(attempt):
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with suppress(OSError):
            if result := attempt():
                return result
        time.sleep(0.05)
    return attempt() or pytest.fail("timed out")


class Proxy:
    """Counts the bytes that a server sends, and cuts the connection once when `cut_at` is reached."""

    def __init__(self, port):
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        self.received, self.cut_at = 0, None
        threading.Thread(target=self.serve, args=(port,), daemon=True).start()

    def serve(self, port):
        with suppress(OSError):
            while True:
                near, _ = self.listener.accept()
                far = socket.create_connection(("127.0.0.1", port))
                for arguments in ((near, far, False), (far, near, True)):
                    threading.Thread(target=self.copy, args=arguments, daemon=True).start()

    def copy(self, source, sink, is_counted):
        with suppress(OSError):
            while data := source.recv(65536):
                if is_counted:
                    self.received += len(data)
                    if self.cut_at and self.received >= self.cut_at:
                        self.cut_at = None
                        break
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


@contextmanager
def running(command, log):
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, env={"AWS_EC2_METADATA_DISABLED": "true"})
    try:
        yield
    finally:
        process.kill()
        process.wait()


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    home = tmp_path_factory.mktemp("nodes")
    (home / "buckets/out").mkdir(parents=True)
    names = ("berlin", "edge")
    keys = {name: rhio_client.Key(home / f"{name}.key").public_key for name in names}
    udp = {name: free_port(socket.SOCK_DGRAM) for name in names}
    http = {name: free_port() for name in names}
    roles = {
        "berlin": {"s3": {"endpoint": f"file://{home}/buckets"}, "publish": {"s3_buckets": ["out"]}},
        "edge": {"subscribe": {"s3_buckets": [{"node": "berlin", "remote_bucket": "out", "fetch": "on_demand"}]}},
    }
    with ExitStack() as stack:
        for name, peer in (names, names[::-1]):
            port = free_port()
            server = [find_server(), "-a", "127.0.0.1", "-p", str(port), "-js", "-sd", str(home / f"{name}-nats")]
            stack.enter_context(running(server, home / f"{name}-nats.log"))
            eventually(lambda port=port: socket.create_connection(("127.0.0.1", port)).close() is None)
            config = {
                "network_id": keys["berlin"],
                "bind_port": udp[name],
                "bind_address": "127.0.0.1",
                "http_bind_address": "127.0.0.1",
                "http_bind_port": http[name],
                "private_key_path": str(home / f"{name}.key"),
                "blobs_dir": str(home / f"{name}-blobs"),
                "api": {"token": TOKEN},
                "nats": {"endpoint": f"127.0.0.1:{port}"},
                "nodes": [{"name": peer, "public_key": keys[peer], "endpoints": [f"127.0.0.1:{udp[peer]}"]}],
                **roles[name],
            }
            (home / f"{name}.yaml").write_text(json.dumps(config))
            stack.enter_context(running([RHIO, "-c", str(home / f"{name}.yaml")], home / f"{name}.log"))
        proxy = Proxy(http["edge"])
        stack.callback(proxy.listener.close)
        author = rhio_client.Client(f"127.0.0.1:{http['berlin']}", TOKEN)
        [big] = eventually(lambda: author.put(BIG, "out/big"))
        eventually(lambda: rhio_client.Client(f"127.0.0.1:{http['edge']}", TOKEN).stat(big.hash))
        yield SimpleNamespace(author=author, edge=rhio_client.Client(proxy.url, TOKEN), proxy=proxy, big=big, http=http)


def test_pyarrow_reads_one_column_through_a_light_node(nodes, tmp_path, monkeypatch, capsys):
    numbers = random.Random(2)
    columns = {f"c{index}": [numbers.getrandbits(63) for _ in range(25_000)] for index in range(20)}
    pyarrow.parquet.write_table(pyarrow.table(columns), tmp_path / "t.parquet", use_dictionary=False)
    [stored] = nodes.author.put(tmp_path / "t.parquet")
    [listed] = eventually(lambda: list(nodes.edge.ls("berlin/out", glob="*.parquet")))
    assert (listed.key, listed.hash, listed.local) == ("t.parquet", stored.hash, False)

    before = nodes.proxy.received
    monkeypatch.setenv("RHIO_API__TOKEN", TOKEN)
    monkeypatch.setattr(sys, "argv", ["", nodes.proxy.url, "berlin/out/t.parquet", "c7"])
    runpy.run_path(str(PACKAGE / "examples/parquet_column.py"))
    assert capsys.readouterr().out.strip() == str({"min": min(columns["c7"]), "max": max(columns["c7"])})
    assert stored.size / 20 < nodes.proxy.received - before < stored.size / 10


def test_a_file_is_seekable_and_a_download_is_resumed(nodes, tmp_path):
    with nodes.edge.open(nodes.big.hash) as file:
        assert (file.seek(-5, os.SEEK_END), file.read(9), file.read(1)) == (len(BIG) - 5, BIG[-5:], b"")
        file.seek(70_000)
        nodes.proxy.cut_at = nodes.proxy.received + 500_000
        assert file.read() == BIG[70_000:] and nodes.proxy.cut_at is None

    path, partial = tmp_path / "copy", tmp_path / ".copy.rhio-partial"
    for left, expected in ((BIG[:1000], len(BIG) - 1000), (BIG[1:1001], 2 * len(BIG) - 1000), (BIG + b"x", len(BIG))):
        path.write_bytes(BIG[::-1])
        partial.write_bytes(left)
        moved = []
        assert nodes.edge.get("berlin/out/big", path, progress=moved.append) == [path]
        assert path.read_bytes() == BIG and sum(moved) == expected and not partial.exists()
    assert nodes.edge.get("berlin/out/big", path, progress=pytest.fail) == [path]

    with pytest.raises(rhio_client.DatasetError, match="nothing") as missing:
        nodes.edge.open("berlin/out/nothing")
    with pytest.raises(rhio_client.DatasetError) as refused:
        rhio_client.Client(f"127.0.0.1:{nodes.http['berlin']}", "wrong").put(BIG * 10, "out/refused")
    assert (missing.value.status, refused.value.status) == (404, 401)


def test_a_folder_travels_and_no_key_leaves_the_target(nodes, tmp_path, monkeypatch):
    monkeypatch.setattr("rhio_client._datasets._PAGE_LEN", 2)
    source, target, outside = tmp_path / "source", tmp_path / "target", tmp_path / "outside"
    files = {"empty": b"", "linked/x": b"one", "sub/a b?#%+.txt": b"two"}
    for folder in (source / "linked", source / "sub", target, outside):
        folder.mkdir(parents=True)
    for name, content in files.items():
        (source / name).write_bytes(content)
    (source / "link").symlink_to(source / "empty")
    (target / "linked").symlink_to(outside)
    assert [stored.key for stored in nodes.author.put(source, "out/set")] == [f"set/{name}" for name in files]
    eventually(lambda: len(list(nodes.edge.ls("berlin/out/set/"))) == len(files))

    with pytest.raises(rhio_client.FolderError) as failed:
        nodes.edge.get("berlin/out/set/", target)
    assert list(failed.value.failures) == ["set/linked/x"]
    assert [(target / name).read_bytes() for name in ("empty", "sub/a b?#%+.txt")] == [b"", b"two"]
    for key in ("", "..", "../x", "a/../../x", "/x", "a//b", "./a", "..\\x", "a\0", "linked", ".a.rhio-partial"):
        with pytest.raises(rhio_client.DatasetError, match="not a safe file path"):
            _files.place(target, key)
    assert not list(outside.iterdir())


def test_a_redirect_is_not_followed():
    paths = []

    class Redirect(BaseHTTPRequestHandler):
        def do_GET(self):
            paths.append(self.path)
            self.send_response(307)
            self.send_header("Location", "/elsewhere")
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Redirect) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        with pytest.raises(rhio_client.DatasetError, match="307"):
            next(rhio_client.Client(f"127.0.0.1:{server.server_port}", TOKEN).ls())
        server.shutdown()
    assert len(paths) == 1
