"""Publishing and subscribing on a real nats-server."""

import asyncio
import os
import shutil
import socket
import subprocess
import time
from pathlib import Path

import nats
import pytest

import rhio_client


def find_server():
    named = os.environ.get("RHIO_TEST_NATS_SERVER") or shutil.which("nats-server")
    return named or str(Path(__file__).parents[3] / ".servers/bin/nats-server")


@pytest.fixture()
def server(tmp_path):
    """The address of a server with JetStream."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    command = [find_server(), "-a", "127.0.0.1", "-p", str(port), "-js", "-sd", str(tmp_path / "store")]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        deadline = time.monotonic() + 30
        while True:
            try:
                with socket.create_connection(("127.0.0.1", port), 1) as greeting:
                    if greeting.recv(4) == b"INFO":
                        break
            except OSError:
                pass
            assert process.poll() is None and time.monotonic() < deadline, "nats-server does not start"
            time.sleep(0.02)
        yield f"127.0.0.1:{port}"
    finally:
        process.kill()
        process.wait()


def test_what_is_published_arrives_verified(server, tmp_path):
    async def run():
        nc = await nats.connect(server)
        await nc.jetstream().add_stream(name="S", subjects=["s.>"])
        key = rhio_client.Key(tmp_path / "key.txt")
        messages = await rhio_client.subscribe(nc, "*.a")
        # Twice: a publisher that is started again goes on with its log.
        for number in range(2):
            publisher = rhio_client.Publisher(nc, key, tmp_path / "state")
            receipt = await publisher.publish("s.a", b"\x00\xff", {"Unit": " kWh "})
            assert receipt == rhio_client.Receipt(number, "S", number + 1)
            assert (await publisher.publish("live.a", b"x")).number == number
            stored, live = await anext_of(messages), await anext_of(messages)
            assert (stored.data, stored.msg.headers["Unit"], live.data) == (b"\x00\xff", "kWh", b"x")
            for message in stored, live:
                assert message.verdict.signer == key.public_key
                assert message.verdict.place == ["first", "next"][number]
        await nc.publish("s.a", b"6", headers=stored.msg.headers)
        assert (await anext_of(messages)).verdict.reason == "payload does not match the signature"
        await nc.publish("s.a", b"plain")
        assert (await anext_of(messages)).verdict.state == "unsigned"
        await nc.close()

    asyncio.run(run())


def test_two_programs_with_one_key_are_noticed(server, tmp_path):
    async def run():
        nc = await nats.connect(server)
        await nc.jetstream().add_stream(name="S", subjects=["s.>"])
        key = rhio_client.Key(tmp_path / "key.txt")
        one, other = (rhio_client.Publisher(nc, key, tmp_path / name) for name in ("one", "other"))
        assert [(await publisher.publish("s.a", b"x")).number for publisher in (one, other, one)] == [0, 1, 1]
        with pytest.raises(rhio_client.ForkedError):
            await rhio_client.Publisher(nc, key, tmp_path / "other").publish("s.a", b"x")
        await nc.close()

    asyncio.run(run())


def test_a_log_goes_on_whatever_happens_to_it(server, tmp_path):
    async def run():
        nc = await nats.connect(server)
        await nc.jetstream().add_stream(name="S", subjects=["s.>"], max_msg_size=100_000)
        rhio_client.Key(tmp_path / "key.txt")
        key = rhio_client.Key(tmp_path / "key.txt")

        def publisher(state):
            return rhio_client.Publisher(nc, key, tmp_path / state)

        one = publisher("one")
        assert (await one.publish("s.a", b"0")).number == 0
        # What is refused takes no number, whoever refuses it.
        for payload, headers in [
            (b"x" * 2_000_000, {}),
            (b"x" * 200_000, {}),
            (b"x", {"X Y:": "1"}),
            (b"x", {"X": "a\r\nInjected: 1"}),
            (b"x", {"Rhio-Blob": "nonsense"}),
        ]:
            with pytest.raises((nats.errors.Error, ValueError)):
                await one.publish("s.a", payload, headers)
        assert (await one.publish("s.a", b"1")).number == 1
        # Somebody else's message is the last one when the memory is lost.
        await nc.publish("s.a", b"plain")
        assert (await publisher("two").publish("s.a", b"2")).number == 2
        # A process that was killed when a message was about to leave.
        with_state = rhio_client.State(tmp_path / "two")
        log = with_state.log("s.a")
        signature = key.sign("s.a", b"lost", None, log.head)
        log.begin((signature.number, signature.hash))
        log.close()
        assert (await publisher("two").publish("s.a", b"3")).number == 3
        # A signature for another subject says nothing here.
        last = await nc.jetstream().get_last_msg("S", "s.a")
        await nc.publish("s.b", b"3", headers={rhio_client.HEADER: last.headers[rhio_client.HEADER]})
        assert (await publisher("two").publish("s.b", b"0")).number == 0
        await nc.close()

    asyncio.run(run())


def test_mapped_messages_verify_with_their_mapping(server, tmp_path):
    mappings = [("s.>", "hamburg.s.>"), ("s.>", "munich.s.>")]

    def headers(key):
        signature = rhio_client.Key(tmp_path / key).sign("s.a", b"x")
        return {rhio_client.HEADER: signature.value, "X-Rhio-PublicKey": "00"}

    async def run():
        nc = await nats.connect(server)
        with pytest.raises(ValueError, match="literal tokens"):
            await rhio_client.subscribe(nc, ">", mappings=[("s.>", "t.*")])
        messages = await rhio_client.subscribe(nc, ">", mappings=mappings)
        for subject, sent, expected in [
            ("hamburg.s.a", hamburg, ("verified", "s.a", "first")),
            ("munich.s.a", headers("munich"), ("verified", "s.a", "first")),
            ("s.a", headers("local"), ("verified", "s.a", "first")),
            ("munich.s.a", hamburg, ("verified", "s.a", "repeated")),
            ("hamburg.s.b", hamburg, ("invalid", None, None)),
            ("bremen.s.a", hamburg, ("invalid", None, None)),
        ]:
            await nc.publish(subject, b"x", headers=sent)
            verdict = (await anext_of(messages)).verdict
            assert (verdict.state, verdict.signed_subject, verdict.place) == expected, subject
        await nc.close()

    hamburg = headers("hamburg")
    asyncio.run(run())
    assert rhio_client.verify("hamburg.s.a", b"x", hamburg, mappings=mappings).state == "verified"
    assert rhio_client.verify("hamburg.s.a", b"y", hamburg, mappings=mappings).state == "invalid"
    assert 'mappings=[("s.>", "hamburg.s.>")]' in rhio_client.verify("hamburg.s.a", b"x", hamburg).reason


async def anext_of(messages):
    return await asyncio.wait_for(messages.__anext__(), 30)
