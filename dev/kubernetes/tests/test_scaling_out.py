"""docs/guides/scaling-out.md, with the values that it shows."""

import asyncio
import json
import re
import secrets
import textwrap
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from harness.cluster import Cluster, Object, concurrently
from harness.load import MESSAGE_INTERVAL
from harness.nats_server import TIMEOUT
from harness.release import Release
from harness.sites import Site
from kubelab.commands import ROOT, Failure, wait_for

GUIDE = ROOT / "docs/guides/scaling-out.md"
SITES = ("berlin", "hamburg")
SHARES = ("north", "south")
STREAM = "meters"
BUCKET = "scans"
LARGE_SIZE = 2 << 20


def guide_config(cluster: Cluster, site: str, share: str) -> Object:
    block = re.findall(r"```yaml\n(.*?)```", GUIDE.read_text(), re.DOTALL)[SITES.index(site)]
    # kubectl is the only YAML parser here.
    text = "apiVersion: example.org/v1\nkind: Config\nmetadata: {name: config}\nspec:\n"
    text += textwrap.indent(block.replace("north", share), "  ")
    parsed = cluster.kubectl("patch", "--local", "-f", "-", "--type=merge", "-p", "{}", "-o", "json", stdin=text)
    return dict(json.loads(parsed)["spec"])


def undivided(config: Object) -> Object:
    """A node's configuration before the split, with the whole stream and the whole bucket."""
    text = json.dumps(config).replace(f"{STREAM}.north.>", f"{STREAM}.>").replace(', "prefix": "north/"', "")
    assert "north/" not in text
    return dict(json.loads(text))


class Node:
    def __init__(self, site: Site, share: str) -> None:
        self.site = site
        self.config = guide_config(site.namespace.cluster, site.name, share)
        self.name = self.config["name"]
        self.release = Release(site.namespace, f"rhio-{share}", site.values)
        self.rhio = self.release.rhio
        self.pod: Object = {}

    def apply(self, config: Object) -> None:
        """Installs or reconfigures the node, and waits until the configuration is in effect."""
        revision = f"revision-{secrets.token_hex(4)}"
        self.release.deploy({"config": {**config, "config_revision": revision}})
        self.site.namespace.refresh_volumes()
        self.pod = self.release.leader()
        wait_for(
            f"the configuration of {self.name}", lambda: json.loads(self.readiness())["config_revision"] == revision
        )

    def join(self, author: Node) -> None:
        self.rhio("join", author.rhio("invite", "--name", self.name), "--name", author.name)

    def health(self) -> str:
        return self.release.http_get(self.pod, "/health")

    def readiness(self) -> str:
        return self.release.http_get(self.pod, "/readyz")

    def received_bytes(self) -> float:
        metrics = self.release.http_get(self.pod, "/metrics")
        return float(re.findall(r'^rhio_transfer_bytes_total\{\S*direction="receive"\S* (\S+)', metrics, re.M)[0])


def messages(site: Site) -> dict[str, list[bytes]]:
    payloads = [message.payload for message in site.nats.read(STREAM)]
    return {share: [payload for payload in payloads if payload.startswith(share.encode())] for share in SHARES}


def objects(site: Site) -> dict[str, bytes]:
    return {key: site.s3.get(BUCKET, key) for key in site.s3.modification_times(BUCKET)}


def put(site: Site, *keys: str, size: int = 100) -> None:
    for key in keys:
        site.s3.put(BUCKET, key, secrets.token_bytes(size))


def delete(site: Site, *keys: str) -> None:
    for key in keys:
        site.s3.request("DELETE", f"/{BUCKET}/{key}")


def wait_for_equal_objects(source: Site, destination: Site) -> None:
    expected = objects(source)

    def are_equal() -> bool:
        if different := {key for key, _ in expected.items() ^ objects(destination).items()}:
            raise Failure(f"these differ: {sorted(different)}")
        return True

    wait_for("equal buckets", are_equal)


