"""The lab's addresses, files and environment."""

import json
import os
import tempfile
from dataclasses import dataclass
from pathlib import Path

from .commands import ROOT

NODE_ADDRESS = "10.88.0.1"
POD_RANGE = "10.88.0.0/16"
SERVICE_RANGE = "10.89.0.0/22"
API_SERVICE_ADDRESS = "10.89.0.1"
API_SERVER = f"https://{NODE_ADDRESS}:6443"
CONTEXT = "lab"
PAUSE_IMAGE = "localhost/pause:lab"
AUDIT_LOG = Path("/var/log/audit.jsonl")
# In the lab's own /run, because a socket's path is limited to 107 bytes.
CONTAINERD_SOCKET = Path("/run/containerd/containerd.sock")

PROGRAM = ROOT / "dev/kubernetes/lab"
# Filled by scripts/kubernetes-tools.
TOOLS = ROOT / ".servers/kubernetes"
DEBIAN = TOOLS / "debian"


@dataclass(frozen=True)
class Layout:
    """The state folder of one lab. Labs in different folders run side by side."""

    folder: Path

    @staticmethod
    def from_environment() -> Layout:
        return Layout(Path(os.environ.get("RHIO_TEST_LAB") or Path(tempfile.gettempdir()) / "rhio-lab").resolve())

    @property
    def logs(self) -> Path:
        return self.folder / "var/log"

    def write(self, name: str, content: object) -> Path:
        """Writes a string as it is and anything else as JSON."""
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content, indent=1))
        return path

    def environment(self) -> dict[str, str]:
        """For every process on the node. Proxy variables would capture the lab's addresses."""
        inherited = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        debian = [DEBIAN / folder for folder in ("usr/bin", "usr/sbin", "bin", "sbin")]
        path = [self.folder / "bin", TOOLS / "bin", *debian, os.environ["PATH"], "/usr/sbin", "/sbin"]
        libraries = [*DEBIAN.glob("lib/*-linux-gnu"), *DEBIAN.glob("usr/lib/*-linux-gnu")]
        return {
            **inherited,
            "PATH": os.pathsep.join(map(str, path)),
            "LD_LIBRARY_PATH": os.pathsep.join(map(str, libraries)),
            "XTABLES_LIBDIR": os.pathsep.join(map(str, DEBIAN.glob("usr/lib/*/xtables"))),
            "RHIO_TEST_LAB": str(self.folder),
            "KUBECONFIG": str(self.folder / "kubeconfig"),
            "KUBECACHEDIR": str(self.folder / "cache"),
            "CONTAINERD_ADDRESS": str(CONTAINERD_SOCKET),
            "CONTAINERD_NAMESPACE": "k8s.io",
            "PYTHONDONTWRITEBYTECODE": "1",
        }
