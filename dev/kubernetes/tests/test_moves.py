"""A site of mirrors moves there and back, with the chart and with the operator.

rhio's NATS user has only the documented rights. Each move replaces the pods of both sites between its two commands.
"""

import asyncio
import json

import pytest
from harness import declared
from harness.cluster import concurrently, is_ready, name_of
from harness.nats_server import LEAF_PORT, TIMEOUT
from harness.sites import BUCKET, SIDES, Pair, Site
from kubelab.commands import Failure, wait_for

LEAF_ENDPOINT = f"nats:{LEAF_PORT}"
MIRRORS = {"match": "*", "mirror": True}
CONSUMERS = {"consumers": ["*"]}
# The retention of each stream.
STREAMS = {"orders": "limits", "jobs": "workqueue"}
BUCKET_MIRRORS = {"create": True, "mirror": True, "deletes": "follow"}
BUCKET_STAMP = ".rhio-probe-bucket-stamp-"
OTHER = dict(zip(SIDES, reversed(SIDES), strict=True))


def install_chart(pair):
    def install(site):
        node = {"node": OTHER[site.name]}
        buckets = {"remote_bucket": "*", "local_bucket": "{bucket}", **BUCKET_MIRRORS}
        config = {
            "nats": {"leaf_endpoint": LEAF_ENDPOINT},
            "publish": {"streams": [{**MIRRORS, **CONSUMERS}], "s3_buckets": [{"bucket": "*"}]},
            "subscribe": {"streams": [{**node, **MIRRORS, **CONSUMERS}], "s3_buckets": [{**node, **buckets}]},
        }
        site.release.deploy({"replicaCount": 2, "config": config})
        site.release.leader()

    concurrently(install, pair.sites)
    token = pair.inviter.release.rhio("invite", "--name", pair.joiner.name)
    pair.joiner.release.rhio("join", token, "--name", pair.inviter.name)


def install_operator(pair):
    declared.start_operators(pair)
    services = declared.link(pair, configuration={"nats": {"leafEndpoint": LEAF_ENDPOINT}})
    buckets = {"remoteBucket": "*", "localBucket": "{bucket}", **BUCKET_MIRRORS}
    for site in pair.sites:
        site.namespace.apply(
            services[site.name],
            declared.resource("rms", "all", streams=[MIRRORS], **CONSUMERS),
            declared.resource("ros", "all", buckets=["*"]),
            declared.resource("rmss", "all", node=OTHER[site.name], streams=[{**MIRRORS, **CONSUMERS}]),
            declared.resource("ross", "all", node=OTHER[site.name], buckets=[buckets]),
        )
    declared.wait_until_ready(*pair.sites)


def daemons(site):
    return site.namespace.pods("app.kubernetes.io/name=rhio")


def rhio(site, *arguments):
    pod = wait_for("a ready pod", lambda: next(filter(is_ready, daemons(site)), None))
    site.namespace.follow_logs(pod)
    return site.namespace.kubectl("exec", name_of(pod), "--", "rhio", *arguments)


def status(site):
    return json.loads(rhio(site, "status", "--json"))


def replace_pods(site):
    site.namespace.kubectl("delete", "pods", *map(name_of, daemons(site)))
    wait_for("a new leader", lambda: status(site)["site"])


def api(site, subject, **body):
    response = json.loads(site.nats.request(f"$JS.API.{subject}", json.dumps(body) if body else ""))
    if "error" in response:
        raise Failure(f"{subject} at {site.name}: {response['error']}")
    return response


def start_application(site):
    """Declares its streams and consumers, as it does at every start."""
    for stream, retention in STREAMS.items():
        api(site, f"STREAM.CREATE.{stream}", name=stream, subjects=[stream], retention=retention)
        config = {"durable_name": "worker", "ack_policy": "explicit"}
        api(site, f"CONSUMER.CREATE.{stream}.worker", stream_name=stream, config=config, action="create")


def process_next(site, stream):
    """Returns the sequence and the payload of the message that it acknowledges."""

    async def process():
        async with site.nats.connect() as client:
            consumer = await client.jetstream(timeout=TIMEOUT).pull_subscribe_bind("worker", stream)
            (message,) = await consumer.fetch(timeout=TIMEOUT)
            await message.ack_sync(TIMEOUT)
            return message.metadata.sequence.stream, message.data

    return asyncio.run(process())


def work(site, turn):
    """Publishes two messages to each stream and processes one, so each move has a backlog.

    It also overwrites one object of the previous site, and deletes another.
    """
    start_application(site)
    for stream in STREAMS:
        site.nats.publish(stream, [b"%d" % number for number in (2 * turn - 1, 2 * turn)])
        assert process_next(site, stream) == (turn, b"%d" % turn)
    if turn > 1:
        assert site.s3.get(BUCKET, "latest") == b"%d" % (turn - 1)
        site.s3.request("DELETE", f"/{BUCKET}/turn-{turn - 1}")
    for key in ("latest", f"turn-{turn}"):
        site.s3.put(BUCKET, key, b"%d" % turn)


def wait_until_standby(site):
    wait_for(f"{site.name} to be a ready standby", lambda: rhio(site, "promote", "--all", "--dry-run"))


def move(old, new):
    wait_until_standby(new)
    rhio(old, "demote", "--all")
    concurrently(replace_pods, (old, new))
    rhio(new, "promote", "--all")


@pytest.mark.parametrize("install", [install_chart, pytest.param(install_operator, marks=pytest.mark.node)])
def test_a_site_moves_there_and_back(cluster, install):
    pair = Pair(*concurrently(lambda side: Site(cluster, side, streams=(), mirrors=True), SIDES))
    first, second = pair.sites
    work(first, 1)
    install(pair)

    move(first, second)
    work(second, 2)
    move(second, first)
    work(first, 3)

    wait_until_standby(second)
    for site in pair.sites:
        states = {stream: api(site, f"STREAM.INFO.{stream}")["state"] for stream in STREAMS}
        ranges = {stream: (state["first_seq"], state["last_seq"]) for stream, state in states.items()}
        assert ranges == {"orders": (1, 6), "jobs": (4, 6)}, site.name
        keys = [key for key in site.s3.modification_times(BUCKET) if not key.startswith(BUCKET_STAMP)]
        objects = {key: site.s3.get(BUCKET, key) for key in keys}
        assert objects == {"latest": b"3", "turn-3": b"3"}, site.name
    if install is install_operator:
        declared.wait_until_ready(*pair.sites)
