"""Faults of one site's leader. Each is a context manager: the fault holds inside it, and is repaired on exit."""

import json
import re
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass

from kubelab.commands import Failure, run, wait_for

from .cluster import Object, name_of
from .load import Load, at_most_one_active
from .sites import Pair, Site

QUIC_PORT = 9102
# The failover budgets, in seconds.
AFTER_FAILURE = 15
AFTER_SHUTDOWN = 2


def send_signal(pod: Object, signal: str) -> None:
    container = pod["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
    run("ctr", "tasks", "kill", "--signal", signal, container)


@contextmanager
def dropping(match: str) -> Iterator[None]:
    rule = ["FORWARD", *match.split(), "--jump", "DROP"]
    run("iptables", "--wait", "--insert", *rule)
    try:
        yield
    finally:
        run("iptables", "--wait", "--delete", *rule)


def evict(site: Site, pod: Object) -> None:
    """The request that `kubectl drain` makes, repeated while the disruption budget refuses it."""
    url = f"/api/v1/namespaces/{site.namespace.name}/pods/{name_of(pod)}/eviction"
    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name_of(pod)}})
    wait_for("the eviction", lambda: site.namespace.kubectl("create", "--raw", url, "-f", "-", stdin=eviction))


@contextmanager
def kill(pair: Pair, site: Site, leader: Object) -> Iterator[None]:
    send_signal(leader, "SIGKILL")
    yield
    site.release.leader()
    # kubelet would delay the restart after another kill.
    site.namespace.kubectl("delete", "pod", name_of(leader))


@contextmanager
def freeze(pair: Pair, site: Site, leader: Object) -> Iterator[None]:
    send_signal(leader, "SIGSTOP")
    yield
    send_signal(leader, "SIGCONT")


@contextmanager
def cut(pair: Pair, site: Site, leader: Object) -> Iterator[None]:
    """The leader keeps running, but reaches neither its servers nor its peers. kubelet's probes still reach it."""
    address = leader["status"]["podIP"]
    with dropping(f"-s {address}"), dropping(f"-d {address}"):
        yield


@contextmanager
def lost_node(pair: Pair, site: Site, leader: Object) -> Iterator[None]:
    """The leader vanishes without closing a connection, and the Service keeps routing to it."""
    # This node's kubelet would report the pod as not ready, which a lost node's cannot.
    labels = {"kubernetes.io/service-name": site.release.name, "endpointslice.kubernetes.io/managed-by": "rhio-test"}
    site.namespace.apply(
        {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {"name": "lost-node", "labels": labels},
            "addressType": "IPv4",
            "ports": [{"name": "quic", "port": QUIC_PORT, "protocol": "UDP"}],
            "endpoints": [{"addresses": [leader["status"]["podIP"]], "conditions": {"ready": True}}],
        }
    )
    with cut(pair, site, leader):
        send_signal(leader, "SIGSTOP")
        yield
        send_signal(leader, "SIGKILL")
        site.namespace.kubectl("delete", "pod", name_of(leader))
        site.namespace.kubectl("delete", "endpointslice", "lost-node")


@contextmanager
def stale_conntrack(pair: Pair, site: Site, leader: Object) -> Iterator[None]:
    """The leader moves, and the UDP flows to the inviter's Service that exist by then never reach a pod again.

    kube-proxy deletes stale entries in this lab, so a rule for each flow stands in for an entry that it missed.
    """
    service = pair.inviter.namespace.get("service", pair.inviter.release.name)["spec"]["clusterIP"]
    entries = run("conntrack", "--dump", "--proto", "udp", "--orig-dst", service)
    flows = re.findall(rf"src=(\S+) dst={re.escape(service)} sport=(\d+)", entries)
    if not flows:
        raise Failure(f"no UDP flow passes through the Service at {service}")
    with ExitStack() as rules:
        for address, port in flows:
            flow = f"-p udp -m conntrack --ctorigsrc {address} --ctorigsrcport {port} --ctorigdst {service}"
            rules.enter_context(dropping(flow))
        # A joiner that moved would have new flows anyway.
        if site is pair.inviter:
            evict(site, leader)
            site.release.leader()
        yield


@contextmanager
def rolling_upgrade(pair: Pair, site: Site, leader: Object) -> Iterator[None]:
    with at_most_one_active(site.nats):
        site.release.deploy({"podAnnotations": {"rhio-test-revision": f"r{secrets.token_hex(4)}"}})
        if name_of(site.release.leader()) == name_of(leader):
            raise Failure("the upgrade did not replace the leader")
        yield


@contextmanager
def drain(pair: Pair, site: Site, leader: Object) -> Iterator[None]:
    with at_most_one_active(site.nats):
        evict(site, leader)
        site.release.leader()
        yield


@dataclass(frozen=True)
class Fault:
    inject: Callable[[Pair, Site, Object], AbstractContextManager[None]]
    budget: int
    needs_node: bool
    replicas: int = 2


FAULTS = {
    "kill": Fault(kill, AFTER_FAILURE, needs_node=True),
    "freeze": Fault(freeze, AFTER_FAILURE, needs_node=True),
    "cut": Fault(cut, AFTER_FAILURE, needs_node=True),
    "lost-node": Fault(lost_node, AFTER_FAILURE, needs_node=True),
    "stale-conntrack": Fault(stale_conntrack, AFTER_FAILURE, needs_node=True),
    "rolling-upgrade": Fault(rolling_upgrade, AFTER_SHUTDOWN, needs_node=False),
    "drain": Fault(drain, AFTER_SHUTDOWN, needs_node=False),
    "single-replica-upgrade": Fault(rolling_upgrade, AFTER_SHUTDOWN, needs_node=False, replicas=1),
}


def fail_over(load: Load, side: str, fault: Fault) -> float:
    """Injects and repairs a fault under load, checks that all data arrived, and returns when the fault began."""
    site = load.pair.site(side)
    with load.running():
        leader = site.release.leader()
        began = time.time()
        with fault.inject(load.pair, site, leader):
            load.wait_for_flow()
        site.release.leader()
    return began
