"""Cluster DNS: dnsmasq with the A records of Services, refreshed every second."""

from collections.abc import Callable, Iterator
from typing import Any


def host_lines(get: Callable[[str], Any]) -> Iterator[str]:
    """The lines of a hosts file. `get` reads a path of the Kubernetes API."""
    for service in get("/api/v1/services")["items"]:
        name, namespace = service["metadata"]["name"], service["metadata"]["namespace"]
        domain, address = f"{name}.{namespace}.svc.cluster.local", service["spec"].get("clusterIP")
        if address == "None":
            slices = f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"
            for part in get(f"{slices}?labelSelector=kubernetes.io/service-name={name}")["items"]:
                for pod in part["endpoints"] or []:
                    if pod["conditions"].get("ready"):
                        yield f"{pod['addresses'][0]} {domain} {pod.get('hostname', 'pod')}.{domain}\n"
        elif address:
            yield f"{address} {domain}\n"
