"""Upgrades from a release of the original rhio's chart."""

import json
import secrets
import shutil

import pytest
from harness import manifests
from harness.release import CHART, Release
from harness.sites import Site
from kubelab.commands import Failure

SELECTOR = {"app.kubernetes.io/name": "rhio", "app.kubernetes.io/instance": "rhio"}


@pytest.fixture
def stand_in(cluster, tmp_path):
    """A chart with the original's default values, names, selector and ports. Its pod runs a NATS server."""
    pod = manifests.server_pod("rhio", cluster.settings.nats_image, 4222, [], {})["spec"]
    pod["containers"][0]["ports"] = [
        {"name": "network", "containerPort": 9102, "protocol": "UDP"},
        {"name": "health", "containerPort": 8080, "protocol": "TCP"},
    ]
    template = {"metadata": {"labels": SELECTOR}, "spec": pod}
    ports = [
        {"name": "network", "port": 9102, "protocol": "UDP"},
        {"name": "http", "port": 8080, "protocol": "TCP", "targetPort": "http"},
    ]
    objects = [
        ("v1", "ServiceAccount", "rhio", {}),
        ("v1", "ConfigMap", "rhio-config", {}),
        ("v1", "Secret", "rhio-key", {"data": {"secretKey": "{{ b64enc .Values.secretKey }}"}}),
        ("v1", "Service", "rhio", {"spec": {"type": "NodePort", "selector": SELECTOR, "ports": ports}}),
        ("apps/v1", "Deployment", "rhio", {"spec": {"selector": {"matchLabels": SELECTOR}, "template": template}}),
    ]
    (tmp_path / "templates").mkdir()
    for version, kind, name, rest in objects:
        manifest = {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **rest}
        (tmp_path / "templates" / f"{kind}.yaml").write_text(json.dumps(manifest))
    (tmp_path / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": "rhio", "version": "0.3.3"}))
    shutil.copyfile(CHART / "ci/original/defaults.yaml", tmp_path / "values.yaml")
    return tmp_path


def identity(namespace):
    """What peers and Kubernetes rely on."""
    deployment, service, secret = (namespace.get(name) for name in ("deploy/rhio", "service/rhio", "secret/rhio-key"))
    return {
        "uids": [item["metadata"]["uid"] for item in (deployment, service, secret)],
        "selector": deployment["spec"]["selector"],
        "address": service["spec"]["clusterIP"],
        "ports": {port["name"]: (port["port"], port["nodePort"]) for port in service["spec"]["ports"]},
        "key": secret["data"],
    }


def test_an_upgrade_keeps_the_key_the_service_and_the_selector(cluster, stand_in):
    site = Site(cluster, "original", buckets=())
    namespace, release = site.namespace, site.release
    nats = {"endpoint": "nats:4222", "credentials": {"username": "rhio", "password": site.nats.rhio_password}}
    old = {"services": {"type": "NodePort"}, "configuration": {"nats": nats}}
    namespace.helm("install", "rhio", stand_in, "--wait", "--values=-", stdin=json.dumps(old))
    upgrade = Release(namespace)

    with pytest.raises(Failure, match="rhio-key holds no key"):
        upgrade.deploy({}, "--reuse-values")
    namespace.helm("upgrade", "rhio", stand_in, "--reuse-values", f"--set-string=secretKey={secrets.token_hex(32)}")
    before = identity(namespace)
    with pytest.raises(Failure, match="secretKey differs from the key in Secret rhio-key"):
        upgrade.deploy({"secretKey": secrets.token_hex(32)}, "--reuse-values")

    # From here on the key is in no value, only in the Secret.
    upgrade.deploy({"secretKey": ""}, "--reuse-values")
    assert namespace.get("deploy/rhio")["spec"]["strategy"]["rollingUpdate"]["maxSurge"] == 0
    (pod,) = upgrade.wait_until_ready()
    assert identity(namespace) == before
    mounted = next(volume["secret"] for volume in pod["spec"]["volumes"] if volume["name"] == "private-key")
    assert mounted["secretName"] == "rhio-key"
    assert site.nats.rhio_password not in json.dumps(namespace.get("configmaps"))
    public_key = upgrade.rhio("id")

    # Only values of this chart.
    release.deploy({"service": {"type": "NodePort"}})
    release.leader()
    assert identity(namespace) == before
    assert release.rhio("id") == public_key
    assert namespace.get("deploy/rhio")["spec"]["strategy"]["rollingUpdate"]["maxSurge"] == 1

    namespace.helm("rollback", "rhio", "2", "--wait")
    assert identity(namespace) == before
