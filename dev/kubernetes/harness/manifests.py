"""Kubernetes objects for the servers that tests run. They satisfy the `restricted` Pod Security Standard."""

import base64
from collections.abc import Mapping, Sequence

from .cluster import Object

# Small, so that many sites fit on one node.
RESOURCES = {"requests": {"cpu": "20m", "memory": "32Mi"}}


def secret(name: str, values: Mapping[str, str], immutable: bool = False) -> Object:
    data = {key: base64.b64encode(value.encode()).decode() for key, value in values.items()}
    manifest = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}
    return {**manifest, "immutable": True} if immutable else manifest


def config_map(name: str, data: Mapping[str, str]) -> Object:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": dict(data)}


def service(name: str, *ports: int) -> Object:
    # Kubernetes requires names once there are several ports.
    entries = [{"port": port, **({"name": f"tcp-{port}"} if len(ports) > 1 else {})} for port in ports]
    spec = {"selector": {"app.kubernetes.io/name": name}, "ports": entries}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


def server_pod(name: str, image: str, port: int, arguments: Sequence[str], volumes: Mapping[str, Object]) -> Object:
    """Each volume is mounted at /<its name>."""
    container = {
        "name": name,
        "image": image,
        "args": list(arguments),
        "resources": RESOURCES,
        "startupProbe": {"tcpSocket": {"port": port}, "periodSeconds": 1, "failureThreshold": 180},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": volume, "mountPath": f"/{volume}"} for volume in volumes],
    }
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": {"app.kubernetes.io/name": name}},
        "spec": {
            "containers": [container],
            "volumes": [{"name": volume, **source} for volume, source in volumes.items()],
            "automountServiceAccountToken": False,
            "enableServiceLinks": False,
            "terminationGracePeriodSeconds": 1,
            "securityContext": {
                "runAsNonRoot": True,
                "runAsUser": 65532,
                "fsGroup": 65532,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
        },
    }
