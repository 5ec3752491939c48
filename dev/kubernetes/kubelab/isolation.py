"""Gives the node its own view of the file system, so that kubelet and containerd change nothing on the machine."""

import os
from pathlib import Path

from . import cgroups
from .commands import run
from .layout import NODE_ADDRESS, Layout

# kubelet, the shims and the CNI plugins write to these whatever their settings are.
REPLACED_FOLDERS = ("/run", "/var/lib", "/var/log")
# kubelet sets these for the whole machine, or with protectKernelDefaults refuses to start unless they are set.
KUBELET_SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1000000,
    "kernel/keys/root_maxbytes": 25000000,
}


def isolate(layout: Layout) -> None:
    """Runs in the new namespaces, as their first process."""
    # /proc is still the machine's, so this is the PID outside the lab.
    layout.write("pid", os.readlink("/proc/self"))
    run("mount", "-t", "proc", "proc", "/proc")
    mount_cgroups(layout)
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    for folder in ("var/lib", "var/log"):
        run("mount", "--bind", layout.folder / folder, f"/{folder}")
    # /etc/resolv.conf may be a link into /run.
    resolver = Path("/etc/resolv.conf").resolve()
    if Path("/run") in resolver.parents:
        resolver.parent.mkdir(parents=True, exist_ok=True)
        resolver.touch()
    settings = f"nameserver {NODE_ADDRESS}\nsearch svc.cluster.local\noptions ndots:3\n"
    run("mount", "--bind", layout.write("resolv.conf", settings), resolver)
    for name, value in KUBELET_SYSCTLS.items():
        run("mount", "--bind", layout.write(f"sysctl/{name}", f"{value}\n"), f"/proc/sys/{name}")
    # kubelet needs shared mounts. unshare has already detached them from the machine's.
    run("mount", "--make-rshared", "/")
    Path("/proc/sys/kernel/hostname").write_text("lab")


def mount_cgroups(layout: Layout) -> None:
    groups = cgroups.recorded(layout)
    for number, group in enumerate(groups.values()):
        run("mount", "--mkdir", "--bind", group, layout.folder / f"cgroup/{number}")
    run("umount", "--lazy", "/sys")
    run("mount", "-t", "sysfs", "-o", "ro", "sysfs", "/sys")
    run("mount", "-t", "tmpfs", "tmpfs", cgroups.MOUNT)
    for number, mount in enumerate(groups):
        run("mount", "--mkdir", "--move", layout.folder / f"cgroup/{number}", mount)
    cgroups.move(os.getpid(), (mount / cgroups.LEAF for mount in groups))
    cgroups.delegate()
