"""The operator's memory and writes. The times are printed, and not asserted."""

import json
import statistics
import time

import pytest
from harness.cluster import concurrently, name_of, restarts
from harness.declared import SERVICE, has_status, link, patch, processes, resource, start_sites, wait_for_status
from harness.operator_release import Operator
from harness.sites import STREAM
from kubelab.commands import Failure, wait_for

pytestmark = pytest.mark.node

IDLE_SECONDS = 70
SAMPLES = 10


def declarations(pair, subjects):
    """A publication and a subscription for each subject and bucket, by side."""
    resources = {side: [item] for side, item in link(pair).items()}
    for number in range(subjects):
        name, subject = f"subject-{number}", f"{STREAM}.{number}"
        resources["author"].append(resource("rms", name, streamName=STREAM, subjects=[subject]))
        entries = [{"subject": subject, "stream": STREAM}]
        resources["subscriber"].append(resource("rmss", name, node="author", subscriptions=entries))
    for name in pair.author.s3.buckets:
        resources["author"].append(resource("ros", name, buckets=[name]))
        entries = [{"remoteBucket": name, "localBucket": name}]
        resources["subscriber"].append(resource("ross", name, node="author", buckets=entries))
    return resources


def time_edit(site, paused):
    began = time.monotonic()
    patch(site.namespace, "rmss", "subject-0", paused=paused)
    wait_for_status(site.namespace, "rmss", "subject-0", state="Paused" if paused else "Active")
    return time.monotonic() - began


def time_rotation(site):
    """From the new Secret until the daemon has loaded the revision that comes with it."""

    def revision():
        readiness = site.namespace.read(f"pods/{SERVICE}-server-default-0:8080/proxy/readyz")
        return json.loads(readiness)["config_revision"]

    old = wait_for("the daemon's revision", revision)
    site.s3.issue_keys()
    began = time.monotonic()
    wait_for("a new revision", lambda: revision() != old, interval=0.1)
    return time.monotonic() - began


@pytest.mark.parametrize(("total", "subjects", "buckets"), [(6, 1, 1), (500, 240, 9)], ids=["6", "500"])
def test_the_operator_needs_little_memory_and_writes_nothing_while_idle(cluster, total, subjects, buckets):
    operator = Operator(cluster.namespace("operator"))
    pair = start_sites(cluster, [f"bucket-{number}" for number in range(buckets)])
    resources = declarations(pair, subjects)

    def all_are_ready():
        items = [item for site in pair.sites for item in site.namespace.get("rhio-all")["items"]]
        if pending := [item for item in items if not has_status(item, Ready=True)]:
            raise Failure(f"{len(pending)} are not, such as {name_of(pending[0])}: {pending[0].get('status')}")
        return len(items) == total

    def all_have_caught_up():
        items = pair.subscriber.namespace.get("rhio-all")["items"]
        return sum(has_status(item, lag=0) for item in items if "Subscription" in item["kind"]) == subjects + buckets

    def writes_within(seconds):
        count = len(operator.writes())
        time.sleep(seconds)
        return operator.writes()[count:]

    began = time.monotonic()
    concurrently(lambda site: site.namespace.apply(*resources[site.name]), pair.sites)
    wait_for(f"{total} ready resources", all_are_ready, 600, 2)
    print(f"The {total} resources were ready after {time.monotonic() - began:.0f} s")
    before = processes(*pair.sites)

    # A status in which only the lag has changed waits 10 s after the previous write, and then for the next poll.
    wait_for("a lag of 0 in every subscription", all_have_caught_up, 120, 2)
    wait_for("the last statuses", lambda: not writes_within(10))
    assert not writes_within(IDLE_SECONDS)
    assert all_are_ready()

    edits = [time_edit(pair.subscriber, paused=number % 2 == 0) for number in range(SAMPLES)]
    rotations = [time_rotation(pair.subscriber) for _ in range(SAMPLES)]
    for what, times in (("edits", edits), ("rotations", rotations)):
        print(f"The {SAMPLES} {what}: median {statistics.median(times):.1f} s, longest {max(times):.1f} s")
    peak = operator.peak_memory()
    print(f"The operator's peak resident set is {peak:.1f} MiB")
    assert peak < 64
    assert restarts(operator.pod()) == 0
    assert processes(*pair.sites) == before
