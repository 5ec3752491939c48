"""Certificates for the servers that tests run."""

import tempfile
from pathlib import Path

from kubelab.commands import run


def issue(host: str) -> dict[str, str]:
    """The entries of a TLS Secret, from a new CA."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)

        def create(name: str, *options: object) -> None:
            files = ["-keyout", folder / f"{name}.key", "-out", folder / f"{name}.crt"]
            run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={name}", *files, *options)

        create("ca")
        issuer = ["-CA", folder / "ca.crt", "-CAkey", folder / "ca.key"]
        create("tls", *issuer, "-addext", f"subjectAltName=DNS:{host}", "-addext", "basicConstraints=CA:FALSE")
        return {name: (folder / name).read_text() for name in ("ca.crt", "tls.crt", "tls.key")}
