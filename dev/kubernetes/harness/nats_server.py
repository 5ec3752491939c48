"""A site's NATS server, and a client for the test."""

import asyncio
import json
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass

import nats
from kubelab.commands import Failure, wait_for
from nats.aio.client import Client

from . import manifests
from .cluster import Namespace, Object, is_ready

PORT = 4222
LEAF_PORT = 7422
TIMEOUT = 60
# The rights in docs/reference/permissions.md, for any key, stream, collection and pattern.
PUBLISH = [
    *(f"$JS.API.STREAM.{verb}.*" for verb in ("INFO", "CREATE", "UPDATE", "PURGE", "MSG.GET", "MSG.DELETE")),
    *(f"$JS.API.CONSUMER.{rest}" for rest in ("CREATE.>", "MSG.NEXT.*.*", "INFO.*.*", "DELETE.*.*")),
    *("$JS.API.DIRECT.GET.*", "$JS.ACK.>", "$RHIO.>", "_INBOX.>", "$SYS.REQ.USER.INFO"),
    *("rhio.events.*", "rhio.node.*.*", "rhio.resync", "rhio.status"),
    *("rhio-deltas.>", "rhio-index.>", "$KV.>"),
    *("$JS.API.STREAM.NAMES", "$JS.API.STREAM.LIST"),
]
SUBSCRIBE = ["_INBOX.>", "rhio.*", "rhio.node.*.*", "rhio.collections.*.*", "$SRV.>"]
# What a site with mirrors adds, if the leaf node connection has the same user.
MIRROR_PUBLISH = [
    *("$JS.API.STREAM.DELETE.*", "$JS.API.STREAM.LEADER.STEPDOWN.*", "$RHIO_MIRROR.>", "$JS.M.rhio.>", "$JSC.R.>"),
    *(f"$JS.API.CONSUMER.{rest}" for rest in ("LIST.*", "PAUSE.*.*", "RESET.*.*")),
]
MIRROR_SUBSCRIBE = ["$RHIO_MIRROR.>"]


@dataclass(frozen=True)
class Stored:
    payload: bytes
    # When the server stored it, in seconds since the epoch.
    time: float


async def ignore(_: Exception) -> None:
    """Replaces the client's default handler, which logs errors that are also raised."""


