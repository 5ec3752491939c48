"""A token and a certificate for rhio's HTTP port."""

import secrets
import ssl
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPSConnection

from . import certificates, manifests
from .cluster import Namespace, Object

TOKEN_SECRET = "api-token"
TLS_SECRET = "api-tls"


class ApiAccess:
    """New credentials, with a CA of their own."""

    def __init__(self, namespace: Namespace, service: str) -> None:
        self.namespace = namespace
        self.token = secrets.token_hex(32)
        self.tls = certificates.issue(f"{service}.{namespace.name}.svc")

    def apply(self) -> None:
        token = manifests.secret(TOKEN_SECRET, {"token": self.token})
        self.namespace.apply(manifests.secret(TLS_SECRET, self.tls), token)

    def protects(self, pod: Object, port: int) -> bool:
        """Whether the pod requires this token for its status only. Raises `OSError` if it has another certificate."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cadata=self.tls["ca.crt"])
        # Pods are dialled by address, and this CA has issued nothing else.
        context.check_hostname = False

        def get(path: str, **headers: str) -> int:
            with closing(HTTPSConnection(self.namespace.address(pod, port), timeout=10, context=context)) as connection:
                connection.request("GET", path, headers=headers)
                return connection.getresponse().status

        found = get("/metrics"), get("/api/v1/status"), get("/api/v1/status", Authorization=f"Bearer {self.token}")
        return found == (HTTPStatus.OK, HTTPStatus.UNAUTHORIZED, HTTPStatus.OK)
