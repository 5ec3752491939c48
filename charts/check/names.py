"""Both charts accept every legal name: ones that YAML reads as another type, dotted ones, and the longest."""

import json
import re
from pathlib import Path
from typing import Any

import yaml
from common import CHART, KUBERNETES, check, say
from operator_chart import OPERATOR
from rendering import IMAGE, Chart

NOT_STRINGS = ["2024", "true", "1e3", "null"]
# Helm allows 53 characters, and the daemon's chart truncates at 50.
RELEASES = ["1.5", "9" * 53, "a" * 49 + ".bcd", "a" * 48 + "--bcd"]
LABEL = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?"
NAMES = {
    CHART: """
        nameOverride fullnameOverride serviceAccount.name priorityClassName runtimeClassName service.loadBalancerClass
        privateKey.existingSecret privateKey.key blobs.existingClaim relay.tls.existingSecret
        nats.auth.existingSecret nats.auth.keys.password nats.tls.existingSecret nats.tls.keys.ca
        s3.auth.existingSecret s3.auth.keys.secretKey s3.tls.existingSecret s3.tls.keys.ca
        api.existingSecret api.key api.tls.existingSecret api.tls.caKey
        s3Gateway.existingSecret s3Gateway.keys.secretKey
        serviceMonitor.namespace prometheusRule.namespace grafanaDashboard.namespace
    """,
    OPERATOR: "nameOverride fullnameOverride serviceAccount.name priorityClassName watchNamespace",
}
EVERY_OBJECT = {
    "config": {"s3": {"endpoint": "http://s3:7070"}, "s3_gateway": {"buckets": {"lake": "a/lake"}}},
    "s3Gateway": {"existingSecret": "keys"},
    "service": {"type": "LoadBalancer"},
    "networkPolicy": {"enabled": True, "httpFrom": [{"podSelector": {}}]},
    "relay": {"enabled": True, "nodes": ["a" * 64], "urls": ["https://relay.example.org"]},
    "podDisruptionBudget": {"enabled": True},
    "serviceMonitor": {"enabled": True},
    "prometheusRule": {"enabled": True},
    "grafanaDashboard": {"enabled": True},
}


def check_metadata(item: dict[str, Any]) -> None:
    kind, name = item["kind"], item["metadata"]["name"]
    pattern = rf"(?=[a-z]){LABEL}" if kind == "Service" else rf"{LABEL}(\.{LABEL})*"
    limit = 63 if kind in ("Service", "Job") else 253
    check(re.fullmatch(pattern, name) and len(name) <= limit, f"a {kind} cannot be named {name}")
    for value in item["metadata"]["labels"].values():
        check(re.fullmatch(r"\w([-.\w]{0,61}\w)?", value), f"{kind} {name} has the label value {value}")


def render(chart: Chart, folder: Path, release: str, namespace: str, *options: str) -> None:
    done = chart.run("template", release, folder, "-n", namespace, "--kube-version", KUBERNETES[-1], *IMAGE, *options)
    check(done.returncode == 0, f"{folder.name} as {release}:\n{done.stderr}")
    found = [item for item in yaml.load_all(done.stdout, yaml.CSafeLoader) if item]
    # PyYAML and Kubernetes disagree on what a number is, so this reads the text. Other fields are rightly true or null.
    if release not in ("true", "null"):
        bare = re.findall(rf"^.*[:-] (?:{re.escape(release)}\.)?{re.escape(release)}$", done.stdout, re.MULTILINE)
        check(not (release[0].isdigit() and bare), f"{folder.name}: not quoted: {bare}")
    for item in found:
        check_metadata(item)
        check(item["metadata"].get("namespace", namespace) == namespace, f"{item['kind']} is not in {namespace}")
    services = {item["metadata"]["name"] for item in found if item["kind"] == "Service"}
    used = set(re.findall(rf"([-.\w]+)\.{namespace}\.svc", done.stdout))
    used |= set(re.findall(r"([-.\w]+-http)[\":]", done.stdout))
    check(used <= services, f"{folder.name} as {release}: there is no Service {used - services}")


def check_all(chart: Chart, work: Path) -> None:
    file = work / "names-values.json"
    file.write_text(json.dumps(EVERY_OBJECT))
    for folder, options in ((CHART, ["--values", str(file)]), (OPERATOR, [])):
        for name in NOT_STRINGS:
            values = ",".join(f"{path}={name}" for path in NAMES[folder].split())
            render(chart, folder, name, name, *options, "--set-string", values)
        for release in RELEASES:
            render(chart, folder, release, "9" * 63, *options)
    render(chart, CHART, "2024", "2024", "--set", f"secretKey={'a' * 64},config.api.token={'a' * 32}")
    say("both charts accept names such as 2024, true and 1.5, and the longest")
