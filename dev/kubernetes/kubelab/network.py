"""The pod network: one bridge without a default route, on which each Kubernetes namespace resembles a cluster.

Each namespace has its own /24. UDP between namespaces passes only through a Service, which masquerades the source as a
NodePort or a load balancer does. Otherwise two rhio nodes would find direct paths that two clusters lack.
"""

import fcntl
import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

from .commands import run
from .layout import DEBIAN, NODE_ADDRESS, POD_RANGE, PROGRAM, SERVICE_RANGE, Layout

BRIDGE = "pods"
PLUGINS = Path("/var/lib/cni-plugins")
CONFIGURATION = Path("/var/lib/cni-networks")
BLOCKS = [f"10.88.{number}" for number in range(1, 255)]


def set_up(layout: Layout) -> None:
    # Debian's package leaves these links to its installation script.
    (layout.folder / "bin").mkdir()
    for family in ("iptables", "ip6tables"):
        for suffix in ("", "-save", "-restore"):
            (layout.folder / f"bin/{family}{suffix}").symlink_to(DEBIAN / "usr/sbin/xtables-nft-multi")
    for command in (
        "link set lo up",
        f"link add {BRIDGE} address 02:00:00:00:00:01 type bridge",
        f"address add {NODE_ADDRESS}/16 dev {BRIDGE}",
        f"link set {BRIDGE} up",
        f"route add {SERVICE_RANGE} dev {BRIDGE}",
    ):
        run("ip", *command.split())
    # These are per network namespace. Without the last two, bridged packets bypass the rules of Services.
    for name in ("ipv4/ip_forward", "bridge/bridge-nf-call-iptables", "bridge/bridge-nf-call-ip6tables"):
        Path("/proc/sys/net", name).write_text("1")
    separate_namespaces()
    configure_plugins()


def separate_namespaces() -> None:
    rules = [
        "*filter",
        ":BETWEEN-PODS -",
        "-A FORWARD -p udp -m conntrack ! --ctstate DNAT -j BETWEEN-PODS",
        *(f"-A BETWEEN-PODS -s {block}.0/24 -d {block}.0/24 -j RETURN" for block in BLOCKS),
        "-A BETWEEN-PODS -j DROP",
        "COMMIT\n",
    ]
    run("iptables-restore", stdin="\n".join(rules))
    # Pods have link-local IPv6 addresses.
    run("ip6tables", "--policy", "FORWARD", "DROP")


def configure_plugins() -> None:
    PLUGINS.mkdir()
    for name in ("bridge", "host-local", "loopback"):
        (PLUGINS / name).symlink_to(DEBIAN / "usr/lib/cni" / name)
    allocator = PLUGINS / "by-namespace"
    allocator.write_text(f"#!/bin/sh\nexec {shlex.join([sys.executable, str(PROGRAM)])} ipam\n")
    allocator.chmod(0o755)
    addresses = {"type": allocator.name, "subnet": POD_RANGE, "gateway": NODE_ADDRESS, "routes": [{"dst": "0.0.0.0/0"}]}
    bridge = {"type": "bridge", "bridge": BRIDGE, "isGateway": True, "hairpinMode": True, "ipam": addresses}
    CONFIGURATION.mkdir()
    (CONFIGURATION / "pods.conflist").write_text(
        json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]})
    )


def block_of(namespace: str) -> str:
    with open("/var/lib/namespaces", "a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        known = file.read().split()
        if namespace not in known:
            known.append(namespace)
            file.write(f"{namespace}\n")
    return BLOCKS[known.index(namespace) % len(BLOCKS)]


def allocate() -> int:
    """A CNI IPAM plugin: host-local, limited to the block of the pod's namespace."""
    configuration = json.load(sys.stdin)
    arguments = dict(pair.split("=", 1) for pair in os.environ["CNI_ARGS"].split(";"))
    block = block_of(arguments["K8S_POD_NAMESPACE"])
    configuration["ipam"].update(rangeStart=f"{block}.1", rangeEnd=f"{block}.254")
    # host-local keeps one position for each network. Sharing it would reuse a deleted pod's address at once.
    configuration["name"] = block
    return subprocess.run([PLUGINS / "host-local"], input=json.dumps(configuration), text=True, timeout=60).returncode
