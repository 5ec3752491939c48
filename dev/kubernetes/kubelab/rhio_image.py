"""rhio's image without a container engine: local binaries with the settings of the Dockerfile's last stage."""

import json
import os
import shlex
import string
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from . import oci
from .commands import ROOT, TARGET, Failure

OPERATOR = "rhio-operator"
CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"
# Where Debian, Fedora and openSUSE keep them.
SYSTEM_CERTIFICATES = (CERTIFICATES, "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem")


def dockerfile_config(build_arguments: Mapping[str, str]) -> dict[str, Any]:
    last_stage = (ROOT / "Dockerfile").read_text().replace("\\\n", " ").rpartition("\nFROM ")[2]
    variables: dict[str, str] = {}
    config: dict[str, Any] = {"Env": [oci.SEARCH_PATH, f"SSL_CERT_FILE={CERTIFICATES}"], "Labels": {}}
    for line in last_stage.splitlines()[1:]:
        instruction, _, rest = line.partition(" ")
        if instruction == "ARG":
            name, _, default = shlex.split(rest)[0].partition("=")
            variables[name] = build_arguments.get(name, default)
        elif instruction == "LABEL":
            for name, value in (pair.split("=", 1) for pair in shlex.split(rest)):
                config["Labels"][name] = string.Template(value).substitute(variables)
        elif instruction == "ENV":
            config["Env"] += shlex.split(rest)
        elif instruction == "EXPOSE":
            config["ExposedPorts"] = {port: {} for port in rest.split()}
        elif instruction == "ENTRYPOINT":
            config["Entrypoint"] = json.loads(rest)
        elif key := {"USER": "User", "WORKDIR": "WorkingDir", "STOPSIGNAL": "StopSignal"}.get(instruction):
            config[key] = rest
        elif instruction not in ("", "#", "COPY"):
            raise Failure(f"Dockerfile: {Path(__file__).name} does not support {instruction} in the last stage")
    return config


def system_certificates() -> bytes:
    for path in map(Path, SYSTEM_CERTIFICATES):
        if path.exists():
            return path.read_bytes()
    raise Failure("this machine has no CA certificates: install ca-certificates")


def operator_beside(binary: Path) -> Path | None:
    """Older releases have no operator, and a build of the daemon alone has none."""
    operator = binary.with_name(OPERATOR)
    return operator if operator.is_file() else None


def write_archive(
    path: Path, name: str, binary: Path, build_arguments: Mapping[str, str], environment: Sequence[str] = ()
) -> None:
    config = dockerfile_config(build_arguments)
    config["Env"] += environment
    user, home = config["User"], config["WorkingDir"]
    layer = oci.Layer()
    layer.add_program(config["Entrypoint"][0], binary)
    if operator := operator_beside(binary):
        layer.add_program(f"/usr/local/bin/{OPERATOR}", operator)
    layer.add(home, None, 0o755, user)
    layer.add("/usr/share/doc/rhio/copyright", (ROOT / "LICENSE").read_bytes())
    # What the Dockerfile's base image provides.
    layer.add("/tmp", None, 0o1777)
    layer.add(CERTIFICATES, system_certificates())
    layer.add("/etc/nsswitch.conf", b"passwd: files\ngroup: files\nhosts: files dns\n")
    layer.add("/etc/passwd", f"root:x:0:0::/:/sbin/nologin\nnonroot:x:{user}::{home}:/sbin/nologin\n".encode())
    layer.add("/etc/group", f"root:x:0:\nnonroot:x:{user.partition(':')[2]}:\n".encode())
    oci.write_archive(path, name, layer, config)


def release_binary() -> Path:
    """RHIO_BIN, or else the `dist` build, which this brings up to date together with the operator."""
    if named := os.environ.get("RHIO_BIN"):
        if not os.access(named, os.X_OK):
            raise Failure(f"RHIO_BIN names {named}, which is not executable")
        return Path(named).absolute()
    # As in the Dockerfile, naming the packages keeps out the features that test crates enable.
    build = [os.environ.get("CARGO", "cargo"), "build", "--profile", "dist", "--locked"]
    build += ["--target-dir", str(TARGET / "lto")]
    for program in ("rhio", OPERATOR):
        build += ["--package", program, "--bin", program]
    if subprocess.run(build, cwd=ROOT).returncode != 0:
        raise Failure("could not build rhio")
    return TARGET / "lto/dist/rhio"
