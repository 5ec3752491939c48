"""A node that serves HTTPS with a certificate of a private CA."""

import json
import socket
import subprocess

import pytest
import rhio_client
from test_datasets import RHIO, TOKEN, eventually, free_port, running
from test_nats import find_server


def openssl(folder, name, options=""):
    request = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.crt"
    subprocess.run(f"{request} {options}".split(), cwd=folder, check=True, capture_output=True, timeout=60)


def test_only_the_named_ca_is_trusted_and_only_for_the_certified_host(tmp_path):
    openssl(tmp_path, "ca")
    openssl(tmp_path, "other")
    extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    openssl(tmp_path, "node", f"-CA ca.crt -CAkey ca.key {extensions}")
    nats, https = free_port(), free_port()
    config = {
        "network_id": rhio_client.Key(tmp_path / "key").public_key,
        "bind_port": free_port(socket.SOCK_DGRAM),
        "bind_address": "127.0.0.1",
        "http_bind_address": "127.0.0.1",
        "http_bind_port": https,
        "private_key_path": str(tmp_path / "key"),
        "blobs_dir": str(tmp_path / "blobs"),
        "api": {"token": TOKEN, "tls": {"cert": str(tmp_path / "node.crt"), "key": str(tmp_path / "node.key")}},
        "nats": {"endpoint": f"127.0.0.1:{nats}"},
    }
    (tmp_path / "config.yaml").write_text(json.dumps(config))

    def objects(host, ca):
        return list(rhio_client.Client(f"https://{host}:{https}", TOKEN, ca_file=tmp_path / ca).ls())

    server = [find_server(), "-a", "127.0.0.1", "-p", str(nats), "-js", "-sd", str(tmp_path / "nats")]
    daemon = [RHIO, "-c", str(tmp_path / "config.yaml")]
    with running(server, tmp_path / "nats.log"), running(daemon, tmp_path / "rhio.log"):
        eventually(lambda: objects("127.0.0.1", "ca.crt") == [])
        for host, ca in (("127.0.0.1", "other.crt"), ("localhost", "ca.crt")):
            with pytest.raises(OSError, match="CERTIFICATE_VERIFY_FAILED"):
                objects(host, ca)
