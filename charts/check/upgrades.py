"""`helm upgrade --reuse-values`, which renders the new templates with the defaults of a released chart."""

import shutil
from pathlib import Path
from typing import Any

import cluster
import yaml
from api_access import daemon, secret_files
from availability import ROLLING, toleration_seconds
from common import CHART, KEY_A, KUBERNETES, check, say
from rendering import IMAGE, Chart, component, only

TOKEN_SECRET = "link-rhio-api-token"
RELAY = ["--set", "relay.enabled=true,relay.tls.existingSecret=relay-tls", "--set", f"relay.nodes={{{KEY_A}}}"]


def render(chart: Chart, copy: Path, version: str, *values: str) -> list[Any]:
    shutil.copy(CHART / "ci" / "released" / f"{version}.yaml", copy / "values.yaml")
    image = IMAGE if version != "0.2.0" else []
    done = chart.run("template", "link", copy, "--kube-version", KUBERNETES[-1], "--is-upgrade", *image, *values)
    check(done.returncode == 0, f"the values of {version} are refused:\n{done.stderr}")
    return [item for item in yaml.safe_load_all(done.stdout) if item]


def check_defaults(version: str, objects: list[Any]) -> None:
    deployment = only(objects, "Deployment")
    found = (deployment["spec"]["replicas"], deployment["spec"]["strategy"], toleration_seconds(deployment))
    check(found == (1, ROLLING, [10, 10]), f"with the values of {version}: {found}")
    check(sum(item["kind"] == "Job" for item in objects) == 3, f"the values of {version} turn a hook off")


def check_token(version: str, objects: list[Any]) -> None:
    """A hook of the upgrade makes the token, and the new pods read it."""
    jobs = [item for item in objects if item["kind"] == "Job" and TOKEN_SECRET in str(item["spec"])]
    hooks = [job["metadata"]["annotations"]["helm.sh/hook"] for job in jobs if component(job) == "keygen"]
    check(any("pre-upgrade" in hook for hook in hooks), f"an upgrade from {version} makes no token")
    token = secret_files(daemon(objects)).get("RHIO_API__TOKEN_FILE")
    check(token == f"{TOKEN_SECRET}/token", f"after an upgrade from {version}, the token is {token}")


def check_relay(chart: Chart, copy: Path, version: str) -> None:
    """Released charts stored `requireBoundLogin: false` as their default, so it is no choice of the user."""

    def requires_bound_login(*values: str) -> bool:
        objects = render(chart, copy, version, *RELAY, *values)
        config = only([item for item in objects if component(item) == "relay"], "ConfigMap")["data"]["config.yaml"]
        return yaml.safe_load(config)["relay"]["require_bound_login"] is True

    check(requires_bound_login(), f"with the values of {version}, the relay admits unbound logins")
    check(not requires_bound_login("--set", "relay.allowUnboundLogin=true"), "relay.allowUnboundLogin has no effect")


def check_all(chart: Chart, binary: str, work: Path) -> None:
    copy = work / "reused"
    shutil.copytree(CHART, copy)
    for file in sorted((CHART / "ci" / "released").glob("*.yaml")):
        objects = render(chart, copy, file.stem)
        check_defaults(file.stem, objects)
        check_token(file.stem, objects)
    for version in ("0.3.0", "0.6.0"):
        check_relay(chart, copy, version)
    check_token("0.6.0", render(chart, copy, "0.6.0", "--set", "privateKey.existingSecret=key"))
    upgraded = [item for item in render(chart, copy, "0.6.0") if component(item) == "daemon"]
    cluster.run_one("upgraded-from-0.6.0", upgraded, binary, work)
    say("the values of released charts get the new defaults, a closed relay, and an API that only the new token opens")
