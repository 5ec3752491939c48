"""Runs programs and waits for conditions, always with a timeout."""

import os
import shlex
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")


class Failure(Exception):
    """An error whose message is all that the reader needs."""


def run(*command: object, stdin: str = "", env: Mapping[str, str] | None = None, timeout: float = 300) -> str:
    """Returns the standard output. Raises `Failure` with all output if the command fails."""
    arguments = [str(part) for part in command]
    try:
        done = subprocess.run(
            arguments, input=stdin, env=env, capture_output=True, text=True, errors="replace", timeout=timeout
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(f"{shlex.join(arguments)}: {error}") from None
    if done.returncode != 0:
        raise Failure(f"{shlex.join(arguments)}: exit status {done.returncode}\n{done.stdout}{done.stderr}".rstrip())
    return done.stdout


def wait_for[T](what: str, condition: Callable[[], T | None], timeout: float = 180, interval: float = 0.5) -> T:
    """Returns the condition's first true value. `Failure` and `OSError` count as false."""
    deadline = time.monotonic() + timeout
    while True:
        reason = ""
        try:
            if value := condition():
                return value
        except (Failure, OSError) as error:
            reason = f": {error}"
        if time.monotonic() > deadline:
            raise Failure(f"timed out after {timeout:.0f} s waiting for {what}{reason}")
        time.sleep(interval)
