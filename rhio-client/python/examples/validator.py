"""A validator for rhio: JSON must parse, and CSV rows must have as many fields as the header. It needs only nats-py.

A vote covers every object with the same content, so the verdict must not depend on the key or the content type.

RHIO_API__TOKEN=... python validator.py nats://localhost:4222 datasets.validate http://localhost:3000
"""

import asyncio
import csv
import io
import json
import os
import sys
import urllib.request
from typing import Any

import nats
from nats.aio.msg import Msg

MAX_SIZE = 64 * 1024 * 1024
READ_TIMEOUT = 20


def check_csv(text: str) -> None:
    rows = csv.reader(io.StringIO(text, newline=""), strict=True)
    header = next(rows, None)
    if not header:
        raise ValueError("there is no header")
    for row in rows:
        if row and len(row) != len(header):
            raise ValueError(f"line {rows.line_num} has {len(row)} fields, the header has {len(header)}")


def check(content: bytes) -> None:
    # Commit markers such as _SUCCESS are empty.
    if not content:
        return
    text = content.decode("utf-8-sig")
    if text.lstrip().startswith(("{", "[")):
        json.loads(text)
    else:
        check_csv(text)


def find_problem(request: dict[str, Any], url: str, token: str) -> str | None:
    """Returns why the object is invalid, or None. Raises if it cannot be read."""
    if request["size"] > MAX_SIZE:
        return f"larger than {MAX_SIZE} bytes"
    download = urllib.request.Request(url + request["path"], headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(download, timeout=READ_TIMEOUT) as response:
        content = response.read()
    try:
        check(content)
    except (ValueError, RecursionError, csv.Error) as error:
        return str(error)
    return None


async def main(server: str, subject: str, url: str) -> None:
    token = os.environ["RHIO_API__TOKEN"]
    client = await nats.connect(server, max_reconnect_attempts=-1)

    async def validate(message: Msg) -> None:
        try:
            problem = await asyncio.to_thread(find_problem, json.loads(message.data), url.rstrip("/"), token)
        except Exception as error:
            # A failed download says nothing about the content. An error is no vote, and rhio asks again.
            headers = {"Nats-Service-Error": " ".join(str(error).split()), "Nats-Service-Error-Code": "500"}
            await client.publish(message.reply, headers=headers)
            return
        reply = {"verdict": "valid"} if problem is None else {"verdict": "invalid", "reason": problem}
        await message.respond(json.dumps(reply).encode())

    # A subscription handles one message at a time. Those of a queue group share the requests, across processes too.
    for _ in range(8):
        await client.subscribe(subject, queue="validators", cb=validate)
    await client.flush()
    print(f"validating requests on {subject}", flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    asyncio.run(main(*sys.argv[1:]))
