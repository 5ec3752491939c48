"""Patterns in custom resources."""

import json

import pytest
from harness.declared import (
    SPARE_STREAM,
    link,
    processes,
    read,
    resource,
    start_operators,
    start_sites,
    wait_until_ready,
)
from harness.load import Load
from harness.sites import BUCKET, STREAM
from kubelab.commands import wait_for

pytestmark = pytest.mark.node


def stream_api(site, verb, stream, **body):
    return json.loads(site.nats.request(f"$JS.API.STREAM.{verb}.{stream}", json.dumps(body) if body else ""))


def matched(site):
    return read(site.namespace, "rmss", "all")["status"]["subjects"][0].get("matches", {}).get("matched")


def test_patterns_replicate_a_site_and_a_later_stream(cluster):
    pair = start_sites(cluster)
    author, subscriber = pair.sites
    for site, stream in ((author, SPARE_STREAM), (subscriber, SPARE_STREAM), (subscriber, STREAM)):
        assert stream_api(site, "DELETE", stream)["success"]
    start_operators(pair)
    services = link(pair)
    buckets = f"{BUCKET[:2]}*"
    author.namespace.apply(
        services["author"], resource("rms", "all", streams=[{"match": "*"}]), resource("ros", "all", buckets=[buckets])
    )
    subscriber.namespace.apply(
        services["subscriber"],
        resource("rmss", "all", node="author", streams=[{"match": "*"}]),
        resource("ross", "all", node="auth*", buckets=[{"remoteBucket": buckets, "localBucket": "{bucket}"}]),
    )
    wait_until_ready(*pair.sites)
    wait_for("the first copy", lambda: "state" in stream_api(subscriber, "INFO", STREAM))
    before = processes(*pair.sites)

    with Load(pair).running():
        assert "error" not in stream_api(author, "CREATE", SPARE_STREAM, name=SPARE_STREAM, subjects=["spare.>"])
        author.nats.publish("spare.a", [b"later"])
        wait_for("the later copy", lambda: "state" in stream_api(subscriber, "INFO", SPARE_STREAM))
        wait_for("its message", lambda: subscriber.nats.count(SPARE_STREAM) == 1)
        wait_for("both matches in the status", lambda: matched(subscriber) == 2)
    assert processes(*pair.sites) == before
