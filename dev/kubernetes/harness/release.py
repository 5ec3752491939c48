"""A Helm release of the chart, and its replicas."""

import json
import re
from pathlib import Path

from kubelab.commands import ROOT, Failure, wait_for

from . import manifests
from .cluster import Namespace, Object, is_ready, name_of
from .settings import image_values

CHART = ROOT / "charts/rhio"


def merged(base: Object, overrides: Object) -> Object:
    """Merges as Helm does: maps recursively, everything else by replacement."""
    result = dict(base)
    for key, value in overrides.items():
        both_are_maps = isinstance(value, dict) and isinstance(base.get(key), dict)
        result[key] = merged(base[key], value) if both_are_maps else value
    return result


class Release:
    """Except for `deploy` and `pods`, `name` must contain "rhio", so that it is also the name of the Deployment."""

    def __init__(self, namespace: Namespace, name: str = "rhio", values: Object | None = None) -> None:
        self.namespace = namespace
        self.name = name
        self.chart = CHART
        self.selector = f"app.kubernetes.io/instance={name},app.kubernetes.io/component=daemon"
        defaults = {
            "image": image_values(namespace.cluster.settings.image),
            "resources": manifests.RESOURCES,
            "extraEnv": [{"name": "AWS_EC2_METADATA_DISABLED", "value": "true"}],
        }
        self.values = merged(defaults, values or {})

    def deploy(self, values: Object | None = None, *options: str, chart: Path | None = None) -> str:
        """Installs or upgrades with these values on top of the earlier ones, and returns Helm's output."""
        values, chart = merged(self.values, values or {}), chart or self.chart
        command = ["upgrade", "--install", self.name, chart, "--values=-", "--timeout=300s", *options]
        output = self.namespace.helm(*command, stdin=json.dumps(values))
        self.values, self.chart = values, chart
        return output

    def pods(self) -> list[Object]:
        return self.namespace.pods(self.selector)

    def wait_until_ready(self) -> list[Object]:
        """Waits until the rollout is complete, the old pods are gone and every replica is ready."""

        def ready_pods() -> list[Object]:
            deployment = json.loads(self.namespace.read(f"deployments/{self.name}", "apis/apps/v1"))
            status, wanted = deployment["status"], deployment["spec"]["replicas"]
            is_current = status.get("observedGeneration") == deployment["metadata"]["generation"]
            if not is_current or not status.get("updatedReplicas") == status.get("replicas") == wanted:
                return []
            pods = self.pods()
            for pod in pods:
                if any("running" in container["state"] for container in pod["status"].get("containerStatuses", [])):
                    self.namespace.follow_logs(pod)
            return pods if len(pods) == wanted and all(map(is_ready, pods)) else []

        return wait_for(f"the replicas in {self.namespace.name} to be ready", ready_pods, 300)

    def http_get(self, pod: Object, path: str) -> str:
        return self.namespace.read(f"pods/{name_of(pod)}:3000/proxy{path}")

    def is_leader(self, pod: Object) -> bool:
        gauge = re.search(r"^rhio_ha_leader\S* (\d)", self.http_get(pod, "/metrics"), re.MULTILINE)
        if not gauge:
            raise Failure(f"{name_of(pod)} has no metric rhio_ha_leader")
        return gauge[1] == "1"

    def leader(self) -> Object:
        """Waits until every replica is ready and exactly one is the leader, and returns that one."""
        pods = self.wait_until_ready()

        def only_leader() -> Object | None:
            leaders = [pod for pod in pods if self.is_leader(pod)]
            return leaders[0] if len(leaders) == 1 else None

        return wait_for(f"one leader in {self.namespace.name}", only_leader)

    def rhio(self, *arguments: str, pod: Object | None = None) -> str:
        """Runs the CLI in a replica."""
        target = name_of(pod) if pod else f"deployment/{self.name}"
        return self.namespace.kubectl("exec", target, "--", "rhio", *arguments).strip()
