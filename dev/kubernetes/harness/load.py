"""Steady load on a pair, and the checks that all of it arrived."""

import asyncio
import itertools
import secrets
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager

from kubelab.commands import Failure, wait_for

from .nats_server import TIMEOUT, NatsServer
from .sites import BUCKET, STREAM, Pair

MESSAGE_INTERVAL = 0.02
OBJECT_INTERVAL = 1.0
OBJECT_SIZE = 64 << 10
# Few keys, so that most writes replace an object.
OBJECT_KEYS = 5


class Load:
    """Writes numbered messages and random objects at the author."""

    def __init__(self, pair: Pair) -> None:
        self.pair = pair
        self.published = 0
        self.objects: dict[str, bytes] = {}
        self.stopped = threading.Event()
        self.writers: list[Future[None]] = []

    async def write_messages(self) -> None:
        async with self.pair.author.nats.connect() as client:
            jetstream = client.jetstream(timeout=TIMEOUT)
            while not self.stopped.is_set():
                number = self.published + 1
                await jetstream.publish(f"{STREAM}.{number % 10}", str(number).encode())
                self.published = number
                await asyncio.sleep(MESSAGE_INTERVAL)

    def write_objects(self) -> None:
        for number in itertools.count():
            key, content = f"object-{number % OBJECT_KEYS}", secrets.token_bytes(OBJECT_SIZE)
            self.pair.author.s3.put(BUCKET, key, content)
            self.objects[key] = content
            if self.stopped.wait(OBJECT_INTERVAL):
                return

    @contextmanager
    def running(self) -> Iterator[None]:
        """Enters once messages flow. On exit, stops and checks that everything has arrived."""
        self.stopped.clear()
        with ThreadPoolExecutor() as pool:
            self.writers = [pool.submit(lambda: asyncio.run(self.write_messages())), pool.submit(self.write_objects)]
            try:
                self.wait_for_flow()
                yield
                self.wait_for_flow()
            finally:
                self.stopped.set()
        for writer in self.writers:
            writer.result()
        self.check_messages()
        self.check_objects()

    def wait_for_flow(self) -> None:
        """Returns once messages that were published after the call have arrived."""
        target = self.published + 10

        def has_arrived() -> bool:
            return any(writer.done() for writer in self.writers) or self.pair.subscriber.nats.count(STREAM) >= target

        wait_for(f"message {target} at the subscriber", has_arrived)
        for writer in self.writers:
            if writer.done():
                writer.result()

    def check_messages(self) -> None:
        destination = self.pair.subscriber.nats
        wait_for(f"all {self.published} messages", lambda: destination.count(STREAM) >= self.published)
        numbers = [int(message.payload) for message in destination.read(STREAM)]
        for position, (found, expected) in enumerate(itertools.zip_longest(numbers, range(1, self.published + 1))):
            if found != expected:
                around = numbers[max(position - 3, 0) : position + 4]
                raise Failure(f"expected message {expected} of {self.published}, found {found}, in {around}")

    def check_objects(self) -> None:
        def are_equal() -> bool:
            for key, content in self.objects.items():
                if self.pair.subscriber.s3.get(BUCKET, key) != content:
                    raise Failure(f"{key} differs")
            return True

        wait_for("equal objects", are_equal)


@contextmanager
def at_most_one_active(server: NatsServer) -> Iterator[None]:
    """Fails if two processes respond to the same discovery request. Only an active node offers the NATS service."""
    stopped = threading.Event()
    responders: dict[str, list[bytes]] = {}

    async def sample() -> None:
        async with server.connect() as client:
            inbox = client.new_inbox()
            responses = await client.subscribe(f"{inbox}.*")
            while not stopped.is_set():
                await client.publish("$SRV.PING.rhio", reply=f"{inbox}.{time.time_ns()}")
                await asyncio.sleep(0.05)
                while responses.pending_msgs:
                    response = await responses.next_msg()
                    # An empty one is the server's "no responders".
                    if response.data:
                        responders.setdefault(response.subject, []).append(response.data)

    with ThreadPoolExecutor() as pool:
        sampler = pool.submit(lambda: asyncio.run(sample()))
        try:
            yield
        finally:
            stopped.set()
    sampler.result()
    if not responders:
        raise Failure(f"no node in {server.namespace.name} responded to discovery")
    for subject, responses in responders.items():
        if len(responses) > 1:
            when = time.strftime("%H:%M:%S", time.gmtime(int(subject.rpartition(".")[2]) / 1e9))
            raise Failure(f"two nodes in {server.namespace.name} were active at {when} UTC: {responses}")
