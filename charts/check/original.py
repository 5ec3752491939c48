"""Values of the original rhio's chart. What depends on a cluster is in dev/kubernetes/tests/test_original_chart.py."""

import base64
import shutil
from pathlib import Path
from typing import Any

import yaml
from common import CHART, KEY_A, check, say
from rendering import Chart, only

# The default values of its chart, which `helm upgrade --reuse-values` puts in place of ours.
DEFAULTS = CHART / "ci" / "original" / "defaults.yaml"
SITE = CHART / "ci" / "original-values.yaml"
SELECTOR = {"app.kubernetes.io/name": "rhio", "app.kubernetes.io/instance": "link"}


def config(objects: list[Any]) -> Any:
    return yaml.safe_load(only(objects, "ConfigMap", "link-rhio")["data"]["config.yaml"])


def key_secret(objects: list[Any]) -> tuple[str, str]:
    volumes = only(objects, "Deployment")["spec"]["template"]["spec"]["volumes"]
    secret = next(volume["secret"] for volume in volumes if volume["name"] == "private-key")
    return secret["secretName"], secret["items"][0]["key"]


def reused_defaults(chart: Chart, work: Path) -> None:
    ours, copied = (yaml.safe_load((CHART / file).read_text()) for file in ("values.yaml", "files/defaults.yaml"))
    stale = sorted(key for key in {*ours, *copied} if ours.get(key) != copied.get(key))
    check(not stale, f"files/defaults.yaml differs from values.yaml in {stale}")
    copy = work / "original"
    shutil.copytree(CHART, copy)
    shutil.copyfile(DEFAULTS, copy / "values.yaml")
    # Helm merges this one default of ours into a values file's probe.
    common = ["--is-upgrade", "--set", "readinessProbe.failureThreshold=3"]
    ours_too = ["--set", "networkPolicy.enabled=true,hooks.checkConfig=false,config.access=open,replicaCount=2"]
    for more in ([], ["--values", str(SITE)], ["--values", str(SITE), *ours_too]):
        reused = chart.template(*common, *more, chart=copy)
        given = chart.template("--values", DEFAULTS, *common, *more)
        check(reused.returncode == given.returncode == 0, f"the original's defaults:\n{reused.stderr}{given.stderr}")
        check(reused.stdout == given.stdout, f"the original's defaults render differently when reused, with {more}")
    say("the original's defaults render the same from a values file and with --reuse-values")


def layout(chart: Chart) -> None:
    objects = chart.render_all("--values", DEFAULTS, "--values", SITE)
    deployment = only(objects, "Deployment", "link-rhio")["spec"]
    check(deployment["selector"] == {"matchLabels": SELECTOR}, f"the selector is {deployment['selector']}")
    container = deployment["template"]["spec"]["containers"][0]
    probes = [container[probe]["httpGet"]["path"] for probe in ("livenessProbe", "readinessProbe")]
    check(probes == ["/livez", "/readyz"], f"the original's probes became {probes}")
    service = only(objects, "Service", "link-rhio")["spec"]
    ports = [(port["name"], port["port"], port.get("nodePort"), port["targetPort"]) for port in service["ports"]]
    expected = [("network", 9200, 31001, "quic"), ("http", 8080, None, "unrouted")]
    check((service["type"], ports) == ("NodePort", expected), f"the Service is a {service['type']} with {ports}")

    check(key_secret(objects) == ("link-key", "secretKey"), f"the key comes from {key_secret(objects)}")
    stored = base64.b64decode(only(objects, "Secret", "link-key")["data"]["secretKey"]).decode()
    check(stored == KEY_A, "secretKey is not in its Secret")
    public = yaml.safe_dump([item for item in objects if item["kind"] != "Secret"])
    check("s3cret" not in public and KEY_A not in public, "a password or the key is outside a Secret")

    for values in (["--values", str(DEFAULTS)], ["--set", "fromOriginal=true"]):
        objects = chart.render_all(*values)
        check(only(objects, "Deployment")["spec"]["selector"]["matchLabels"] == SELECTOR, f"the selector with {values}")
        check(key_secret(objects) == ("link-key", "secretKey"), f"the key with {values}")
        check(all(item["kind"] != "Secret" for item in objects), f"{values} would overwrite the stored key")
        retained = only(objects, "Role")["rules"][0]["resourceNames"]
        check(retained == ["link-key", "link-rhio-api-token"], f"{values} leaves the key to pruning")

    long = "a" * 63
    objects = chart.render_all("--values", DEFAULTS, "--set", f"fullnameOverride={long}")
    for kind in ("Deployment", "Service", "ServiceAccount"):
        only(objects, kind, long)
    check(all(len(item["metadata"]["name"]) <= 63 for item in objects), "a name has more than 63 characters")
    say("the original's values keep its selector, names, ports and key, and its passwords go into a Secret")


def precedence(chart: Chart) -> None:
    for values, key, expected in (
        ("configuration.http_bind_port=null", "http_bind_port", 8080),
        ("config.http_bind_port=3001", "http_bind_port", 3001),
        ("config.network_id=new", "network_id", "new"),
        ("config.network_id=same,configuration.network_id=same", "network_id", "same"),
        ("configuration.nats.endpoint=old:4222", "nats", {"endpoint": "old:4222"}),
        ("debug=DEBUG", "log_level", "DEBUG"),
    ):
        found = config(chart.render("--values", DEFAULTS, "--set", values))[key]
        check(found == expected, f"{key} is {found} with {values}")
    say("of an old and a new value, the one that is not a default applies")


def image(chart: Chart) -> None:
    done = chart.template("--values", DEFAULTS, "--set", "image.repository=ghcr.io/hiro-microdatacenters-bv/rhio")
    check("names the image of the original rhio" in done.stderr, f"no clear error for its image:\n{done.stderr}")
    say("the original's image is refused")


def everything(chart: Chart, work: Path) -> None:
    reused_defaults(chart, work)
    layout(chart)
    precedence(chart)
    image(chart)
