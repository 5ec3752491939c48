"""Switching on and rotating TLS and the token of the HTTP port."""

import json

import pytest
from harness import manifests
from harness.api_access import TLS_SECRET, TOKEN_SECRET, ApiAccess
from harness.cluster import log_source, name_of
from harness.declared import DAEMONS, SERVICE, create_key, patch, processes, publication, service, wait_for_status
from harness.operator_release import Operator
from harness.sites import STREAM, Site
from kubelab.commands import wait_for


def check_pods(access, pods, port):
    assert len(pods) == 2
    wait_for("every pod to use the credentials", lambda: all(access.protects(pod, port) for pod in pods))
    for pod in pods:
        access.namespace.kubectl("exec", name_of(pod), "--", "rhio", "status")


def test_a_release_is_secured_and_its_credentials_rotate(cluster):
    site = Site(cluster, "author", buckets=())
    namespace, release = site.namespace, site.release
    release.deploy({"replicaCount": 2})
    old_pods = release.wait_until_ready()

    # The Secrets do not exist yet, so the old pods go on serving.
    api = {"existingSecret": TOKEN_SECRET, "requireToken": True, "tls": {"existingSecret": TLS_SECRET}}
    notes = release.deploy({"api": api, "hooks": {"checkConfig": False}})
    assert f"https://rhio-http.{namespace.name}.svc:3000" in notes
    for pod in old_pods:
        release.rhio("status", pod=pod)

    containers = []
    for _ in range(2):
        access = ApiAccess(namespace, "rhio-http")
        access.apply()
        namespace.refresh_volumes()
        check_pods(access, release.wait_until_ready(), 3000)
        namespace.helm("test", release.name)
        containers.append(set(map(log_source, release.pods())))
    assert containers[0] == containers[1]
    release.deploy({"hooks": {"checkConfig": True}})


@pytest.mark.node
def test_a_service_is_secured_and_survives_a_half_issued_certificate(cluster):
    site = Site(cluster, "author", buckets=())
    namespace = site.namespace
    create_key(namespace)
    operator = Operator(namespace, namespace)
    namespace.apply(service(site, replicas=2))
    wait_for_status(namespace, "rhio", SERVICE, Ready=True)

    first, second = ApiAccess(namespace, SERVICE), ApiAccess(namespace, SERVICE)
    first.apply()
    api = {"tokenSecret": TOKEN_SECRET, "tlsSecret": TLS_SECRET, "requireToken": True}
    patch(namespace, "rhio", SERVICE, configuration={"api": api})
    wait_for_status(namespace, "rhio", SERVICE, Ready=True, Progressing=False)
    check_pods(first, namespace.pods(DAEMONS), 8080)
    before, copy = processes(site), namespace.get("secret", f"{SERVICE}-operator-credentials")

    # A restarted operator has only the copy to poll with.
    with operator.stopped():
        namespace.apply(manifests.secret(TLS_SECRET, {**first.tls, "tls.key": second.tls["tls.key"]}))
    wait_for_status(namespace, "rhio", SERVICE, reason="InvalidSecret", Available=True)
    assert namespace.get("secret", name_of(copy))["data"] == copy["data"]

    second.apply()
    check_pods(second, namespace.pods(DAEMONS), 8080)
    # Only a status that is polled after the rotation can list this.
    namespace.apply(publication(STREAM))
    wait_for_status(namespace, "rms", STREAM, Ready=True)
    assert processes(site) == before
    public = namespace.kubectl("get", "configmaps,statefulsets,events,rhio-all", "--output=json")
    public += json.dumps(namespace.logs())
    assert not any(access.token in public for access in (first, second))