class NatsServer:
    """Reachable as nats:4222. rhio's login is in the Secret `nats-auth`. Stream NAME captures `NAME.>`."""

    def __init__(
        self,
        namespace: Namespace,
        streams: Sequence[str],
        immutable_secret: bool = False,
        tls: dict[str, str] | None = None,
        mirrors: bool = False,
    ) -> None:
        """With `tls`, the entries of a TLS Secret, clients may use TLS. `mirrors` adds their leaf port and rights."""
        self.mirrors = mirrors
        self.namespace = namespace
        self.immutable_secret = immutable_secret
        self.streams = streams
        self.tls = tls or {}
        self.test_password = secrets.token_hex(8)
        self.rhio_password = secrets.token_hex(8)
        self.pod: Object = {}

    def secrets(self) -> list[Object]:
        publish = [*PUBLISH, *(f"{stream}.>" for stream in self.streams)]
        subscribe = list(SUBSCRIBE)
        if self.mirrors:
            publish += MIRROR_PUBLISH
            subscribe += MIRROR_SUBSCRIBE
        permissions = {"publish": {"allow": publish}, "subscribe": {"allow": subscribe}}
        users = [
            {"user": "test", "password": self.test_password},
            {"user": "rhio", "password": self.rhio_password, "permissions": permissions},
        ]
        config = {"port": PORT, "jetstream": {"store_dir": "/data"}, "authorization": {"users": users}}
        if self.mirrors:
            config["leafnodes"] = {"port": LEAF_PORT}
        if self.tls:
            config["tls"] = {"cert_file": "/config/tls.crt", "key_file": "/config/tls.key", "timeout": TIMEOUT}
            config["allow_non_tls"] = True
        return [
            manifests.secret("nats-config", {"nats.conf": json.dumps(config, indent=1), **self.tls}),
            manifests.secret("nats-auth", {"username": "rhio", "password": self.rhio_password}, self.immutable_secret),
        ]

    def objects(self) -> list[Object]:
        volumes: dict[str, Object] = {"data": {"emptyDir": {}}, "config": {"secret": {"secretName": "nats-config"}}}
        image = self.namespace.cluster.settings.nats_image
        pod = manifests.server_pod("nats", image, PORT, ["--config", "/config/nats.conf"], volumes)
        ports = (PORT, LEAF_PORT) if self.mirrors else (PORT,)
        return [*self.secrets(), manifests.service("nats", *ports), pod]

    def set_up(self) -> None:
        """Waits for the pod of `objects` and creates the streams."""
        self.pod = wait_for(
            "NATS", lambda: next(filter(is_ready, self.namespace.pods("app.kubernetes.io/name=nats")), None)
        )

        async def create() -> None:
            async with self.connect() as client:
                for stream in self.streams:
                    await client.jetstream(timeout=TIMEOUT).add_stream(name=stream, subjects=[f"{stream}.>"])

        asyncio.run(create())

    @asynccontextmanager
    async def connect(self, user: str = "test", password: str = "") -> AsyncIterator[Client]:
        client = await nats.connect(
            f"nats://{self.namespace.address(self.pod, PORT)}",
            user=user,
            password=password or self.test_password,
            connect_timeout=TIMEOUT,
            allow_reconnect=False,
            error_cb=ignore,
        )
        try:
            yield client
        finally:
            await client.close()

    def publish(self, subject: str, payloads: Sequence[bytes], headers: dict[str, str] | None = None) -> None:
        async def publish() -> None:
            async with self.connect() as client:
                for payload in payloads:
                    await client.jetstream(timeout=TIMEOUT).publish(subject, payload, headers=headers)

        asyncio.run(publish())

    def request(self, subject: str, payload: str) -> str:
        """Raises `Failure` if there is no reply, or it is an error."""

        async def request() -> str:
            async with self.connect() as client:
                reply = await client.request(subject, payload.encode(), timeout=TIMEOUT)
            if code := (reply.headers or {}).get("Nats-Service-Error-Code"):
                raise Failure(f"{subject}: error {code} {reply.data.decode()}")
            return reply.data.decode()

        try:
            return asyncio.run(request())
        except nats.errors.Error as error:
            raise Failure(f"{subject}: {error}") from None

    def count(self, stream: str) -> int:
        async def count() -> int:
            async with self.connect() as client:
                return (await client.jetstream(timeout=TIMEOUT).stream_info(stream)).state.messages

        return asyncio.run(count())

    def read(self, stream: str) -> list[Stored]:
        async def read(count: int) -> list[Stored]:
            async with self.connect() as client:
                consumer = await client.jetstream(timeout=TIMEOUT).subscribe(
                    f"{stream}.>", stream=stream, ordered_consumer=True
                )
                messages = [await consumer.next_msg(TIMEOUT) for _ in range(count)]
                return [Stored(message.data, message.metadata.timestamp.timestamp()) for message in messages]

        return asyncio.run(read(self.count(stream)))

    def rotate_password(self) -> None:
        """Changes rhio's password in its Secret and on the server, which then closes rhio's connections."""
        self.rhio_password = secrets.token_hex(8)
        self.namespace.replace_secrets(*self.secrets())
        self.namespace.refresh_volumes()

        async def accepts_password() -> bool:
            try:
                async with self.connect("rhio", self.rhio_password):
                    return True
            except nats.errors.Error:
                return False

        def reload() -> bool:
            self.namespace.kubectl("exec", "nats", "--", "nats-server", "--signal", "reload=1")
            return asyncio.run(accepts_password())

        wait_for("NATS to accept the new password", reload)
