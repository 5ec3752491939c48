"""Values: accepted, refused, explained, and what becomes of them."""

import base64
import json
import re
import shutil
import subprocess

import yaml
from common import CHART, KEY_A, KUBERNETES, ROOT, check, clean_environment, say
from rendering import IMAGE, only


def lint(chart):
    for file in [None, *sorted(CHART.glob("ci/*-values.yaml"))]:
        done = chart.run(
            "lint", "--strict", "--kube-version", KUBERNETES[-1], CHART, *IMAGE, *(["--values", file] if file else [])
        )
        check(done.returncode == 0, f"helm lint --strict {file or ''}:\n{done.stdout}{done.stderr}")
    say("helm lint --strict: well, with the defaults and every values file")


def versions():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    cargo = re.search(
        r'^\[workspace\.package\][^\[]*?^version = "(.*?)"', (ROOT / "Cargo.toml").read_text(), re.M | re.S
    )[1]
    check(chart["version"] == chart["appVersion"] == cargo, f"Chart.yaml is not of version {cargo}, as Cargo.toml is")
    say(f"chart and rhio are both {cargo}")


def bad_values(chart):
    files = sorted(CHART.glob("ci/bad/*.yaml"))
    for file in files:
        expected = re.match(r"# expected: (.*)", file.read_text())[1]
        done = chart.template("--values", file)
        check(done.returncode != 0, f"{file.name} was accepted")
        # Before version 3.18 helm wrote config.nodes.0 and not /config/nodes/0.
        named = expected in done.stderr or expected.lstrip("/").replace("/", ".") in done.stderr
        check(named, f"{file.name} was refused without naming '{expected}':\n{done.stderr}")
    done = chart.run("template", "link", CHART, "--kube-version", KUBERNETES[-1])
    check("image.repository is required" in done.stderr, f"no clear error without an image:\n{done.stderr}")
    say(f"{len(files)} values files with mistakes: each was refused with a message that names the mistake")


def leaves(value, path=""):
    if isinstance(value, dict) and value:
        for key, inner in value.items():
            yield from leaves(inner, f"{path}.{key}" if path else key)
    else:
        yield path


def readme():
    """Every value is in README.md, and README.md has none that does not exist."""
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    text = (CHART / "README.md").read_text()
    documented = set(re.findall(r"^\| `([^`]+)` \|", text, re.M))

    # Maps whose keys are the user's or Kubernetes' are explained as one value.
    def known(leaf):
        return any(leaf == name or leaf.startswith(name + ".") for name in documented)

    missing = [leaf for leaf in leaves(values) if not known(leaf)]
    check(not missing, f"README.md does not explain {', '.join(missing)}")
    paths = set(leaves(values))
    paths |= {".".join(p.split(".")[:n]) for p in paths for n in range(1, p.count(".") + 2)}
    schema = json.loads((CHART / "values.schema.json").read_text())
    wrong = [name for name in documented if name not in paths and not in_schema(schema, name)]
    check(not wrong, f"README.md explains values that do not exist: {', '.join(wrong)}")
    unknown = [leaf for leaf in leaves(values) if not in_schema(schema, leaf)]
    check(not unknown, f"values.schema.json does not know {', '.join(unknown)}")
    say(f"{len(paths)} values are in README.md and in values.schema.json")


def in_schema(schema, path):
    for key in path.split("."):
        if "properties" not in schema:
            # Anything may stand here.
            return schema.get("type") == "object" or "$ref" in schema
        if key not in schema["properties"]:
            return False
        schema = schema["properties"][key]
    return True


