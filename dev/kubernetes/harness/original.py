"""What the original rhio and its operator leave in a site, written from their formats. Neither is run."""

import json
import secrets

from . import s3_server
from .cluster import Namespace, Object
from .declared import GROUP, KEY_SECRET, SERVICE, resource
from .sites import BUCKET, STREAM, Site

# No runtime has this image, so the original's pod never starts.
IMAGE = "localhost/hiro-microdatacenters-bv/rhio:0.3.3"
MANAGER = "rhio.hiro.io_rhioservice"
STATUS_MANAGER = "rhio.hiro.io_rhio.hiro.io"
STATEFUL_SET = f"{SERVICE}-server-default"
SUBJECT = f"{STREAM}.*"
SELECTOR = {
    "app.kubernetes.io/name": "rhio",
    "app.kubernetes.io/instance": SERVICE,
    "app.kubernetes.io/component": "server",
    "app.kubernetes.io/role-group": "default",
}
LABELS = {
    **SELECTOR,
    "app.kubernetes.io/managed-by": MANAGER,
    "app.kubernetes.io/version": "0.3.3-0.3.3",
    "stackable.tech/vendor": "HIRO",
}


def rhio_service(site: Site, peer_key: str, peer: Site) -> Object:
    endpoint = f"{SERVICE}.{peer.namespace.name}.svc.cluster.local:9102"
    return resource(
        "rhio",
        SERVICE,
        image={"custom": IMAGE, "productVersion": "0.3.3", "pullPolicy": "IfNotPresent"},
        clusterConfig={"listenerClass": "cluster-internal", "gracefulShutdownTimeout": "1s"},
        configuration={
            "networkId": "test",
            "privateKeySecret": KEY_SECRET,
            "nodes": [{"publicKey": peer_key, "endpoints": [endpoint]}],
            "nats": {"endpoint": "nats://nats:4222", "credentialsSecret": "nats-auth", "credentials": None},
            "s3": {
                "endpoint": f"http://s3:{s3_server.PORT}",
                "region": s3_server.REGION,
                "credentialsSecret": "s3-auth",
            },
            "logLevel": "=INFO" if site.name == "author" else None,
        },
    )


def pod_template() -> Object:
    probe = {"httpGet": {"path": "/health", "port": 8080}, "initialDelaySeconds": 5, "timeoutSeconds": 5}
    container = {
        "name": "rhio",
        "image": IMAGE,
        "imagePullPolicy": "Never",
        "args": ["/usr/local/bin/rhio", "-c", "/etc/rhio/config.yaml"],
        "env": [{"name": "PRIVATE_KEY", "valueFrom": {"secretKeyRef": {"name": KEY_SECRET, "key": "secretKey"}}}],
        "ports": [
            {"name": "health", "containerPort": 8080, "protocol": "TCP"},
            {"name": "rhio", "containerPort": 9102, "protocol": "UDP"},
        ],
        "livenessProbe": probe,
        "readinessProbe": probe,
        "resources": {"requests": {"cpu": "250m", "memory": "128Mi"}, "limits": {"cpu": "1", "memory": "1Gi"}},
        "volumeMounts": [{"name": "config", "mountPath": "/etc/rhio/config.yaml", "subPath": "config.yaml"}],
    }
    spec = {
        "containers": [container],
        "volumes": [{"name": "config", "configMap": {"name": SERVICE}}],
        "affinity": {},
        "enableServiceLinks": False,
        "serviceAccountName": f"{SERVICE}-serviceaccount",
        "terminationGracePeriodSeconds": 1,
    }
    return {"metadata": {"labels": LABELS, "annotations": {"rhio.hiro.io/config-hash": "0" * 64}}, "spec": spec}


def apply_workload(site: Site) -> None:
    """The objects that the original operator makes for the site's RhioService."""
    uid = site.namespace.get("rhio", SERVICE)["metadata"]["uid"]
    owner = {"apiVersion": GROUP, "kind": "RhioService", "name": SERVICE, "uid": uid, "controller": True}

    def owned(version: str, kind: str, name: str, **content: object) -> Object:
        metadata = {"name": name, "labels": LABELS, "ownerReferences": [owner]}
        return {"apiVersion": version, "kind": kind, "metadata": metadata, **content}

    config = {
        "bind_port": 9102,
        "http_bind_port": 8080,
        "private_key_path": "/etc/rhio/private-key.txt",
        "nats": {"credentials": {"nkey": None, "username": "rhio", "password": site.nats.rhio_password}},
        "s3": {"credentials": {"access_key": site.s3.access_key, "secret_key": site.s3.secret_key}},
    }
    ports = [{"name": "rhio", "port": 9102, "protocol": "UDP"}, {"name": "health", "port": 8080, "protocol": "TCP"}]
    stateful_set = {
        "replicas": 1,
        "podManagementPolicy": "Parallel",
        "serviceName": STATEFUL_SET,
        "selector": {"matchLabels": SELECTOR},
        "template": pod_template(),
    }
    site.namespace.apply(
        owned("v1", "ServiceAccount", f"{SERVICE}-serviceaccount"),
        owned("v1", "Service", SERVICE, spec={"type": "ClusterIP", "selector": SELECTOR, "ports": ports}),
        owned("v1", "ConfigMap", SERVICE, data={"config.yaml": json.dumps(config)}),
        owned("apps/v1", "StatefulSet", STATEFUL_SET, spec=stateful_set),
        manager=MANAGER,
    )


def apply_status(namespace: Namespace, item: Object, status: Object) -> None:
    manifest = {**{key: item[key] for key in ("apiVersion", "kind", "metadata")}, "status": status}
    options = ["--server-side", "--subresource=status", f"--field-manager={STATUS_MANAGER}", "--validate=false"]
    namespace.kubectl("apply", *options, "--filename=-", stdin=json.dumps(manifest))


def delivery_headers(author_key: str) -> dict[str, str]:
    return {"X-Rhio-PublicKey": author_key, "X-Rhio-Signature": secrets.token_hex(64)}


def put_object(site: Site, key: str, content: bytes, digest: str, author_key: str = "") -> None:
    """An object and its side files. `digest` is its BLAKE3 hash. With `author_key`, the original has fetched it."""
    record = {"hash": digest, "size": len(content), "complete": True, "key": key, "remote_bucket_name": BUCKET}
    if author_key:
        record.update(public_key=author_key, signature=secrets.token_hex(64))
    site.s3.put(BUCKET, key, content)
    site.s3.put(BUCKET, f".rhio/{key}.rhio.json", json.dumps(record, indent=2).encode())
    site.s3.put(BUCKET, f".rhio/{key}.rhio.bao4", b"")
