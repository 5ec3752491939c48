"""Sites that are declared only by custom resources."""

import base64
import json
from collections.abc import Sequence

from kubelab.commands import Failure, run, wait_for

from . import manifests, s3_server
from .cluster import Cluster, Namespace, Object, concurrently, is_ready, name_of, restarts
from .operator_release import Operator
from .release import merged
from .sites import BUCKET, SIDES, STREAM, Pair, Site

GROUP = "rhio.hiro.io/v1"
# By short name.
KINDS = {
    "rhio": "RhioService",
    "rms": "ReplicatedMessageStream",
    "rmss": "ReplicatedMessageStreamSubscription",
    "ros": "ReplicatedObjectStore",
    "ross": "ReplicatedObjectStoreSubscription",
}
SERVICE = "site"
KEY_SECRET = "site-key"
DAEMONS = f"app.kubernetes.io/name=rhio,app.kubernetes.io/instance={SERVICE}"
# The arguments of `kubectl get` for the objects that the operator has created.
OWNED = ("services,configmaps,secrets,statefulsets", "--selector=app.kubernetes.io/managed-by=rhio-operator")
# Both sites have this stream too. No resource of `declare` names it.
SPARE_STREAM = "spare"
SOME_KEY = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"


def resource(kind: str, name: str, /, **spec: object) -> Object:
    return {"apiVersion": GROUP, "kind": KINDS[kind], "metadata": {"name": name}, "spec": spec}


def publication(stream: str) -> Object:
    return resource("rms", stream, streamName=stream, subjects=[f"{stream}.>"])


def subscription(name: str, streams: Sequence[str], **spec: object) -> Object:
    entries = [{"subject": f"{stream}.>", "stream": stream} for stream in streams]
    return resource("rmss", name, node="author", subscriptions=entries, **spec)


def service(site: Site, nodes: Sequence[Object] = (), **spec: object) -> Object:
    configuration: Object = {
        "name": site.name,
        "networkId": "test",
        "privateKeySecret": KEY_SECRET,
        "nodes": list(nodes),
        "nats": {"endpoint": "nats://nats:4222", "credentialsSecret": "nats-auth"},
    }
    if site.s3.buckets:
        endpoint = f"http://s3:{s3_server.PORT}"
        configuration["s3"] = {"endpoint": endpoint, "region": s3_server.REGION, "credentialsSecret": "s3-auth"}
    defaults = {
        "clusterConfig": {"resources": manifests.RESOURCES},
        "configuration": configuration,
    }
    return resource("rhio", SERVICE, **merged(defaults, spec))


def renamed(item: Object, name: str) -> Object:
    return merged(item, {"metadata": {"name": name}})


def create_key(namespace: Namespace, name: str = KEY_SECRET) -> str:
    """Returns the public key."""
    secret = run(namespace.cluster.settings.operator, "create-private-key-secret", "--name", name)
    created = json.loads(namespace.kubectl("create", "--filename=-", "--output=json", stdin=secret))
    return base64.b64decode(created["data"]["publicKey"]).decode()


def patch(namespace: Namespace, kind: str, name: str, **spec: object) -> None:
    namespace.kubectl("patch", kind, name, "--type=merge", "--patch", json.dumps({"spec": spec}))


def read(namespace: Namespace, kind: str, name: str = "") -> Object:
    """One resource, or the list of the kind."""
    return dict(json.loads(namespace.read(f"{KINDS[kind].lower()}s/{name}".rstrip("/"), f"apis/{GROUP}")))


def configuration(namespace: Namespace, name: str = SERVICE) -> Object:
    return dict(json.loads(namespace.get("configmap", name)["data"]["config.yaml"]))


def owned(namespace: Namespace) -> list[Object]:
    """The objects that the operator has created."""
    return list(namespace.get(*OWNED)["items"])


def is_observed(item: Object) -> bool:
    """Whether an operator has written the status of the current generation."""
    return bool((item.get("status") or {}).get("observedGeneration") == item["metadata"]["generation"])