def example_config(chart, binary, work):
    """Everything that config.example.yaml shows is accepted under `config`, and means the same to rhio."""
    lines = []
    for line in (ROOT / "config.example.yaml").read_text().splitlines():
        # A key is "#key" or "#  key"; an explanation is "# text" or "  # text".
        if re.match(r"#(\S|  )", line):
            line = line[1:]
        lines.append(line)
    config = yaml.safe_load("\n".join(lines))
    understood = len(config) > 10 and config["nats"]["credentials"]["password"] == "secret" and config["nodes"]
    check(understood, "config.example.yaml was not understood")
    # These the chart refuses, and says why.
    for key in ("private_key_path", "blobs_dir", "http_bind_address"):
        config.pop(key, None)
    config["tracing"].pop("headers")
    config["network"]["proxy"] = "http://me:sesame@proxy.example.org:3128"
    values = work / "example.yaml"
    values.write_text(yaml.safe_dump({"config": config}))
    objects = chart.render("--values", values)
    file = work / "example-config.yaml"
    file.write_text(only(objects, "ConfigMap")["data"]["config.yaml"])
    text = file.read_text()
    check(not re.search(r": ['\"]?secret\b", text), "a secret of config.example.yaml is in the ConfigMap")
    check("sesame" not in text and "proxy_file" in text, "the proxy's password is not moved into the Secret")
    mounted = work / "example-secrets"
    mounted.mkdir()
    for name, content in only(objects, "Secret", "link-rhio-credentials")["data"].items():
        (mounted / name).write_bytes(base64.b64decode(content))
    file.write_text(text.replace("/etc/rhio-config-secrets", str(mounted)))
    key = work / "example-key"
    key.touch(mode=0o600)
    key.write_text(KEY_A)
    command = [binary, "-c", file, "-k", key, "id"]
    done = subprocess.run(command, capture_output=True, text=True, env=clean_environment())
    check(done.returncode == 0, f"rhio refuses config.example.yaml as rendered:\n{done.stderr}")
    say("every key of config.example.yaml is accepted under `config`, and rhio accepts what is rendered")


def relay(chart, binary, work):
    """rhio accepts the relay's configuration."""
    objects = chart.render("--values", CHART / "ci" / "relay-values.yaml", "--show-only", "templates/relay.yaml")
    file = work / "relay-config.yaml"
    file.write_text(only(objects, "ConfigMap")["data"]["config.yaml"])
    key = work / "relay-key"
    key.touch(mode=0o600)
    key.write_text(KEY_A)
    command = [binary, "-c", file, "-k", key, "id"]
    done = subprocess.run(command, capture_output=True, text=True, env=clean_environment())
    check(done.returncode == 0, f"rhio refuses the relay's configuration as rendered:\n{done.stderr}")
    say("rhio accepts the relay's configuration as rendered")


def traces(chart):
    """The NetworkPolicy lets traces out to where the same values send them."""
    for endpoint, port in (("http://collector:4318", 4318), ("https://traces.example.org/otlp", 443)):
        objects = chart.render(
            "--set", "networkPolicy.enabled=true", "--set", f"config.tracing.otlp_endpoint={endpoint}"
        )
        rules = only(objects, "NetworkPolicy")["spec"]["egress"]
        let_out = [ports.get("port") for rule in rules for ports in rule.get("ports", [])]
        check(port in let_out, f"the NetworkPolicy cuts off traces to {endpoint}: {let_out}")
    say("the NetworkPolicy lets traces out")


def leaf_login(chart):
    """The leaf node port's own login reaches the daemon from its Secret."""
    values = "config.nats.leaf_endpoint=nats:7422,nats.leaf.existingSecret=leaf"
    variables = only(chart.render("--set", values), "Deployment")["spec"]["template"]["spec"]["containers"][0]["env"]
    source = {"secretKeyRef": {"name": "leaf", "key": "endpoint"}}
    check({"name": "RHIO_NATS__LEAF_ENDPOINT", "valueFrom": source} in variables, f"no leaf login in {variables}")
    say("the leaf node port's login comes from its Secret")


def relays(chart):
    """The NetworkPolicy lets out what goes to relays, although it names addresses and ports of other nodes."""
    values = CHART / "ci" / "everything-values.yaml"
    objects = chart.render("--values", values, "--set", "config.network.relays={https://relay.example.org:9443}")
    rules = [rule for rule in only(objects, "NetworkPolicy")["spec"]["egress"] if "to" not in rule]
    let_out = [(ports.get("port"), ports["protocol"]) for rule in rules for ports in rule["ports"]]
    # The relay itself, the proxy, and where nodes ask how they are seen from outside.
    for port in ((9443, "TCP"), (3128, "TCP"), (7842, "UDP")):
        check(port in let_out, f"the NetworkPolicy cuts off relays at {port}: {let_out}")
    say("the NetworkPolicy lets out what goes to relays")


