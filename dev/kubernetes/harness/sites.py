"""Sites, each a namespace with NATS, S3 and a release, and a pair of them that replicates one stream and one bucket."""

from collections.abc import Sequence
from dataclasses import dataclass

from . import s3_server
from .cluster import Cluster, Namespace, Object, concurrently
from .nats_server import NatsServer
from .release import Release, merged
from .s3_server import S3Server

STREAM = "events"
BUCKET = "files"
SIDES = ("author", "subscriber")

PUBLISH = {"nats_subjects": [{"subject": f"{STREAM}.>", "stream": STREAM}], "s3_buckets": [BUCKET]}


def subscribe(**author: str) -> Object:
    """The `subscribe` section for `node=NAME` or `public_key=KEY`."""
    return {
        "nats_subjects": [{"subject": f"{STREAM}.>", "stream": STREAM, **author}],
        "s3_buckets": [{"remote_bucket": BUCKET, "local_bucket": BUCKET, **author}],
    }


class Site:
    """Starts the servers. `release` has the values to reach them, and is not yet deployed."""

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        streams: Sequence[str] = (STREAM,),
        buckets: Sequence[str] = (BUCKET,),
        immutable_secrets: bool = False,
        namespace: Namespace | None = None,
        nats_tls: dict[str, str] | None = None,
        mirrors: bool = False,
    ) -> None:
        self.name = name
        self.namespace = namespace or cluster.namespace(name)
        self.nats = NatsServer(self.namespace, streams, immutable_secrets, nats_tls, mirrors)
        self.s3 = S3Server(self.namespace, buckets, immutable_secrets)
        self.values: Object = {"nats": {"auth": {"existingSecret": "nats-auth"}}}
        self.namespace.apply(*self.nats.objects(), *(self.s3.objects() if buckets else []))
        self.nats.set_up()
        if buckets:
            self.s3.set_up()
            s3 = {"endpoint": f"http://s3:{s3_server.PORT}", "region": s3_server.REGION, "poll_interval": "1s"}
            self.values.update(config={"s3": s3}, s3={"auth": {"existingSecret": "s3-auth"}})
        self.release = Release(self.namespace, values=self.values)


@dataclass(frozen=True)
class Pair:
    author: Site
    subscriber: Site
    # The side that knows the other's address.
    dialer: str = "subscriber"

    @property
    def sites(self) -> tuple[Site, Site]:
        return self.author, self.subscriber

    def site(self, side: str) -> Site:
        return self.sites[SIDES.index(side)]

    @property
    def joiner(self) -> Site:
        return self.site(self.dialer)

    @property
    def inviter(self) -> Site:
        return self.subscriber if self.joiner is self.author else self.author


def linked_pair(cluster: Cluster, replicas: int = 2, dialer: str = "subscriber", values: Object | None = None) -> Pair:
    """Installs the chart at two sites and links them with `rhio invite` and `rhio join`."""
    configs = {"author": {"publish": PUBLISH}, "subscriber": {"subscribe": subscribe(node="author")}}

    def install(side: str) -> Site:
        site = Site(cluster, side)
        site.release.deploy(merged({"replicaCount": replicas, "config": configs[side]}, values or {}))
        site.release.leader()
        return site

    author, subscriber = concurrently(install, SIDES)
    pair = Pair(author, subscriber, dialer)
    token = pair.inviter.release.rhio("invite", "--name", pair.joiner.name)
    pair.joiner.release.rhio("join", token, "--name", pair.inviter.name)
    return pair
