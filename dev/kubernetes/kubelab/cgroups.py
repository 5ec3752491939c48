"""The lab's cgroups. kubelet manages everything below the root that it sees, so the lab gets a root of its own."""

import hashlib
import json
import os
from collections.abc import Iterable
from pathlib import Path

from .commands import Failure, wait_for
from .layout import Layout

MOUNT = Path("/sys/fs/cgroup")
# What kubelet requires.
CONTROLLERS = {"cpu", "cpuset", "memory", "pids"}
# A cgroup v2 with children may hold no processes, so those of the node live in this child.
LEAF = "node"


def is_v2() -> bool:
    return (MOUNT / "cgroup.controllers").exists()


def v2_parent(own: Path) -> Path:
    """The closest cgroup that delegates the controllers. Unless it is the root, the caller's own cannot."""
    for folder in (own, *own.parents):
        control = folder / "cgroup.subtree_control"
        if control.exists() and set(control.read_text().split()) >= CONTROLLERS:
            return folder
    raise Failure(f"no cgroup at or above {own} has {', '.join(sorted(CONTROLLERS))} in its cgroup.subtree_control")


def create(layout: Layout) -> None:
    """Creates a cgroup in each hierarchy. With cgroup v1 it is below the caller's, whose limits then apply."""
    name = "rhio-lab-" + hashlib.sha256(bytes(layout.folder)).hexdigest()[:8]
    groups: dict[str, str] = {}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, own = line.split(":", 2)
        mount = MOUNT if is_v2() else MOUNT / (controllers.removeprefix("name=") or "unified")
        if (is_v2() and controllers) or not mount.is_dir():
            continue
        parent = mount / own.lstrip("/")
        group = (v2_parent(parent) if is_v2() else parent) / name
        groups[str(mount)] = str(group)
        layout.write("cgroups.json", groups)
        for folder in (group, group / LEAF):
            folder.mkdir(exist_ok=True)
            if controllers == "cpuset":
                # A new cpuset accepts no process until it has CPUs and memory nodes.
                for file in ("cpuset.cpus", "cpuset.mems"):
                    (folder / file).write_text((folder.parent / file).read_text())
        # By default the whole cluster would get the CPU share of one process.
        for file, weight in (("cpu.shares", 4096), ("cpu.weight", 400)):
            if (group / file).exists():
                (group / file).write_text(str(weight))


def recorded(layout: Layout) -> dict[Path, Path]:
    """The lab's cgroups, by the mount point of their hierarchy."""
    groups = json.loads((layout.folder / "cgroups.json").read_text())
    return {Path(mount): Path(group) for mount, group in groups.items()}


def move(pid: int, groups: Iterable[Path]) -> None:
    for group in groups:
        (group / "cgroup.procs").write_text(str(pid))


def delegate() -> None:
    """On the node: enables the controllers below its root, which succeeds once the launcher has left the root."""
    if is_v2():
        enable = " ".join(f"+{name}" for name in (MOUNT / "cgroup.controllers").read_text().split())
        wait_for("the cgroup controllers", lambda: (MOUNT / "cgroup.subtree_control").write_text(enable), 60)


def remove(layout: Layout) -> None:
    def removed() -> bool:
        for group in recorded(layout).values():
            for folder, _, _ in os.walk(group, topdown=False):
                os.rmdir(folder)
        return True

    for group in recorded(layout).values():
        # With cgroup v1 a paused container cannot die.
        for state in group.rglob("freezer.state"):
            state.write_text("THAWED")
    wait_for("the lab's processes to exit", removed, 120, 0.2)
