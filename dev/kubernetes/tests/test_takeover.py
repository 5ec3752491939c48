"""The operator takes over two sites of the original rhio."""

import json

import pytest
from harness import manifests, original
from harness.cluster import concurrently
from harness.declared import (
    DAEMONS,
    KEY_SECRET,
    SERVICE,
    has_status,
    read,
    resource,
    start_operators,
    start_sites,
    wait_until_ready,
)
from harness.load import Load
from harness.operator_release import apply_crds, operator_lock
from harness.original import STATEFUL_SET, SUBJECT
from harness.sites import BUCKET, STREAM
from kubelab.commands import wait_for

pytestmark = pytest.mark.node

# The private and public keys of RFC 8032's first two test vectors.
KEYS = {
    "author": (
        "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60",
        "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
    ),
    "subscriber": (
        "4ccd089b28ff96da9db6c346ec114e0f5b8a319f35aba624da8cf6ed4fb8a6fb",
        "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c",
    ),
}
AUTHOR = KEYS["author"][1]
# Contents with their BLAKE3 hashes.
OLD = (b"abc", "6437b3ac38465133ffb63b75273a8db548c558465d79db03fd359c6cd5bd9d85")
NEW = (b"hello world", "d74981efa70a0c880b8d8c1985d075dbcbf679b99a5f9914e5aaf96b831a9e24")
RESOURCES = {
    "author": [
        resource("rms", STREAM, streamName=STREAM, subjects=[SUBJECT]),
        resource("ros", BUCKET, buckets=[BUCKET]),
    ],
    "subscriber": [
        resource("rmss", STREAM, publicKey=AUTHOR, subscriptions=[{"subject": SUBJECT, "stream": STREAM}]),
        resource("ross", BUCKET, publicKey=AUTHOR, buckets=[{"remoteBucket": BUCKET, "localBucket": BUCKET}]),
    ],
}


def leave_workload(site, peer):
    namespace = site.namespace
    private, public = KEYS[site.name]
    service = original.rhio_service(site, KEYS[peer.name][1], peer)
    key = manifests.secret(KEY_SECRET, {"secretKey": private, "publicKey": public}, immutable=True)
    # As the original's users apply them: client-side, with kubectl's validation.
    items = [key, service, *RESOURCES[site.name]]
    namespace.kubectl("apply", "--filename=-", stdin="\n".join(map(json.dumps, items)))
    lists = {"published": [], "subscribed": []}
    health = {"status": "Error", "msg": "from the original", "streams": lists, "stores": lists}
    available = {"type": "Available", "status": "True", "lastUpdateTime": "2026-01-01T00:00:00Z"}
    original.apply_status(namespace, service, {"status": health, "conditions": [available]})

    # The original's pod has no security context.
    policy = ["label", "namespace", namespace.name, "--overwrite"]
    namespace.kubectl(*policy, "pod-security.kubernetes.io/enforce=baseline")
    original.apply_workload(site)
    wait_for("the original's pod", lambda: namespace.pods(DAEMONS))
    namespace.kubectl(*policy, "pod-security.kubernetes.io/enforce=restricted")


def leave_data(load):
    """The original has delivered 20 of 30 messages and one of three objects, and an older version of another."""
    author, subscriber = load.pair.sites
    for number in range(1, 31):
        subject, payload = f"{STREAM}.{number % 10}", str(number).encode()
        author.nats.publish(subject, [payload])
        if number <= 20:
            subscriber.nats.publish(subject, [payload], original.delivery_headers(AUTHOR))
    load.published = 30
    for key in ("delivered", "outdated", "missing"):
        original.put_object(author, key, *NEW)
        load.objects[key] = NEW[0]
    original.put_object(subscriber, "delivered", *NEW, AUTHOR)
    original.put_object(subscriber, "outdated", *OLD, AUTHOR)


def identities(site):
    found = site.namespace.get(f"service/{SERVICE}", f"configmap/{SERVICE}", f"statefulset/{STATEFUL_SET}")["items"]
    return [(item["metadata"]["uid"], item.get("spec", {}).get("clusterIP")) for item in found]


def test_sites_of_the_original_keep_their_objects_and_identity_and_get_nothing_twice(cluster):
    cluster.enter_context(operator_lock(exclusive=False))
    apply_crds(cluster)
    pair = start_sites(cluster)
    concurrently(lambda sites: leave_workload(*sites), [pair.sites, pair.sites[::-1]])
    load = Load(pair)
    leave_data(load)
    before = [identities(site) for site in pair.sites]
    written = pair.subscriber.s3.modification_times(BUCKET)

    start_operators(pair)
    wait_until_ready(*pair.sites)
    with load.running():
        assert [identities(site) for site in pair.sites] == before

    # Only `outdated` is written again, and no side file is replicated.
    now = pair.subscriber.s3.modification_times(BUCKET)
    assert [key for key in written if now[key] != written[key]] == ["outdated"]
    assert now.keys() == written.keys() | load.objects.keys()
    for site in pair.sites:

        def running(namespace=site.namespace):
            service = read(namespace, "rhio", SERVICE)
            return has_status(service, Ready=True) and service["status"]["status"]["status"] == "Running" and service

        status = wait_for("the original's status field", running)["status"]
        assert "from the original" not in json.dumps(status)
        identity = site.namespace.kubectl("exec", f"{STATEFUL_SET}-0", "--", "rhio", "id").strip()
        assert status["publicKey"] == identity == KEYS[site.name][1]
        workload = site.namespace.kubectl("get", f"configmap/{SERVICE}", f"statefulset/{STATEFUL_SET}", "-o=json")
        leftovers = (
            site.nats.rhio_password,
            site.s3.secret_key,
            '"PRIVATE_KEY"',
            "subPath",
            '"/health"',
            original.IMAGE,
        )
        assert not [each for each in leftovers if each in workload]
