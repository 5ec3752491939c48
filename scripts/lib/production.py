"""Follows the production guide for one platform, and provides what it requires of a site.

The platform's page runs first, and then the commands of docs/guides/production.md. The first line of an `sh` block
says where it runs. The first block sets up the shell, so it precedes each of the others. A `text` block shows how the
output ends, and the `conf` blocks have the NATS users and the leaf node port.
"""

import base64
import json
import re
import secrets
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from lib.pages import ROOT, Step, normalise, parse

SITES = ("berlin", "hamburg")
TIMEOUT_SECONDS = 300
# A block of only these commands changes nothing, and is repeated until it succeeds. Any other runs once.
READ_ONLY = re.compile(r"#|curl |rhio (check|status|verify|promote .*--dry-run)")
ORDERS = ["order 1", "order 2", "order 3"]
# With more than ten streams, status abbreviates its lists.
OTHER_STREAMS = """
for number in {1..9}; do nats stream add log-$number --subjects log-$number --defaults; done
nats stream add jobs --subjects jobs --retention work --replicas 3 --defaults
nats pub --jetstream jobs 'job 1'
nats kv add settings
nats kv put settings colour green
"""
INVOICE = b"Invoice 1, paid\n"


@dataclass
class Shell:
    """A reader's terminal. `launcher` is the command that starts a program there."""

    site: str
    launcher: Sequence[str]
    environment: Mapping[str, str]

    def run(self, script: str, retry: bool = False) -> str:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            done = subprocess.run(
                [*self.launcher, "bash", "-euo", "pipefail", "-c", script],
                env=self.environment,
                input="",
                capture_output=True,
                text=True,
                timeout=TIMEOUT_SECONDS,
            )
            if done.returncode == 0:
                return done.stdout
            if not retry or time.monotonic() > deadline:
                raise AssertionError(f"{script}\n--- failed in {self.site}:\n{done.stdout}{done.stderr}")
            time.sleep(2)

    def wait_for_jetstream(self) -> None:
        self.run("nats stream add probe --subjects probe --replicas 3 --defaults; nats stream rm -f probe", retry=True)

    def check_streams(self, is_active: bool) -> None:
        """Reads the streams without rhio. `orders` must hold each order of the guide once, in order."""
        for sequence, order in enumerate(ORDERS, 1):
            stored = json.loads(self.run(f"nats stream get orders {sequence} --json"))
            assert base64.b64decode(stored["data"]).decode() == order, f"{self.site} has {stored}"
        for stream, count in {"orders": len(ORDERS), "jobs": 1, "KV_settings": 1}.items():
            info = json.loads(self.run(f"nats stream info {stream} --json"))
            assert info["state"]["messages"] == count, f"{self.site} has {info}"
            assert ("mirror" not in info["config"]) == is_active, f"{self.site} has {info}"
            assert stream == "KV_settings" or info["config"]["num_replicas"] == 3, f"{self.site} has {info}"


class Guide:
    def __init__(self, page: str) -> None:
        shared = (ROOT / "docs/guides/production.md").read_text("utf-8")
        before, users, between, leafnodes, after = re.split(r"```conf\n(.*?)```", shared, flags=re.DOTALL)
        self.password = f"secret-{secrets.token_hex(8)}"
        self.users = users.replace("…", self.password)
        self.leafnodes = leafnodes
        self.preamble, *self.steps = parse(page + before + between + after)

    def write_files(self, folder: Path, names: Sequence[str]) -> None:
        """Writes the files that the reader brings. One certificate covers all `names`."""
        request = "openssl req -x509 -newkey rsa:2048 -nodes"
        alternatives = ",".join(f"DNS:{name}" for name in names)
        for command in (
            f"{request} -subj /CN=ca -keyout ca.key -out ca.crt",
            f"{request} -subj /CN=site -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key "
            f"-addext subjectAltName={alternatives} -addext basicConstraints=CA:FALSE",
        ):
            subprocess.run(command.split(), cwd=folder, check=True, capture_output=True, timeout=TIMEOUT_SECONDS)
        for name in ("nats-password", "s3-secret-key"):
            (folder / name).write_text(f"{self.password}\n")

    def nats_config(self, listen: str, routes: Sequence[str], index: int, store: Path, certificates: Path) -> str:
        """For the server whose cluster address is `routes[index]`. The leaf port has the client port's offset."""
        host, _, port = listen.rpartition(":")
        leafnodes = self.leafnodes.replace("port: 7422", f'listen: "{host}:{int(port) - 4222 + 7422}"')
        leafnodes = leafnodes.replace("/etc/nats", str(certificates)).replace("tls {", "tls { timeout: 60,")
        return f"""
            server_name: nats-{index}
            listen: "{listen}"
            jetstream {{ store_dir: "{store}/{index}" }}
            tls {{ cert_file: "{certificates}/tls.crt", key_file: "{certificates}/tls.key", timeout: 60 }}
            cluster {{ name: site, listen: "{routes[index]}", routes: {[f"nats://{each}" for each in routes]} }}
            authorization {{ timeout: 60, {self.users} }}
            {leafnodes}
        """

    def nats_login(self, address: str) -> dict[str, str]:
        return {"NATS_URL": address, "NATS_USER": "app", "NATS_PASSWORD": self.password, "NATS_TIMEOUT": "30s"}

    def follow(self, places: Mapping[str, Sequence[Shell]]) -> None:
        places["In Berlin"][0].run(OTHER_STREAMS)
        for step in self.steps:
            for shell in places[step.commands.splitlines()[0].removeprefix("# ")]:
                self.run(step, shell)

    def check_health(self, shell: Shell) -> None:
        """Both commands also succeed with warnings. The guide must leave none, except for the idle direction."""
        script = """
            status=$(rhio status) || true; echo "$status"; grep -q 'no problems$' <<<"$status"
            report=$(rhio check); echo "$report"
            test -z "$(grep '^warn' <<<"$report" | grep -v 'matches nothing now')"
        """
        shell.run(self.preamble.commands + script, retry=True)

    def run(self, step: Step, shell: Shell) -> None:
        preamble = self.preamble.commands
        if shell.site == "hamburg":
            preamble = preamble.replace("SITE=berlin PEER=hamburg", "SITE=hamburg PEER=berlin")
        print(f"--- {shell.site}\n{step.commands}", flush=True)
        output = shell.run(preamble + step.commands, retry=all(map(READ_ONLY.match, step.commands.splitlines())))
        print(output, flush=True)
        assert normalise(output).endswith(normalise(step.shown)), f"the page shows: {step.shown}"
