"""Restores, which drop statuses, UIDs and ages, and create resources in any order."""

import pytest
from harness.backup import back_up, restore, wipe
from harness.cluster import name_of
from harness.declared import (
    KEY_SECRET,
    OWNED,
    SERVICE,
    SOME_KEY,
    configuration,
    create_key,
    link,
    lone_site,
    owned,
    publication,
    read,
    renamed,
    resource,
    service,
    start_operators,
    start_sites,
    subscription,
    wait_for_status,
    wait_until_ready,
)
from harness.sites import STREAM
from kubelab.commands import wait_for

pytestmark = pytest.mark.node


def wait_for_annotation(namespace, kind, name, key):
    wait_for(f"{key} on {name}", lambda: key in read(namespace, kind, name)["metadata"].get("annotations", {}), 60)


def test_a_subscription_and_a_key_return_to_their_service(cluster):
    pair = start_sites(cluster, buckets=())
    _, operator = start_operators(pair)
    site, namespace = pair.subscriber, pair.subscriber.namespace
    services = link(pair)
    pair.author.namespace.apply(services["author"], publication(STREAM))
    namespace.apply(services["subscriber"], subscription(STREAM, [STREAM]))
    pair.author.nats.publish(f"{STREAM}.a", [b"before"])
    wait_until_ready(*pair.sites)
    wait_for("the first message", lambda: site.nats.count(STREAM))

    # Both would accept the subscription, and their names sort first.
    peers = services["subscriber"]["spec"]["configuration"]["nodes"]
    create_key(namespace, "other-key")
    other = service(site, peers, configuration={"privateKeySecret": "other-key"}, clusterOperation={"stopped": True})
    namespace.apply(renamed(other, "other"), renamed(services["subscriber"], "copy"))
    wait_for_annotation(namespace, "rmss", STREAM, "rhio.hiro.io/service")
    wait_for_annotation(namespace, "rhio", "copy", "rhio.hiro.io/conflicts-with")
    backup = {name_of(item): item for item in back_up(namespace, "rhio-all")}
    with operator.stopped():
        wipe(namespace)
    pair.author.nats.publish(f"{STREAM}.a", [b"after"])

    restore(namespace, backup["other"], backup[STREAM])
    wait_for_status(namespace, "rhio", "other", state="Stopped")
    wait_for_status(namespace, "rmss", STREAM, reason="NoService")
    restore(namespace, backup["copy"])
    wait_for_status(namespace, "rhio", "copy", reason="RivalMissing")
    restore(namespace, backup[SERVICE])
    wait_for_status(namespace, "rmss", STREAM, Ready=True, service=SERVICE)
    wait_for_status(namespace, "rhio", "copy", reason="KeyInUse")

    assert not [item for item in owned(namespace) if name_of(item).startswith("copy")]
    wait_for("the second message", lambda: site.nats.count(STREAM) >= 2)
    assert [message.payload for message in site.nats.read(STREAM)] == [b"before", b"after"]


@pytest.mark.parametrize("case", ["without_addresses", "relabelled", "without_the_key"])
def test_restored_objects_are_adopted_and_deleted_with_their_service(cluster, case):
    site, _ = lone_site(cluster)
    namespace = site.namespace
    namespace.apply(service(site), publication(STREAM))
    wait_until_ready(site)
    resources = back_up(namespace, "rhio-all")
    objects = back_up(namespace, *OWNED)
    assert sorted(item["kind"] for item in objects) == ["ConfigMap", "Secret", "Service", "Service", "StatefulSet"]
    wipe(namespace)

    for item in objects:
        if case == "without_addresses" and item["kind"] == "Service":
            del item["spec"]["clusterIP"], item["spec"]["clusterIPs"]
        if case == "relabelled":
            item["metadata"]["labels"]["app.kubernetes.io/managed-by"] = "kustomize"
    if case == "without_the_key":
        namespace.kubectl("delete", "secret", KEY_SECRET)
    restore(namespace, *objects, *resources)
    wait_for_status(namespace, "rhio", SERVICE, Ready=case != "without_the_key")

    owner = read(namespace, "rhio", SERVICE)["metadata"]["uid"]
    for item in objects:
        metadata = namespace.get(item["kind"], name_of(item))["metadata"]
        assert [each["uid"] for each in metadata.get("ownerReferences", [])] == [owner], (item["kind"], name_of(item))
    assert namespace.get("service", f"{SERVICE}-server-default")["spec"]["clusterIP"] == "None"
    wipe(namespace)


def test_neither_side_of_a_restored_conflict_runs(cluster):
    site, operator = lone_site(cluster)
    namespace = site.namespace
    narrow = resource("rms", "narrow", streamName=STREAM, subjects=[f"{STREAM}.>"], allow=[SOME_KEY])
    namespace.apply(service(site), narrow)
    wait_until_ready(site)
    namespace.apply(publication(STREAM))
    wait_for_status(namespace, "rms", STREAM, reason="Conflict")

    with operator.stopped():
        namespace.kubectl("delete", "rms", "--all")
        namespace.apply(publication(STREAM), narrow)
    for name in (STREAM, "narrow"):
        wait_for_status(namespace, "rms", name, state="Invalid", reason="AmbiguousConflict")
    assert configuration(namespace)["publish"]["nats_subjects"] == []

    namespace.kubectl("delete", "rms", STREAM)
    wait_for_status(namespace, "rms", "narrow", Ready=True)


def test_a_refused_publication_that_is_restored_first_stays_refused(cluster):
    site, _ = lone_site(cluster)
    namespace = site.namespace
    narrow = resource("rms", "narrow", streamName=STREAM, subjects=[f"{STREAM}.>"], allow=[SOME_KEY])
    namespace.apply(service(site), narrow)
    wait_until_ready(site)
    backup = publication(STREAM)
    namespace.apply(backup)
    annotation = "rhio.hiro.io/conflicts-with"

    def conflict():
        return namespace.get("rms", STREAM)["metadata"].get("annotations", {}).get(annotation)

    backup["metadata"]["annotations"] = {annotation: wait_for("the annotation", conflict)}
    for name in (STREAM, "narrow"):
        namespace.kubectl("delete", "rms", name)
    namespace.apply(backup)
    wait_for_status(namespace, "rms", STREAM, state="Invalid", reason="RivalMissing")
    assert configuration(namespace)["publish"]["nats_subjects"] == []

    namespace.apply(narrow)
    wait_for_status(namespace, "rms", "narrow", Ready=True)
    wait_for_status(namespace, "rms", STREAM, reason="Conflict")
    wait_for("the annotation's new UID", lambda: conflict() != backup["metadata"]["annotations"][annotation])
    namespace.kubectl("delete", "rms", "narrow")
    wait_for_status(namespace, "rms", STREAM, Ready=True)
    wait_for("the annotation to be removed", lambda: not conflict())
