"""Measures the longest gap in message arrivals while each fault hits the author's or the subscriber's leader."""

import argparse
import statistics
import sys
from pathlib import Path

from kubelab.commands import TARGET, Failure

from .cluster import Cluster
from .faults import FAULTS, fail_over
from .load import Load
from .report import report
from .sites import SIDES, linked_pair

ROW = "| {:22} | {:10} | {:10} | {:>6} | {:>7} | {:>6} | {:>11} | {:>10} |"


def measure(cluster: Cluster, name: str, side: str, dialer: str, runs: int, logs: Path) -> str:
    """Returns a row of the table, and writes each run's timeline to `logs`."""
    fault = FAULTS[name]
    pair = linked_pair(cluster, fault.replicas, dialer)
    load, gaps, source_gaps = Load(pair), [], []
    for run in range(1, runs + 1):
        result = report(pair, fail_over(load, side, fault))
        gaps.append(result.gap)
        source_gaps.append(result.source_gap)
        (logs / f"{name}-{side}-{dialer}-dials-{run}.log").write_text(result.timeline)
    seconds = [f"{value:.2f}" for value in (statistics.median(gaps), max(gaps))]
    misses = f"{sum(gap > fault.budget for gap in gaps)} of {runs}"
    return ROW.format(name, side, dialer, *seconds, fault.budget, misses, f"{max(source_gaps):.2f}")


def main() -> int:
    parser = argparse.ArgumentParser(prog="dev/kubernetes/run bench", description=__doc__)
    parser.add_argument("--runs", type=int, default=5, help="for each row (default: 5)")
    parser.add_argument("--fault", nargs="+", choices=list(FAULTS), default=list(FAULTS))
    parser.add_argument("--side", nargs="+", choices=SIDES, default=SIDES, help="whose leader fails (default: each)")
    parser.add_argument("--dialer", nargs="+", choices=SIDES, default=["subscriber"], help="default: subscriber")
    parser.add_argument("--logs", type=Path, default=TARGET / "bench-failover", help="for each run's timeline")
    options = parser.parse_args()
    if options.runs < 1:
        parser.error("--runs must be at least 1")
    options.logs.mkdir(parents=True, exist_ok=True)

    print(f"Longest gap in arrivals, in seconds. 'source gap' is the load's own. Timelines are in {options.logs}.\n")
    print(ROW.format("fault", "leader of", "dialer", "median", "maximum", "budget", "over budget", "source gap"))
    print(ROW.format(*["---"] * 8), flush=True)
    status = 0
    for name, side, dialer in ((f, s, d) for f in options.fault for s in options.side for d in options.dialer):
        with Cluster() as cluster:
            if FAULTS[name].needs_node and not cluster.settings.node:
                print(ROW.format(name, side, dialer, *["-"] * 5), "skipped: needs the lab's node", flush=True)
                continue
            try:
                print(measure(cluster, name, side, dialer, options.runs, options.logs), flush=True)
            except Failure as error:
                details = options.logs / f"{name}-{side}-{dialer}-dials-failed.log"
                details.write_text(f"{error}\n{cluster.diagnostics()}\n")
                print(ROW.format(name, side, dialer, *["-"] * 5), f"FAILED: {error}; see {details}", flush=True)
                status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