def restarts(chart, work):
    """What restarts the pod and what does not."""

    def checksum(config, *more):
        file = work / "restart.yaml"
        file.write_text(yaml.safe_dump({"config": config, "s3Gateway": {"existingSecret": "keys"}}))
        pod = only(chart.render("--values", file, *more), "Deployment")["spec"]["template"]
        return json.dumps(pod, sort_keys=True)

    published = {"publish": {"nats_subjects": [{"subject": "a", "stream": "a"}]}, "nodes": [{"public_key": "0" * 64}]}
    before = checksum({})
    check(checksum(published) == before, "a change of nodes and publish restarts rhio, which reloads them")
    check(
        checksum(published, "--set", "restart.onEveryChange=true")
        != checksum({}, "--set", "restart.onEveryChange=true"),
        "restart.onEveryChange does not restart rhio",
    )
    reloaded = {"name": "a", "nats": {"endpoint": "a"}, "s3": {"endpoint": "http://a"}, "network": {"gossip": False}}
    check(checksum(reloaded) == before, "a change of name, nats, s3 or network.gossip restarts rhio, which reloads them")
    check(checksum({"log_level": "DEBUG"}) == before, "a change of log_level restarts rhio, which reloads it")
    changes = {
        "bind_port": 1,
        "bind_address": "0.0.0.0",
        "http_bind_port": 1,
        "http_bind_address": "0.0.0.0",
        "network_id": "a",
        "blobs_max_size": "1Gi",
        "index_max_size": "1Gi",
        "log_format": "json",
        "api.tls": {"cert": "/c", "key": "/k"},
        "s3_gateway.bind_port": 1,
        "network.relays": ["https://a"],
        "network.relay_ca": "/a",
        "network.compression": "never",
        "network.proxy": "none",
        "network.metered": True,
    }
    source = (ROOT / "crates/config/src/sections/root.rs").read_text().partition("pub fn needs_restart")[2]
    fixed_by_chart = {"private_key_path", "blobs_dir", "ha", "ha.enabled"}
    keys = set(re.findall(r'^ +\("([a-z_.0-9]+)", ', source.partition("\n    }\n")[0], re.M)) - fixed_by_chart
    check(keys == changes.keys(), f"the chart and Config::needs_restart disagree on {keys ^ changes.keys()}")
    for key, value in changes.items():
        section, _, inner = key.partition(".")
        check(checksum({section: {inner: value} if inner else value}) != before, f"{key} does not restart rhio")
    schedule = {"network": {"rate_schedule": [{"max_rate": "unlimited"}]}}
    check(checksum(schedule) == before, "a change of network.rate_schedule restarts rhio, which reloads it")
    proxies = [checksum({"network": {"proxy": f"http://me:{rest}"}}) for rest in ("a@one", "b@one", "a@two")]
    check(proxies[0] == proxies[1], "the pod template depends on the proxy's password")
    check(proxies[0] != proxies[2], "another proxy does not restart rhio")
    tokens = [{"nats": {"credentials": {"token": token}}} for token in ("a", "b")]
    check(checksum(tokens[0]) == checksum(tokens[1]), "a change of a token restarts rhio, which re-reads it")
    check(
        len({checksum(token, "--set", "restart.onEveryChange=true") for token in tokens}) == 2,
        "restart.onEveryChange does not restart rhio for a new token",
    )
    say("only the keys that cannot be reloaded restart the pod")


def notes(chart, work):
    """helm shows the notes only with a cluster at hand. A template in a copy of the chart shows them without."""
    copy = work / "notes"
    shutil.copytree(CHART, copy)
    text = '{{ include (print $.Template.BasePath "/NOTES.txt") . | toJson }}'
    template = f"kind: Notes\nmetadata: {{ name: notes }}\ntext: {text}\n"
    (copy / "templates" / "notes.yaml").write_text(template)
    for file, expected in {
        "ci/default-values.yaml": "invite --name peer > invite.txt",
        "ci/nodeport-values.yaml": "nodePort",
        "ci/everything-values.yaml": "The invite names rhio.example.org:9102.",
        "ci/patterns-values.yaml": "invite --name edge-1 ",
        "examples/two-sites/hamburg.yaml": "join - --name berlin",
    }.items():
        done = chart.template("--values", CHART / file, "--show-only", "templates/notes.yaml", chart=copy)
        check(done.returncode == 0, f"the notes with {file}:\n{done.stderr}")
        text = only([yaml.safe_load(done.stdout)], "Notes")["text"]
        check(expected in text, f"the notes with {file} lack '{expected}':\n{text}")
    say("the notes name the peer and the address that the values imply")
