"""Replicas, update strategy, scheduling and hooks, as rendered."""

from typing import Any

import yaml
from common import CHART, check, say
from rendering import Chart, only

ROLLING = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}


def toleration_seconds(deployment: dict[str, Any]) -> list[int]:
    return [each.get("tolerationSeconds") for each in deployment["spec"]["template"]["spec"]["tolerations"]]


def replicas(chart: Chart) -> None:
    claim = ["--set", "blobs.existingClaim=blobs"]
    extra_claim = ["--set", "extraVolumes[0].name=a,extraVolumes[0].persistentVolumeClaim.claimName=a"]
    own = ["--set", "tolerations[0].key=node.kubernetes.io/unreachable,tolerations[0].tolerationSeconds=77"]
    for arguments, strategy, seconds, budgets in (
        ([], ROLLING, [10, 10], 0),
        (["--set", "replicaCount=2"], ROLLING, [10, 10], 1),
        (["--set", "replicaCount=2,podDisruptionBudget.enabled=false"], ROLLING, [10, 10], 0),
        (claim, {"type": "Recreate"}, [300, 300], 0),
        (extra_claim, {"type": "Recreate"}, [300, 300], 0),
        ([*claim, "--set", "replicaCount=2,claimAccessMode=ReadWriteMany"], ROLLING, [10, 10], 1),
        (["--set", "strategy.type=Recreate,lostNodeTolerationSeconds=0"], {"type": "Recreate"}, [0, 0], 0),
        (own, ROLLING, [77, 10], 0),
    ):
        objects = chart.render(*arguments)
        deployment = only(objects, "Deployment")
        found = (
            deployment["spec"]["strategy"],
            toleration_seconds(deployment),
            sum(item["kind"] == "PodDisruptionBudget" for item in objects),
        )
        check(found == (strategy, seconds, budgets), f"strategy, tolerations and budgets with {arguments}: {found}")
    for count in (1, 2):
        objects = chart.render("--set", f"replicaCount={count}")
        variables = only(objects, "Deployment")["spec"]["template"]["spec"]["containers"][0]["env"]
        check({"name": "RHIO_HA__ENABLED", "value": "true"} in variables, f"{count} replicas run without the lease")
        config = yaml.safe_load(only(objects, "ConfigMap")["data"]["config.yaml"])
        check(("ha" in config) == (count > 1), "a pod of 0.2 must be able to start with one replica only")
    say("updates roll and tolerations are short, unless a ReadWriteOnce claim is mounted")


def addresses(chart: Chart) -> None:
    balancer = "service.type=LoadBalancer,service.port=9200,service"
    for values, expected in {
        "service.port=9200": "link-rhio.messaging.svc:9200",
        "service.port=9200,service.clusterIP=None": "link-rhio.messaging.svc:9102",
        f"{balancer}.loadBalancerIP=2001:db8::1": "[2001:db8::1]:9200",
        rf"{balancer}.annotations.external-dns\.alpha\.kubernetes\.io/hostname=a.example.org": "a.example.org:9200",
        "config.network.addresses={b.example.org}": "b.example.org",
    }.items():
        config = yaml.safe_load(only(chart.render("--set", values), "ConfigMap")["data"]["config.yaml"])
        check(config["network"]["addresses"] == [expected], f"network.addresses with {values}: {config['network']}")
    say("invites name an address that survives pod restarts")


def forwarding(chart: Chart) -> None:
    objects = chart.render("--values", CHART / "ci" / "everything-values.yaml")
    policy = only(objects, "NetworkPolicy")["spec"]
    peers = [{"podSelector": only(objects, "Deployment")["spec"]["selector"]}]
    ports = [{"port": 9200, "protocol": "UDP"}]
    check({"from": peers, "ports": ports} in policy["ingress"], "the NetworkPolicy keeps standbys from the leader")
    check({"to": peers, "ports": ports} in policy["egress"], "the NetworkPolicy keeps standbys from forwarding")
    say("the NetworkPolicy lets standbys forward to the leader")


def determinism(chart: Chart) -> None:
    """Equal values render equal text, and a Job or Pod with another spec has another name."""
    for arguments in ([], ["--values", CHART / "ci" / "everything-values.yaml"]):
        check(len({chart.template(*arguments).stdout for _ in range(5)}) == 1, f"renderings differ with {arguments}")
    check(all(item["kind"] != "Secret" for item in chart.render_all()), "the defaults render a Secret")
    specs: dict[str, Any] = {}
    for values in ("image.tag=a", "image.tag=b", "config.name=a", "commonLabels.a=b", "resources.limits.cpu=1"):
        for item in chart.render_all("--set", values):
            if item["kind"] in ("Job", "Pod"):
                name = item["metadata"]["name"]
                check(specs.setdefault(name, item["spec"]) == item["spec"], f"{values} changes the immutable {name}")
    longest = chart.render_all("--set", f"fullnameOverride={'a' * 63},networkPolicy.enabled=true")
    check(all(len(item["metadata"]["name"]) <= 63 for item in longest), "a name has more than 63 characters")
    say("rendering is deterministic, contains no key, and renames what cannot be updated")


def examples(chart: Chart) -> None:
    folder = CHART / "examples"
    for file in [*folder.glob("two-sites/*.yaml"), *folder.glob("split/*.yaml")]:
        chart.render("--values", file)
    values = yaml.safe_load((folder / "sidecar" / "nats-chart-values.yaml").read_text())["podTemplate"]
    pod = next(yaml.safe_load_all((folder / "sidecar" / "nats.yaml").read_text()))["spec"]["template"]["spec"]
    same = values["merge"]["spec"]["initContainers"] == pod["initContainers"]
    same = same and all(patch["value"] in pod["volumes"] for patch in values["patch"])
    check(same, "the two forms of the sidecar recipe differ")
    say("the examples render, and both forms of the sidecar are the same")