def has_status(item: Object, **expected: object) -> bool:
    """Each key is a field of the status, a condition's type, or `reason` for the reason of any condition."""
    if not is_observed(item):
        return False
    status = item["status"]
    conditions = status.get("conditions", [])
    found = {**status, **{each["type"]: each["status"] == "True" for each in conditions}}
    reasons = [each.get("reason") for each in conditions]
    return all(value in reasons if key == "reason" else found.get(key) == value for key, value in expected.items())


def wait_for_status(namespace: Namespace, kind: str, name: str, **expected: object) -> Object:
    """Waits until the current generation has this status, as `has_status` takes it, and returns all of the status."""

    def matching() -> Object:
        item = read(namespace, kind, name)
        if not has_status(item, **expected):
            raise Failure(f"generation {item['metadata']['generation']} has {item.get('status')}")
        return dict(item["status"])

    return wait_for(f"{kind}/{name} in {namespace.name} to have {expected}", matching, interval=0.1)


def wait_until_ready(*sites: Site) -> None:
    for site in sites:
        try:
            site.namespace.kubectl("wait", "--for=condition=Ready", "rhio-all", "--all", "--timeout=120s")
        except Failure as error:
            statuses = {name_of(item): item.get("status") for item in site.namespace.get("rhio-all")["items"]}
            raise Failure(f"{error}\n{json.dumps(statuses, indent=1)}") from None
        for pod in filter(is_ready, site.namespace.pods(DAEMONS)):
            site.namespace.follow_logs(pod)


def wait_for_warning(namespace: Namespace, name: str, reason: str) -> None:
    selector = f"involvedObject.name={name},reason={reason},type=Warning"
    wait_for(
        f"an Event with {selector}", lambda: json.loads(namespace.read(f"events?fieldSelector={selector}"))["items"]
    )


def processes(*sites: Site) -> dict[str, int]:
    """The daemons' restart counts, by the UID of the pod."""
    return {pod["metadata"]["uid"]: restarts(pod) for site in sites for pod in site.namespace.pods(DAEMONS)}


def lone_site(cluster: Cluster, nats_tls: dict[str, str] | None = None) -> tuple[Site, Operator]:
    """A site with NATS, a key and an operator, and no resource yet."""
    site = Site(cluster, "author", buckets=(), nats_tls=nats_tls)
    create_key(site.namespace)
    return site, Operator(site.namespace, site.namespace)


def start_sites(cluster: Cluster, buckets: Sequence[str] = (BUCKET,)) -> Pair:
    """Only the servers."""
    author, subscriber = concurrently(
        lambda side: Site(cluster, side, (STREAM, SPARE_STREAM), buckets, immutable_secrets=True), SIDES
    )
    return Pair(author, subscriber)


def start_operators(pair: Pair) -> list[Operator]:
    """One for each site, as in two clusters."""
    return concurrently(lambda site: Operator(site.namespace, site.namespace), pair.sites)


def link(pair: Pair, **spec: object) -> dict[str, Object]:
    """Creates the keys, and returns each side's RhioService. The subscriber dials."""
    author, subscriber = (create_key(site.namespace) for site in pair.sites)
    endpoint = f"{SERVICE}.{pair.author.namespace.name}:9102"
    peers = {
        "author": {"name": "subscriber", "publicKey": subscriber, "endpoints": []},
        "subscriber": {"name": "author", "publicKey": author, "endpoints": [endpoint]},
    }
    return {site.name: service(site, [peers[site.name]], **spec) for site in pair.sites}


def declare(pair: Pair, **spec: object) -> dict[str, list[Object]]:
    """Links the sites directly, and continues as `replicate`."""
    return replicate(pair, link(pair, **spec))


def replicate(pair: Pair, services: dict[str, Object]) -> dict[str, list[Object]]:
    """Replicates the stream and the bucket. Returns each side's resources, the RhioService first."""
    buckets = [{"remoteBucket": BUCKET, "localBucket": BUCKET}]
    resources = {
        "author": [services["author"], publication(STREAM), resource("ros", BUCKET, buckets=[BUCKET])],
        "subscriber": [
            services["subscriber"],
            subscription(STREAM, [STREAM]),
            resource("ross", BUCKET, node="author", buckets=buckets),
        ],
    }
    concurrently(lambda site: site.namespace.apply(*resources[site.name]), pair.sites)
    wait_until_ready(*pair.sites)
    return resources
