"""The recipes in charts/rhio/examples."""

import asyncio
import json
import os
import secrets

import nats
import pytest
from harness import manifests
from harness.cluster import concurrently, is_ready, name_of
from harness.nats_server import NatsServer
from harness.release import CHART, Release, merged
from harness.sites import Site
from kubelab.commands import Failure, wait_for

EXAMPLES = CHART / "examples"
STREAMS = ("meters", "prices")
EXAMPLE_IMAGE = "registry.example.org/rhio:0.7.0"
NO_METADATA = {"name": "AWS_EC2_METADATA_DISABLED", "value": "true"}


def test_publications_split_over_two_nodes(cluster):
    berlin, hamburg = concurrently(lambda name: Site(cluster, name, STREAMS, buckets=()), ("berlin", "hamburg"))
    releases = {f"berlin-{name}": Release(berlin.namespace, f"rhio-{name}", berlin.values) for name in STREAMS}

    def install(item):
        name, release = item
        release.deploy({}, "--values", EXAMPLES / f"split/{name}.yaml")
        release.leader()

    concurrently(install, [*releases.items(), ("hamburg", hamburg.release)])
    assert len({release.rhio("id") for release in releases.values()}) == 2
    for name, release in releases.items():
        hamburg.release.rhio("join", release.rhio("invite", "--name", "hamburg"), "--name", name)

    payloads = [b"1", b"2", b"3"]
    for stream in STREAMS:
        berlin.nats.publish(f"{stream}.1", payloads)
    wait_for("both streams", lambda: all(hamburg.nats.count(stream) >= len(payloads) for stream in STREAMS))
    for stream in STREAMS:
        assert [message.payload for message in hamburg.nats.read(stream)] == payloads


def first_object(cluster, file):
    """Parses the first document of a YAML file."""
    text = file.read_text().split("\n---\n")[0]
    return json.loads(
        cluster.kubectl("patch", "--local", "-f", "-", "--type=merge", "-p", "{}", "-o", "json", stdin=text)
    )


@pytest.mark.parametrize("tool", ["argocd", "flux"])
def test_gitops_values_reconcile_without_drift(cluster, tool):
    """The controllers do not run here. The test deploys each recipe's values in the way that its controller does."""
    site = Site(cluster, tool, STREAMS, buckets=())
    namespace, release = site.namespace, site.release
    spec = first_object(cluster, EXAMPLES / f"gitops/{tool}.yaml")["spec"]
    release.values = merged(
        spec["values"] if tool == "flux" else spec["source"]["helm"]["valuesObject"], release.values
    )

    def render(*options):
        return namespace.helm("template", "rhio", CHART, "--values=-", *options, stdin=json.dumps(release.values))

    def reconcile():
        if tool == "flux":
            release.deploy()
        else:
            hooks = render("--show-only=templates/hooks/*")
            namespace.kubectl("apply", "-f", "-", stdin=hooks)
            namespace.kubectl("wait", "jobs", "--all", "--for=condition=Complete", "--timeout=240s")
            namespace.kubectl("delete", "-f", "-", stdin=hooks)
            namespace.kubectl("apply", "-f", "-", stdin=render("--no-hooks"))
        release.leader()
        return release.rhio("id"), sorted(map(name_of, release.pods()))

    assert reconcile() == reconcile()
    if tool == "argocd":
        # It exits with 1 if there is a difference.
        namespace.kubectl("diff", "-f", "-", stdin=render("--no-hooks"))


def sidecar_example(name, image):
    text = (EXAMPLES / "sidecar" / name).read_text()
    return text.replace(f"image: {EXAMPLE_IMAGE}", f"image: {image}\n          env: [{json.dumps(NO_METADATA)}]")


def install_plain_nats(namespace):
    settings = namespace.cluster.settings
    text = sidecar_example("nats.yaml", settings.image).replace("docker.io/library/nats:2.15.1", settings.nats_image)
    namespace.kubectl("apply", "-f", "-", stdin=text)


def install_nats_chart(namespace):
    chart, settings = os.environ.get("RHIO_TEST_NATS_CHART"), namespace.cluster.settings
    if not chart:
        pytest.skip("needs the official NATS chart in RHIO_TEST_NATS_CHART")
    text = sidecar_example("nats-chart-values.yaml", settings.image)
    # Nothing that needs another image or a storage class.
    options = [
        f"container.image.fullImageName={settings.nats_image}",
        "reloader.enabled=false",
        "natsBox.enabled=false",
        "config.jetstream.fileStore.pvc.enabled=false",
        "config.jetstream.fileStore.dir=/var/run/nats/data",
    ]
    namespace.helm("install", "nats", chart, "--values=-", "--set", ",".join(options), stdin=text)


@pytest.mark.parametrize("install_nats", [install_plain_nats, install_nats_chart], ids=["manifest", "nats-chart"])
def test_sidecars_in_the_nats_pods_share_a_lease(cluster, install_nats):
    namespace = cluster.namespace("sidecar")
    namespace.apply(manifests.secret("rhio-private-key", {"private-key": secrets.token_hex(32)}))
    text = (EXAMPLES / "sidecar/rhio.yaml").read_text()
    namespace.kubectl("apply", "-f", "-", stdin=text.replace(".messaging.svc", f".{namespace.name}.svc"))
    install_nats(namespace)

    hamburg = Site(cluster, "hamburg", STREAMS, buckets=())
    subscription = {"subject": "meters.>", "stream": "meters", "node": "berlin"}
    hamburg.release.deploy({"config": {"subscribe": {"nats_subjects": [subscription]}}})
    hamburg.release.leader()

    def replicas():
        pods = list(filter(is_ready, namespace.pods("app.kubernetes.io/component=nats")))
        return pods if len(pods) == 3 else None

    def leader():
        leaders = [pod for pod in replicas() or [] if Release(namespace).is_leader(pod)]
        return leaders[0] if len(leaders) == 1 else None

    server = NatsServer(namespace, ["meters"])
    server.pod = wait_for("three NATS servers", replicas)[0]

    def retry(what, request):
        """Repeats a request while JetStream elects a leader."""

        async def attempt():
            try:
                async with server.connect() as client:
                    return await request(client.jetstream())
            except nats.errors.Error as error:
                raise Failure(repr(error)) from None

        wait_for(what, lambda: asyncio.run(attempt()))

    def publish(text):
        retry("a publish", lambda stream: stream.publish("meters.1", text.encode(), headers={"Nats-Msg-Id": text}))

    retry("the stream", lambda stream: stream.add_stream(name="meters", subjects=["meters.>"], num_replicas=3))
    first = wait_for("one leader", leader)
    standby = next(pod for pod in wait_for("three NATS servers", replicas) if name_of(pod) != name_of(first))
    server.pod = standby
    invite = ["exec", name_of(standby), "-c", "rhio", "--", "rhio", "invite", "--name", "hamburg"]
    token = wait_for("an invite", lambda: namespace.kubectl(*invite).strip())
    hamburg.release.rhio("join", token, "--name", "berlin")
    publish("before")
    wait_for("the first message", lambda: hamburg.nats.count("meters"))

    namespace.kubectl("delete", "pod", name_of(first))
    wait_for("one leader", leader)
    publish("after")
    wait_for("the second message", lambda: hamburg.nats.count("meters") >= 2)
    assert [message.payload for message in hamburg.nats.read("meters")] == [b"before", b"after"]
