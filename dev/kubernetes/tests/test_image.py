"""`make image` with stand-ins for the container engines. The other tests run the archive's image."""

import json
import os
import shutil
import tarfile

import pytest
from kubelab.commands import ROOT, Failure, run

pytestmark = pytest.mark.ci


def make_image(folder, running=(), **variables):
    for engine in ("docker", "podman"):
        (folder / engine).write_text(f'#!/bin/sh\necho "called {engine} $*"\nexit {int(engine not in running)}\n')
        (folder / engine).chmod(0o755)
    environment = {"PATH": f"{folder}{os.pathsep}{os.environ['PATH']}", "IMAGE": "example.org:5000/rhio", "TAG": "7"}
    return run(ROOT / "dev/kubernetes/image", env={**environment, **variables})


@pytest.mark.parametrize("running", [("docker", "podman"), ("podman",)])
def test_the_first_running_engine_builds_the_dockerfile(tmp_path, running):
    output = make_image(tmp_path, running)
    assert f"called {running[0]} build --tag example.org:5000/rhio:7 " in output
    assert f"{running[0]} push example.org:5000/rhio:7" in output


def test_without_an_engine_the_release_binary_gets_the_settings_of_the_dockerfile(tmp_path):
    (tmp_path / "lto/dist").mkdir(parents=True)
    for program in ("rhio", "rhio-operator"):
        shutil.copy(shutil.which("true"), tmp_path / "lto/dist" / program)
    output = make_image(tmp_path, CARGO="true", CARGO_TARGET_DIR=str(tmp_path))
    assert f"skopeo copy oci-archive:{tmp_path}/rhio-image.tar docker://example.org:5000/rhio:7" in output

    with tarfile.open(tmp_path / "rhio-image.tar") as archive:
        (manifest,) = json.load(archive.extractfile("manifest.json"))
        config = json.load(archive.extractfile(manifest["Config"]))["config"]
        with tarfile.open(fileobj=archive.extractfile(manifest["Layers"][0])) as layer:
            assert layer.getmember("var/lib/rhio").uid == 65532
            assert layer.getmember("usr/local/bin/rhio-operator").mode == 0o755
            assert b"BEGIN CERTIFICATE" in layer.extractfile("etc/ssl/certs/ca-certificates.crt").read()
    assert manifest["RepoTags"] == ["example.org:5000/rhio:7"]
    assert (config["User"], config["Entrypoint"]) == ("65532:65532", ["/usr/local/bin/rhio"])
    assert "XDG_CONFIG_DIRS=/etc" in config["Env"]
    assert config["Labels"]["org.opencontainers.image.version"][0].isdigit()


@pytest.mark.parametrize(("name", "value"), [("IMAGE", "rhio:1"), ("IMAGE", "Rhio"), ("TAG", "1+2")])
def test_an_invalid_name_is_refused(tmp_path, name, value):
    with pytest.raises(Failure, match=f"image: {name}="):
        make_image(tmp_path, ("docker",), **{name: value})
