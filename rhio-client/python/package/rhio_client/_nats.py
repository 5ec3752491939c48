"""Publishing and subscribing over a connection of nats-py."""

import asyncio
import time
from dataclasses import dataclass
from os import PathLike
from typing import Dict, Mapping, Optional, Sequence, Tuple, Union

from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.errors import Error, MaxPayloadError, NoRespondersError
from nats.js.api import RetentionPolicy
from nats.js.errors import APIError, NoStreamResponseError, NotFoundError, ServiceUnavailableError

from ._native import HEADER, Key, Log, Signature, State, Verdict, Verifier

# Seconds that other programs with the same key may take, and between two questions whether it is our turn.
_TURN = 30.0
_ASK = 0.005
# Seconds after which it is looked again whether a stream captures a subject.
_LOOK_AGAIN = 60.0
# Subjects for which that is known.
_MAX_KNOWN = 10_000
# Seconds for which a stream is looked through, and its messages that are looked at first, from the end.
_LOOK = 20.0
_FIRST = 256
# Seconds after which a message that was under way when a connection broke has arrived, if it ever does.
_REST = 0.5
# Seconds that the server may take.
_ANSWER = 10
_MSG_ID = "Nats-Msg-Id"


class RepeatedError(Error):
    """The stream has a message with this `Nats-Msg-Id` already, so that this one was not stored."""


@dataclass(frozen=True)
class Receipt:
    """A message that was published."""

    #: Its number among those of its key under its subject; the first has 0.
    number: int
    #: The stream that has stored it; None where none captures the subject.
    stream: Optional[str]
    #: Its number there.
    sequence: Optional[int]


class Publisher:
    """Signs messages with one key and publishes them, those of each subject in their order.

    `state` is a folder that remembers how far the key has signed. Programs on one machine may share key and folder; every
    other machine needs a key of its own.
    """

    def __init__(self, nc: Client, key: Key, state: Union[str, PathLike]) -> None:
        self._nc = nc
        self._js = nc.jetstream(timeout=_ANSWER)
        self._key = key
        self._state = State(state)
        self._known: Dict[str, tuple] = {}

    async def publish(
        self, subject: str, payload: bytes = b"", headers: Optional[Mapping[str, str]] = None
    ) -> Receipt:
        """Signs and publishes a message.

        When this returns, the stream that captures the subject has stored it; where none does, the server has it. Raises
        what nats-py raises, and `RepeatedError` for a `Nats-Msg-Id` that the stream has met lately. After a timeout it is not
        known whether the message was stored; the next one finds out, and goes on behind what the stream has.
        """
        own = {name.strip(): value.strip() for name, value in (headers or {}).items()}
        log = await self._turn(subject)
        try:
            stream = await self._stream(subject, log)
            signature = self._key.sign(subject, payload, own, log.head)
            own[HEADER] = signature.value
            # As a server counts it: with a line for each header, a first one and an empty one.
            size = len(payload) + 14 + sum(len(name.encode()) + len(value.encode()) + 4 for name, value in own.items())
            if size + len(_MSG_ID) + 36 > self._nc.max_payload:
                raise MaxPayloadError
            # Before it leaves: whoever comes next must know that this number may have been seen.
            log.begin((signature.number, signature.hash))
            if stream is None:
                try:
                    await self._nc.publish(subject, payload, headers=own)
                except Error:
                    # It has not left.
                    log.end(False)
                    raise
                await self._nc.flush(_ANSWER)
                log.end(True)
                return Receipt(signature.number, None, None)
            return await self._store(subject, payload, own, signature, log)
        finally:
            log.close()

    async def _store(self, subject: str, payload: bytes, headers: Dict[str, str], signature: Signature, log: Log):
        is_named = _MSG_ID in headers
        headers.setdefault(_MSG_ID, signature.hash[:32])
        try:
            ack = await self._js.publish(subject, payload, headers=headers)
        except (APIError, NoStreamResponseError) as error:
            # The stream has refused it, or nobody has heard it, so its number is free.
            if isinstance(error, NoStreamResponseError):
                self._known.pop(subject, None)
            log.end(False)
            raise
        except Error:
            self._known.pop(subject, None)
            raise
        if ack.duplicate and is_named:
            log.end(False)
            raise RepeatedError(f"duplicate message: stream {ack.stream!r} has this {_MSG_ID} at sequence {ack.seq}")
        log.end(True)
        return Receipt(signature.number, ack.stream, ack.seq)

    async def _turn(self, subject: str) -> Log:
        deadline = time.monotonic() + _TURN
        while True:
            log = self._state.log(subject)
            if log is not None:
                return log
            if time.monotonic() > deadline:
                raise TimeoutError(f"timed out after {_TURN}s: another process holds this key's lock for {subject!r}")
            await asyncio.sleep(_ASK)

    async def _stream(self, subject: str, log: Log) -> Optional[str]:
        """The stream that captures the subject. The log goes on behind what it holds."""
        stream, looked = self._known.get(subject, (None, None))
        if looked is not None and log.is_settled and time.monotonic() - looked < _LOOK_AGAIN:
            return stream
        try:
            stream = await self._js.find_stream_name_by_subject(subject)
        except (NotFoundError, NoRespondersError, ServiceUnavailableError):
            # There is none, or no JetStream.
            stream = None
        if not log.is_settled:
            if stream is not None and await self._keeps(stream):
                await asyncio.sleep(_REST)
            else:
                # What was under way may have been heard, or consumed.
                log.end(True)
        if stream is not None:
            log.go_on(self._key, await self._last(stream, subject, log), looked is None)
        if len(self._known) >= _MAX_KNOWN:
            self._known.clear()
        self._known[subject] = (stream, time.monotonic())
        return stream


    async def _keeps(self, stream: str) -> bool:
        """Whether the stream keeps messages that were consumed."""
        try:
            return (await self._js.stream_info(stream)).config.retention == RetentionPolicy.LIMITS
        except Error:
            return False

    async def _last(self, stream: str, subject: str, log: Log) -> str:
        """The signature of the log's last message that the stream holds; "" when there is none."""
        try:
            last = await self._js.get_last_msg(stream, subject)
        except NotFoundError:
            return ""
        signature = (last.headers or {}).get(HEADER, "")
        is_known = self._key.is_new or (log.head is not None and log.is_settled)
        if is_known or log.has(self._key, signature):
            return signature
        # Others may publish there, too. When looking back takes too long, the log begins anew.
        deadline, until, reach, found = time.monotonic() + _LOOK, last.seq, _FIRST, ""
        while not found and until > 0:
            begin = at = max(until - reach, 1)
            while at <= until and time.monotonic() < deadline:
                try:
                    message = await self._js.get_msg(stream, seq=at, subject=subject, next=True)
                except NotFoundError:
                    break
                signature = (message.headers or {}).get(HEADER, "")
                if message.seq <= until and log.has(self._key, signature):
                    found = signature
                at = message.seq + 1
            if time.monotonic() >= deadline:
                break
            until, reach = begin - 1, reach * 16
        return found


