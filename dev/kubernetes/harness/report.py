"""What a failover looked like to the subscriber's applications, and what the replicas logged meanwhile."""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

from .nats_server import Stored
from .sites import STREAM, Pair


@dataclass(frozen=True)
class Report:
    # The longest time between two messages at the subscriber, and at the author, in seconds.
    gap: float
    source_gap: float
    timeline: str


def timestamp(seconds: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds)) + f".{int(seconds % 1 * 1000):03}"


def longest_gap(messages: Sequence[Stored], since: float) -> tuple[float, float]:
    """Its start and end. The load pauses between failovers, so only gaps that end after `since` count."""
    gaps = [(first.time, second.time) for first, second in pairwise(messages) if second.time >= since]
    return max(gaps, key=lambda gap: gap[1] - gap[0])


def report(pair: Pair, began: float) -> Report:
    start, end = longest_gap(pair.subscriber.nats.read(STREAM), began)
    source_start, source_end = longest_gap(pair.author.nats.read(STREAM), began)
    marks = [(began, "the fault begins"), (start, "arrivals stop"), (end, f"arrivals resume after {end - start:.2f} s")]
    lines = [f"{timestamp(when)} ===== {what}" for when, what in marks]
    for site in pair.sites:
        for source, log in site.namespace.logs(site.release.selector).items():
            entries = (line.partition(" ") for line in log)
            lines += [
                f"{when[:23]} {site.name} {source} {text}" for when, _, text in entries if when >= timestamp(began - 2)
            ]
    return Report(end - start, source_end - source_start, "\n".join(sorted(lines)) + "\n")
