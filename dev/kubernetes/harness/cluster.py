"""A cluster and its test namespaces, through kubectl and helm. The current context of the kubeconfig is never used."""

import http.client
import json
import os
import re
import secrets
import socket
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.parse import quote

from kubelab.commands import Failure, run, wait_for

from .settings import RUN_LABEL, Settings

Object = dict[str, Any]


def concurrently[T, R](function: Callable[[T], R], items: Iterable[T]) -> list[R]:
    with ThreadPoolExecutor() as pool:
        return list(pool.map(function, items))


def name_of(item: Object) -> str:
    return str(item["metadata"]["name"])


def is_ready(pod: Object) -> bool:
    conditions = pod["status"].get("conditions", [])
    is_deleted = "deletionTimestamp" in pod["metadata"]
    return not is_deleted and any(each["type"] == "Ready" and each["status"] == "True" for each in conditions)


class Cluster(ExitStack):
    """Deletes its namespaces and stops its background processes on exit."""

    def __init__(self) -> None:
        super().__init__()
        self.settings = Settings.from_environment()
        if not self.settings.run_id:
            raise Failure("start this through dev/kubernetes/run")
        self.namespaces: list[Namespace] = []
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="rhio-kubernetes-")))
        # The first file decides the current context, also for commands that name none.
        selection = self.folder / "kubeconfig"
        selection.write_text(
            json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": self.settings.context})
        )
        kubeconfig = os.environ.get("KUBECONFIG") or Path.home() / ".kube/config"
        self.environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("HELM_KUBE")},
            "KUBECONFIG": f"{selection}{os.pathsep}{kubeconfig}",
            "HELM_CACHE_HOME": str(self.folder / "helm"),
        }
        self.proxy = self.folder / "proxy"
        self.spawn_kubectl(self.folder / "proxy.log", "proxy", f"--unix-socket={self.proxy}")

    def read(self, path: str) -> str:
        """GETs a path of the Kubernetes API. For polling, where starting kubectl each time would cost too much CPU."""
        wait_for("kubectl proxy", self.proxy.exists, interval=0.05)
        with socket.socket(socket.AF_UNIX) as proxy:
            proxy.settimeout(30)
            proxy.connect(str(self.proxy))
            connection = http.client.HTTPConnection("localhost")
            connection.sock = proxy
            connection.request("GET", path)
            response = connection.getresponse()
            content = response.read().decode(errors="replace")
        if response.status != http.HTTPStatus.OK:
            raise Failure(f"GET {path}: status {response.status} {content[:300]}")
        return content

    def kubectl(self, *arguments: object, stdin: str = "") -> str:
        return run("kubectl", "--context", self.settings.context, *arguments, stdin=stdin, env=self.environment)

    def helm(self, *arguments: object, stdin: str = "") -> str:
        helm = os.environ.get("RHIO_TEST_HELM") or "helm"
        return run(
            helm, "--kube-context", self.settings.context, *arguments, stdin=stdin, env=self.environment, timeout=400
        )

    def shell(self, script: str) -> str:
        """Runs commands as a user would type them, against this cluster."""
        return run("bash", "-euo", "pipefail", "-c", script, env=self.environment)

    def spawn_kubectl(self, output: Path, *arguments: str) -> subprocess.Popen[bytes]:
        with open(output, "wb") as file:
            command = ["kubectl", "--context", self.settings.context, *arguments]
            process = subprocess.Popen(
                command, env=self.environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def namespace(self, purpose: str, exact: bool = False) -> Namespace:
        """A new namespace under the `restricted` Pod Security Standard. If `exact`, `purpose` is its name."""
        namespace = Namespace(self, purpose if exact else f"rhio-{purpose}-{secrets.token_hex(3)}")
        labels = {"pod-security.kubernetes.io/enforce": "restricted", RUN_LABEL: self.settings.run_id}
        manifest = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace.name, "labels": labels}}
        self.kubectl("create", "--validate=false", "--filename=-", stdin=json.dumps(manifest))
        self.callback(self.kubectl, "delete", "namespace", namespace.name, "--wait=false", "--ignore-not-found")
        self.namespaces.append(namespace)
        wait_for("the default service account", lambda: namespace.read("serviceaccounts/default"))
        return namespace

    def diagnostics(self) -> str:
        return "\n".join(concurrently(Namespace.diagnostics, self.namespaces))


