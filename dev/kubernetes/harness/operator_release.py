"""The operator, installed from its chart. It needs the lab, because it installs CRDs and reads the audit log."""

import fcntl
import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kubelab.commands import ROOT, Failure, run, wait_for
from kubelab.layout import AUDIT_LOG

from .cluster import Cluster, Namespace, Object, is_ready
from .settings import image_values

CHART = ROOT / "charts/rhio-operator"
RELEASE = "rhio-operator"
SELECTOR = "app.kubernetes.io/name=rhio-operator"
LOCK = Path("/run/rhio-operator-tests.lock")


@contextmanager
def operator_lock(exclusive: bool) -> Iterator[None]:
    """An operator for all namespaces would also serve those of other tests, so it runs alone."""
    with open(LOCK, "w") as file:

        def acquire() -> bool:
            fcntl.flock(file, (fcntl.LOCK_EX if exclusive else fcntl.LOCK_SH) | fcntl.LOCK_NB)
            return True

        wait_for("the other tests of the operator", acquire, 1800)
        yield


def apply_crds(cluster: Cluster) -> None:
    crds = CHART / "crds/crds.yaml"
    cluster.kubectl("apply", "--server-side", "--force-conflicts", "--filename", crds)
    # kubectl fails while a new CRD has no conditions.
    wait_for("the CRDs", lambda: cluster.kubectl("wait", "--for=condition=Established", "--filename", crds))


class Operator:
    """Runs in `namespace` and serves `watched`, or all namespaces. The test fails if RBAC refuses it a request."""

    def __init__(self, namespace: Namespace, watched: Namespace | None = None) -> None:
        cluster = namespace.cluster
        if not cluster.settings.operator:
            raise Failure("there is no rhio-operator beside RHIO_BIN: build it with `cargo build --bin rhio-operator`")
        self.namespace = namespace
        self.user = f"system:serviceaccount:{namespace.name}:{RELEASE}-serviceaccount"
        cluster.enter_context(operator_lock(exclusive=not watched))
        values = {"image": image_values(cluster.settings.image), "watchNamespace": watched.name if watched else ""}
        if watched:
            apply_crds(cluster)
        options = ["--values=-", *(["--skip-crds"] if watched else [])]
        self.notes = namespace.helm("install", RELEASE, CHART, *options, stdin=json.dumps(values))
        cluster.callback(namespace.helm, "uninstall", RELEASE)
        cluster.callback(self.check_permissions)
        self.pod()

    def pod(self) -> Object:
        pod = wait_for("the operator", lambda: next(filter(is_ready, self.namespace.pods(SELECTOR)), None), 300)
        self.namespace.follow_logs(pod)
        return pod

    @contextmanager
    def stopped(self) -> Iterator[None]:
        self.namespace.kubectl("scale", f"deployment/{RELEASE}-deployment", "--replicas=0")
        wait_for("the operator to stop", lambda: not self.namespace.pods(SELECTOR))
        yield
        self.namespace.kubectl("scale", f"deployment/{RELEASE}-deployment", "--replicas=1")
        self.pod()

    def requests(self) -> list[Object]:
        """Its entries in the API server's audit log."""
        lines = AUDIT_LOG.read_text().splitlines(keepends=True)
        entries = (json.loads(line) for line in lines if self.user in line and line.endswith("\n"))
        return [entry for entry in entries if entry["user"]["username"] == self.user]

    def writes(self) -> list[str]:
        return [describe(entry) for entry in self.requests() if entry["verb"] not in ("get", "list", "watch")]

    def check_permissions(self) -> None:
        decision = "authorization.k8s.io/decision"
        refused = [describe(each) for each in self.requests() if each.get("annotations", {}).get(decision) == "forbid"]
        if refused:
            raise Failure(f"the chart's role lacks permissions for {sorted(set(refused))}")

    def peak_memory(self) -> float:
        """The peak resident set, in MiB."""
        container = self.pod()["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
        (pid,) = re.findall(rf"^{container}\s+(\d+)", run("ctr", "tasks", "list"), re.MULTILINE)
        return int(re.findall(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())[0]) / 1024


def describe(request: Object) -> str:
    return f"{request['verb']} {request['requestURI']}"
