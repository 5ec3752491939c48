"""TLS and the token on the HTTP port."""

from typing import Any

import objects
from common import KUBERNETES, check, say
from rendering import Chart, only

TOKEN = "api.existingSecret=token,api.requireToken=true"
TLS = "api.tls.existingSecret=tls"


def render(chart: Chart, *values: str) -> Any:
    return chart.render_all("--set", ",".join(["serviceMonitor.enabled=true", *values]))


def daemon(found: Any) -> Any:
    return only(found, "Deployment")["spec"]["template"]["spec"]


def schemes(found: Any) -> list[str]:
    container = daemon(found)["containers"][0]
    return [container[f"{probe}Probe"]["httpGet"].get("scheme", "") for probe in ("startup", "liveness", "readiness")]


def secret_files(pod: Any) -> dict[str, str]:
    """For each variable that names a mounted file, its source as SECRET/KEY."""
    container = pod["containers"][0]
    secrets = {volume["name"]: volume.get("secret", {}) for volume in pod["volumes"]}
    files = {
        f"{mount['mountPath']}/{item['path']}": f"{secrets[mount['name']]['secretName']}/{item['key']}"
        for mount in container["volumeMounts"]
        for item in secrets[mount["name"]].get("items", [])
    }
    return {each["name"]: files[each["value"]] for each in container["env"] if each["value"] in files}


def check_generated_token(chart: Chart) -> None:
    def made(found: Any) -> list[str]:
        pods = [item["spec"]["template"]["spec"] for item in found if item["kind"] == "Job"]
        return [pod["containers"][0]["args"][2] for pod in pods if pod["containers"][0]["name"] == "keygen"]

    name = "link-rhio-api-token"
    for values in ("", "privateKey.existingSecret=key", "api.requireToken=true"):
        found = render(chart, *filter(None, [values]))
        check(name in made(found) and name in only(found, "Role")["rules"][0]["resourceNames"], f"{values}: no token")
        check(secret_files(daemon(found)) == {"RHIO_API__TOKEN_FILE": f"{name}/token"}, f"{values}: it is not used")
        check("token" not in str(only(found, "ConfigMap", "link-rhio")), "the ConfigMap names a file older pods lack")
    check(secret_files(only(render(chart), "Pod")["spec"]) == {"RHIO_API__TOKEN_FILE": f"{name}/token"}, "helm test")
    own = ("api.existingSecret=a", "config.api.token=a", "extraEnv[0].name=RHIO_API__TOKEN,extraEnv[0].value=a")
    for values in own:
        check(name not in made(render(chart, values)), f"a token is made beside {values}")
    say("a hook makes the API token, unless the values have one")


def check_all(chart: Chart, custom: Any) -> None:
    check_generated_token(chart)
    plain, secured = render(chart), render(chart, TOKEN, TLS)
    objects.validate(secured, KUBERNETES[-1], custom, "secured")
    objects.restricted(secured, "secured")
    objects.references(secured, "secured")
    before, after = (only(found, "ConfigMap", "link-rhio") for found in (plain, secured))
    check(before == after, "the ConfigMap names files that older pods lack")
    check((schemes(plain), schemes(secured)) == ([""] * 3, ["HTTPS"] * 3), "a probe has the wrong scheme")

    token = {"RHIO_API__TOKEN_FILE": "token/token"}
    pair = {"RHIO_API__TLS__CERT": "tls/tls.crt", "RHIO_API__TLS__KEY": "tls/tls.key"}
    check(secret_files(daemon(secured)) == {**token, **pair}, "the daemon lacks a file")
    test = only(secured, "Pod")["spec"]
    check(secret_files(test) == {**token, "SSL_CERT_FILE": "tls/ca.crt"}, "helm test lacks a file")
    check("tls.key" not in str(test), "helm test mounts the certificate's key")
    check("https://link-rhio-http.messaging.svc:3000" in test["containers"][0]["args"], "helm test has the wrong URL")
    scrape = only(secured, "ServiceMonitor")["spec"]["endpoints"][0]
    verified = {"serverName": "link-rhio-http.messaging.svc", "ca": {"secret": {"name": "tls", "key": "ca.crt"}}}
    check((scrape["scheme"], scrape["tlsConfig"]) == ("https", verified), f"the scrape is not verified: {scrape}")

    public = render(chart, TLS, "api.tls.caKey=,livenessProbe.httpGet.port=9000,readinessProbe.httpGet.port=3000")
    check("ca.crt" not in str(public), "an empty api.tls.caKey still needs ca.crt")
    check(schemes(public) == ["HTTPS", "", "HTTPS"], "probes are not told apart by their port")
    own_files = render(chart, "config.api.tls.cert=/c,config.api.tls.key=/k")
    check(schemes(own_files) == ["HTTPS"] * 3, "the probes ignore config.api.tls")
    check(all(item["kind"] != "Pod" for item in render(chart, TOKEN)), "helm test sends the token without TLS")
    reloaded = render(chart, "api.existingSecret=token,config.api.require_token=true")
    check("require_token" in str(only(reloaded, "ConfigMap", "link-rhio")), "config.api.require_token is dropped")
    check("require_token" not in str(only(reloaded, "ConfigMap", "link-rhio-check")), "the hook lacks the token")
    say("probes, scrapes and helm test follow api.tls and api.requireToken")