@contextmanager
def flowing(source: Site, destination: Site) -> Iterator[None]:
    """Publishes to both shares. On exit, checks that each share has arrived once and in order."""
    stopped = threading.Event()

    async def publish() -> None:
        async with source.nats.connect() as client:
            jetstream = client.jetstream(timeout=TIMEOUT)
            while not stopped.is_set():
                for share in SHARES:
                    await jetstream.publish(f"{STREAM}.{share}.1", f"{share} {secrets.token_hex(8)}".encode())
                await asyncio.sleep(MESSAGE_INTERVAL)

    with ThreadPoolExecutor() as pool:
        publisher = pool.submit(lambda: asyncio.run(publish()))
        try:
            yield
        finally:
            stopped.set()
    publisher.result()
    count = source.nats.count(STREAM)
    wait_for(f"all {count} messages", lambda: destination.nats.count(STREAM) >= count)
    assert messages(destination) == messages(source)


def test_a_share_is_split_off_under_load_and_then_stands_alone(cluster: Cluster) -> None:
    berlin, hamburg = concurrently(lambda name: Site(cluster, name, [STREAM], [BUCKET]), SITES)
    nodes = [Node(site, share) for site in (berlin, hamburg) for share in SHARES]
    berlin_north, berlin_south, hamburg_north, hamburg_south = nodes
    # More than a fifth of the southern share, and less than a fifth of the bucket.
    many = [f"south/{number}" for number in range(12)]
    put(berlin, *many, *(f"north/{number}" for number in range(70)))
    put(berlin, "south/deleted-during", "south/deleted-after", "south/replaced")
    put(berlin, "south/large", size=LARGE_SIZE)

    concurrently(lambda node: node.apply(undivided(node.config)), [berlin_north, hamburg_north])
    hamburg_north.join(berlin_north)
    wait_for_equal_objects(berlin, hamburg)

    with flowing(berlin, hamburg):
        wait_for("messages of the share before it moves", lambda: messages(hamburg)["south"])
        berlin_south.apply(berlin_south.config)
        hamburg_north.apply(hamburg_north.config)
        put(berlin, "south/replaced", "south/new")
        delete(berlin, "south/deleted-during")
        hamburg_south.apply(hamburg_south.config)
        hamburg_south.join(berlin_south)
        berlin_north.apply(berlin_north.config)

    # The delete between the two subscriptions is the only difference, and no unchanged content was fetched.
    berlin_north.rhio("wait", f"{BUCKET}/north/", "--node", hamburg_north.name, "--strict=false", "--timeout", "2m")
    berlin_south.rhio("wait", f"{BUCKET}/south/", "--node", hamburg_south.name, "--strict=false", "--timeout", "2m")
    assert {key for key, _ in objects(berlin).items() ^ objects(hamburg).items()} == {"south/deleted-during"}
    assert 0 < hamburg_south.received_bytes() < LARGE_SIZE
    with pytest.raises(Failure, match="south/deleted-during"):
        hamburg_south.rhio("verify", BUCKET)
    delete(hamburg, "south/deleted-during")
    for node in (hamburg_north, hamburg_south):
        node.rhio("verify", BUCKET)

    # Each node is the leader under its own lease, and responds on its own subject.
    for node in nodes:
        assert node.release.is_leader(node.pod)
        key = node.rhio("id")
        assert json.loads(node.site.nats.request(f"rhio.node.{key}.status", ""))["public_key"] == key
    with pytest.raises(Failure, match="not published"):
        berlin_south.rhio("wait", STREAM, "--node", hamburg_south.name, "--timeout", "30s")

    with flowing(berlin, hamburg):
        # A copy that has changed its author follows the new one's deletes.
        delete(berlin, "south/deleted-after")
        wait_for_equal_objects(berlin, hamburg)

        delete(berlin, *many)
        wait_for("the held deletes", lambda: "deletes-held" in hamburg_south.health())
        delete(berlin, "north/0")
        wait_for("the other share's delete", lambda: "north/0" not in hamburg.s3.modification_times(BUCKET))
        assert set(many) & set(hamburg.s3.modification_times(BUCKET))
        hamburg_south.rhio("confirm-deletes", BUCKET)
        wait_for_equal_objects(berlin, hamburg)
