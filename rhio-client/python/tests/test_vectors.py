"""The format is that of the Rust library: what the one signs the other verifies, on shared vectors."""

import json
from pathlib import Path

import pytest

import rhio_client

VECTORS = Path(__file__).parents[3] / "rhio-core/tests/vectors/signed-messages.json"


def vectors():
    """Those whose subject is a text, as nats-py has them."""
    return [vector for vector in json.loads(VECTORS.read_text()) if vector["subject"].isascii()]


def content(vector):
    return vector["subject"], bytes.fromhex(vector["payload"]), dict(vector["headers"])


@pytest.mark.parametrize("vector", vectors(), ids=lambda vector: vector["what"])
def test_python_signs_what_rust_signs(vector, tmp_path):
    (tmp_path / "key.txt").write_text(vector["private_key"])
    key = rhio_client.Key(tmp_path / "key.txt")
    previous = vector["previous"] and (vector["previous"]["seq"], vector["previous"]["hash"])
    signature = key.sign(*content(vector), previous, vector["time"])
    assert (signature.value, signature.hash) == (vector["value"], vector["hash"])


@pytest.mark.parametrize("vector", vectors(), ids=lambda vector: vector["what"])
def test_python_verifies_what_rust_signs(vector):
    subject, payload, headers = content(vector)
    headers[rhio_client.HEADER] = vector["value"]
    verdict = rhio_client.verify(subject, payload, headers)
    assert (verdict.state, verdict.signed_at) == ("verified", vector["time"])
    for changed in [(subject + ".x", payload, headers), (subject, payload + b"x", headers), (subject, payload, {**headers, "x": ""})]:
        verdict = rhio_client.verify(*changed)
        assert verdict.state == "invalid" and verdict.reason and verdict.claimed and not verdict.signer


def test_an_unsigned_message_is_no_error():
    assert rhio_client.verify("a", b"x").state == "unsigned"


def test_what_cannot_be_signed_is_refused(tmp_path):
    key = rhio_client.Key(tmp_path / "key.txt")
    with pytest.raises(ValueError, match="whitespace"):
        key.sign("a b", b"")
    with pytest.raises(OSError, match="no private key"):
        (tmp_path / "odd.txt").write_text("odd")
        rhio_client.Key(tmp_path / "odd.txt")
