"""Backup and restore of a namespace's resources. NATS, S3 and volumes keep their data."""

import json

from kubelab.commands import wait_for

from .cluster import Namespace, Object
from .declared import KINDS, owned


def back_up(namespace: Namespace, *what: str) -> list[Object]:
    """The list that `kubectl get` returns, without statuses, UIDs, ages, owners and field managers."""

    def stripped(item: Object) -> Object:
        metadata = {key: value for key, value in item["metadata"].items() if key in ("name", "labels", "annotations")}
        return {**{key: value for key, value in item.items() if key != "status"}, "metadata": metadata}

    return [stripped(item) for item in namespace.get(*what)["items"]]


def wipe(namespace: Namespace) -> None:
    """Deletes the custom resources, and waits until their objects and pods are gone."""
    namespace.kubectl("delete", ",".join(KINDS), "--all")
    pods = "app.kubernetes.io/component=server"
    wait_for("the garbage collector", lambda: not namespace.pods(pods) and not owned(namespace))


def restore(namespace: Namespace, *items: Object) -> None:
    """Creates the objects in this order."""
    namespace.kubectl("create", "--filename=-", stdin="\n".join(map(json.dumps, items)))
