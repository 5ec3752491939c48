"""The commands of docs/guides/production-kubernetes.md and docs/guides/production.md.

A namespace stands in for each cluster, and a Service's own address for its load balancer. No Prometheus runs.
"""

import json
import os
from pathlib import Path

import pytest
from harness import manifests
from harness.cluster import Cluster, Namespace, Object
from harness.settings import image_values
from kubelab.commands import ROOT
from lib.pages import tool
from lib.production import INVOICE, SITES, Guide, Shell

GUIDE = ROOT / "docs/guides/production-kubernetes.md"
VOLUMES = {"data": {"emptyDir": {}}, "metadata": {"emptyDir": {}}, "config": {"secret": {"secretName": "servers"}}}


def guide_for(cluster: Cluster, berlin: Namespace) -> Guide:
    page = GUIDE.read_text()
    image = next(line for line in page.splitlines() if line.startswith("image: "))
    values = {"image": image_values(cluster.settings.image), "resources": manifests.RESOURCES}
    for example, actual in {
        image: "\n".join(f"{key}: {json.dumps(value)}" for key, value in values.items()),
        "~/rhio": str(ROOT),
        "s3.$SITE.example.org": "s3",
        "rhio.berlin.example.org": f"rhio.{berlin.name}.svc",
    }.items():
        assert example in page
        page = page.replace(example, actual)
    return Guide(page)


def monitoring_crd(kind: str) -> Object:
    """Accepts any content. `make chart` checks these resources against the real schemas."""
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.monitoring.coreos.com"},
        "spec": {
            "group": "monitoring.coreos.com",
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }


def start_servers(guide: Guide, namespace: Namespace) -> None:
    """One pod has the three NATS servers, and another the S3 server."""
    cluster = namespace.cluster
    files = {name: (cluster.folder / name).read_text() for name in ("tls.crt", "tls.key")}
    routes = [f"127.0.0.1:{6222 + index}" for index in range(3)]
    nats = manifests.server_pod("nats", cluster.settings.nats_image, 4222, [], VOLUMES)
    container = nats["spec"]["containers"].pop()
    for index in range(3):
        config = guide.nats_config(f"0.0.0.0:{4222 + index}", routes, index, Path("/data"), Path("/config"))
        # The test's own client connects to the pod's address, which the certificate does not cover.
        files[f"{index}.conf"] = f"{config}\nallow_non_tls: true\n"
        nats["spec"]["containers"].append(
            {**container, "name": f"nats-{index}", "args": ["-c", f"/config/{index}.conf"]}
        )
    arguments = f"--access rhio --secret {guide.password} --port :9000 --cert /config/tls.crt --key /config/tls.key"
    arguments += " --quiet posix --sidecar /metadata /data"
    s3 = manifests.server_pod("s3", cluster.settings.s3_image, 9000, arguments.split(), VOLUMES)
    services = [manifests.service("nats", 4222, 7422), manifests.service("s3", 9000)]
    namespace.apply(manifests.secret("servers", files), *services, nats, s3)
    namespace.kubectl("wait", "--for=condition=Ready", "pod/nats", "pod/s3", "--timeout=280s")


def open_terminal(guide: Guide, site: str, namespace: Namespace) -> Shell:
    cluster = namespace.cluster
    config = json.loads(cluster.kubectl("config", "view", "--minify", "--flatten", "--output=json"))
    config["contexts"][0]["context"]["namespace"] = namespace.name
    kubeconfig = cluster.folder / f"{site}.kubeconfig"
    kubeconfig.write_text(json.dumps(config))
    environment = {
        **cluster.environment,
        **guide.nats_login(namespace.address(namespace.get("pod/nats"), 4222)),
        "HOME": str(cluster.folder),
        "KUBECONFIG": str(kubeconfig),
        "PATH": f"{os.environ['PATH']}:{tool('nats').parent}",
        "S3_ADDRESS": namespace.address(namespace.get("pod/s3"), 9000),
    }
    return Shell(site, ["env", "-C", str(cluster.folder)], environment)


def s3_request(terminal: Shell, method: str, path: str) -> str:
    return terminal.run(
        "curl --silent --show-error --fail-with-body --cacert ca.crt --connect-to ::$S3_ADDRESS "
        "--aws-sigv4 aws:amz:us-east-1:s3 --user rhio:$(cat s3-secret-key) "
        f"--header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' --request {method} https://s3:9000/{path}"
    )


@pytest.mark.node
def test_the_production_guide_moves_a_site_there_and_back(cluster):
    namespaces = [cluster.namespace(site) for site in SITES]
    guide = guide_for(cluster, namespaces[0])
    guide.write_files(cluster.folder, ["nats", "s3", *(f"rhio-http.{each.name}.svc" for each in namespaces)])
    namespaces[0].apply(monitoring_crd("ServiceMonitor"), monitoring_crd("PrometheusRule"))
    terminals = []
    for site, namespace in zip(SITES, namespaces, strict=True):
        start_servers(guide, namespace)
        terminal = open_terminal(guide, site, namespace)
        terminal.wait_for_jetstream()
        terminals.append(terminal)
    s3_request(terminals[0], "PUT", "files")

    guide.follow({"At both sites": terminals, "In Berlin": terminals[:1], "In Hamburg": terminals[1:]})

    for terminal in terminals:
        guide.check_health(terminal)
        terminal.check_streams(is_active=terminal.site == "berlin")
        assert s3_request(terminal, "GET", "files/invoice.txt").encode() == INVOICE
        terminal.run("kubectl get servicemonitor/rhio prometheusrule/rhio networkpolicy/rhio")
        terminal.run(f"grep -Eqx '[0-9a-f]{{64}}' {terminal.site}-private-key")
        terminal.run(f"grep -q public_key {terminal.site}-peers.yaml")