class Namespace:
    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.name = name
        self.followed: dict[str, Path] = {}
        self.forwards: dict[tuple[str, int], tuple[subprocess.Popen[bytes], int]] = {}
        self.forwards_lock = threading.Lock()

    def kubectl(self, *arguments: object, stdin: str = "") -> str:
        return self.cluster.kubectl("--namespace", self.name, *arguments, stdin=stdin)

    def helm(self, *arguments: object, stdin: str = "") -> str:
        return self.cluster.helm("--namespace", self.name, *arguments, stdin=stdin)

    def read(self, path: str, group: str = "api/v1") -> str:
        return self.cluster.read(f"/{group}/namespaces/{self.name}/{path}")

    def get(self, *arguments: str) -> Object:
        return dict(json.loads(self.kubectl("get", *arguments, "--output=json")))

    def apply(self, *objects: Object, manager: str = "kubectl") -> None:
        manifest = {"apiVersion": "v1", "kind": "List", "items": objects}
        self.kubectl(
            "apply",
            "--server-side",
            "--force-conflicts",
            f"--field-manager={manager}",
            "--validate=false",
            "--filename=-",
            stdin=json.dumps(manifest),
        )

    def replace_secrets(self, *objects: Object) -> None:
        """An immutable Secret can only be deleted and created again."""
        if immutable := [name_of(each) for each in objects if each.get("immutable")]:
            self.kubectl("delete", "secrets", *immutable, "--ignore-not-found")
        self.apply(*objects)

    def pods(self, selector: str = "") -> list[Object]:
        return list(json.loads(self.read(f"pods?labelSelector={quote(selector)}"))["items"])

    def refresh_volumes(self) -> None:
        """Makes kubelet update mounted Secrets and ConfigMaps at once, rather than within a minute or two."""
        annotation = f"rhio-test-refresh={secrets.token_hex(4)}"
        # The operator must do this for its pods itself.
        others = "--selector=app.kubernetes.io/component!=server"
        # Retried, because a pod may be deleted after kubectl has listed it.
        wait_for("the pods' annotation", lambda: self.kubectl("annotate", "pods", others, "--overwrite", annotation))

    def address(self, pod: Object, port: int) -> str:
        """HOST:PORT at which this process reaches the pod's TCP port."""
        if self.cluster.settings.node:
            return f"{pod['status']['podIP']}:{port}"
        key = (name_of(pod), port)
        with self.forwards_lock:
            if key not in self.forwards or self.forwards[key][0].poll() is not None:
                output = self.cluster.folder / f"forward-{secrets.token_hex(4)}"
                process = self.cluster.spawn_kubectl(output, "-n", self.name, "port-forward", key[0], f":{port}")
                found = wait_for("a port-forward", lambda: re.search(r"127\.0\.0\.1:(\d+) ", output.read_text()))
                self.forwards[key] = (process, int(found[1]))
            return f"127.0.0.1:{self.forwards[key][1]}"

    def follow_logs(self, pod: Object) -> None:
        """Keeps the log of the pod's running container beyond the pod's deletion."""
        source = log_source(pod)
        if source not in self.followed:
            self.followed[source] = self.cluster.folder / f"{self.name}-{source}.log"
            command = ["-n", self.name, "logs", "--follow", "--timestamps", name_of(pod)]
            self.cluster.spawn_kubectl(self.followed[source], *command)

    def logs(self, selector: str = "") -> dict[str, list[str]]:
        """The lines of current and followed containers, each starting with its time, by pod and restart count."""
        logs = {source: path.read_text(errors="replace").splitlines() for source, path in self.followed.items()}
        for pod in self.pods(selector):
            try:
                lines = self.kubectl("logs", "--timestamps", "--all-containers", name_of(pod))
                logs[log_source(pod)] = lines.splitlines()
            except Failure as error:
                logs.setdefault(log_source(pod), [str(error)])
        return logs

    def diagnostics(self, lines: int = 60) -> str:
        parts = [f"===== namespace {self.name}"]
        try:
            parts.append(self.kubectl("get", "pods,jobs,services,endpointslices", "--output=wide"))
            parts += self.kubectl("get", "events", "--sort-by=.lastTimestamp").splitlines()[-lines:]
            for source, log in self.logs().items():
                parts += [f"----- log of {source}", *(line[:400] for line in log[-lines:])]
        except Failure as error:
            parts.append(str(error))
        return "\n".join(parts)


def restarts(pod: Object) -> int:
    return sum(container["restartCount"] for container in pod["status"].get("containerStatuses", []))


def log_source(pod: Object) -> str:
    return f"{name_of(pod)}.{restarts(pod)}"