@dataclass(frozen=True)
class Received:
    """A message that came, and what is known of its origin."""

    #: As nats-py has it.
    msg: Msg
    #: Whether it is verified, unsigned or invalid, and by whom.
    verdict: Verdict

    @property
    def subject(self) -> str:
        """Its subject."""
        return self.msg.subject

    @property
    def data(self) -> bytes:
        """Its payload."""
        return self.msg.data


class Subscription:
    """Messages under a subject, each with its verdict: an async iterator."""

    def __init__(self, inner, verifier: Optional[Verifier] = None) -> None:
        self._inner = inner
        self._messages = inner.messages
        self._verifier = verifier or Verifier()

    def __aiter__(self) -> "Subscription":
        return self

    async def __anext__(self) -> Received:
        msg = await self._messages.__anext__()
        return Received(msg, self._verifier.verify(msg.subject, msg.data, msg.headers))

    async def unsubscribe(self) -> None:
        """Ends it."""
        await self._inner.unsubscribe()


async def subscribe(
    nc: Client, subject: str, *, mappings: Optional[Sequence[Tuple[str, str]]] = None, **options
) -> Subscription:
    """Listens to a subject, wildcards allowed. `options` are those of nats-py's `subscribe`.

    `mappings` are the `(subject, local_subject)` pairs of the rhio subscriptions that store messages under other subjects,
    such as `[("s.>", "hamburg.s.>")]`. An invalid pair raises `ValueError`.
    """
    verifier = Verifier(mappings=mappings)
    subscription = await nc.subscribe(subject, **options)
    await nc.flush(_ANSWER)
    return Subscription(subscription, verifier)
