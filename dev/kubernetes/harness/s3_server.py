"""A site's S3 server (versitygw), and a client for the test."""

import hashlib
import hmac
import http.client
import secrets
import time
from collections.abc import Sequence
from xml.etree import ElementTree

from kubelab.commands import Failure, wait_for

from . import manifests
from .cluster import Namespace, Object, is_ready

PORT = 7070
REGION = "us-east-1"
ROOT_USER = "test"


def signed_headers(method: str, host: str, path: str, body: bytes, secret: str) -> dict[str, str]:
    """AWS Signature Version 4, for a path that needs no escaping and has no query."""
    now, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), hashlib.sha256(body).hexdigest()
    headers = {"host": host, "x-amz-content-sha256": digest, "x-amz-date": now}
    names, scope = ";".join(headers), f"{now[:8]}/{REGION}/s3/aws4_request"
    request = "\n".join([method, path, "", *(f"{name}:{value}" for name, value in headers.items()), "", names, digest])
    text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(request.encode()).hexdigest()])
    key = f"AWS4{secret}".encode()
    for part in (*scope.split("/"), text):
        key = hmac.digest(key, part.encode(), "sha256")
    credential = f"Credential={ROOT_USER}/{scope}, SignedHeaders={names}, Signature={key.hex()}"
    return {**headers, "authorization": f"AWS4-HMAC-SHA256 {credential}"}


class S3Server:
    """Reachable as http://s3:7070. rhio's keys are in the Secret `s3-auth`."""

    def __init__(self, namespace: Namespace, buckets: Sequence[str], immutable_secret: bool = False) -> None:
        self.namespace = namespace
        self.immutable_secret = immutable_secret
        self.buckets = buckets
        self.root_secret = secrets.token_hex(8)
        self.access_key = ""
        self.secret_key = ""
        self.pod: Object = {}

    def objects(self) -> list[Object]:
        arguments = f"--access {ROOT_USER} --secret {self.root_secret} --quiet --iam-dir /iam --iam-cache-disable"
        arguments += " posix --sidecar /metadata /data"
        volumes: dict[str, Object] = {name: {"emptyDir": {}} for name in ("data", "metadata", "iam")}
        image = self.namespace.cluster.settings.s3_image
        return [manifests.service("s3", PORT), manifests.server_pod("s3", image, PORT, arguments.split(), volumes)]

    def set_up(self) -> None:
        """Waits for the pod of `objects`, and creates the buckets and rhio's keys."""
        self.pod = wait_for(
            "S3", lambda: next(filter(is_ready, self.namespace.pods("app.kubernetes.io/name=s3")), None)
        )
        for bucket in self.buckets:
            self.request("PUT", f"/{bucket}")
        self.issue_keys()

    def request(self, method: str, path: str, body: bytes = b"") -> bytes:
        address = self.namespace.address(self.pod, PORT)
        connection = http.client.HTTPConnection(address, timeout=60)
        try:
            connection.request(method, path, body, signed_headers(method, address, path, body, self.root_secret))
            response = connection.getresponse()
            content = response.read()
        finally:
            connection.close()
        if response.status >= 300:
            raise Failure(f"{method} {path} in {self.namespace.name}: status {response.status} {content[:200]!r}")
        return content

    def put(self, bucket: str, key: str, content: bytes) -> None:
        self.request("PUT", f"/{bucket}/{key}", content)

    def get(self, bucket: str, key: str) -> bytes:
        return self.request("GET", f"/{bucket}/{key}")

    def modification_times(self, bucket: str) -> dict[str, str]:
        """Of the first 1,000 objects, by key."""
        listing = ElementTree.fromstring(self.request("GET", f"/{bucket}"))
        entries = listing.iterfind("{*}Contents")
        return {each.findtext("{*}Key", ""): each.findtext("{*}LastModified", "") for each in entries}

    def admin(self, *arguments: str) -> None:
        login = ["--access", ROOT_USER, "--secret", self.root_secret, "--endpoint-url", f"http://127.0.0.1:{PORT}"]
        self.namespace.kubectl("exec", "s3", "--", "versitygw", "admin", *login, *arguments)

    def issue_keys(self) -> None:
        self.access_key, self.secret_key = f"rhio-{secrets.token_hex(4)}", secrets.token_hex(8)
        self.admin("create-user", "--access", self.access_key, "--secret", self.secret_key, "--role", "admin")
        keys = {"access_key": self.access_key, "secret_key": self.secret_key}
        self.namespace.replace_secrets(manifests.secret("s3-auth", keys, self.immutable_secret))

    def rotate_keys(self) -> None:
        """Puts new keys in rhio's Secret and revokes the old ones."""
        revoked = self.access_key
        self.issue_keys()
        self.admin("delete-user", "--access", revoked)
        self.namespace.refresh_volumes()
