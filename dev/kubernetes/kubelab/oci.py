"""Writes single-layer images of local programs as archives that ctr, Podman, skopeo and Docker load."""

import hashlib
import io
import json
import os
import platform
import re
import subprocess
import tarfile
from collections.abc import Mapping
from pathlib import Path, PurePosixPath
from typing import Any

from .commands import Failure

ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
SEARCH_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# Before glibc 2.34, name resolution loads these at run time, so ldd does not list them.
RESOLVER_LIBRARIES = ("libnss_files.so.2", "libnss_dns.so.2", "libresolv.so.2")


def libraries(program: Path) -> list[Path]:
    """The shared libraries of a program, and its loader."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("LD_")}
    listed = subprocess.run(["ldd", program], env=environment, capture_output=True, text=True, timeout=60).stdout
    if missing := re.findall(r"(\S+) => not found", listed):
        raise Failure(f"{program} needs {', '.join(missing)}, which this machine lacks")
    found = [Path(path) for path in re.findall(r"(/\S+) \(0x", listed)]
    beside_libc = [path.with_name(name) for path in found if path.name == "libc.so.6" for name in RESOLVER_LIBRARIES]
    return found + [path for path in beside_libc if path.exists()]


class Layer:
    """A file system. The same content always gives the same bytes."""

    def __init__(self) -> None:
        self.entries: dict[str, tuple[tarfile.TarInfo, bytes]] = {}

    def add(self, path: str, data: bytes | None, mode: int = 0o644, owner: str = "0:0") -> None:
        """Adds a file, or a folder if `data` is None."""
        name = path.lstrip("/")
        parent = str(PurePosixPath(name).parent)
        if parent != "." and parent not in self.entries:
            self.add(parent, None, 0o755)
        entry = tarfile.TarInfo(name)
        entry.mode = mode
        entry.uid, entry.gid = map(int, owner.split(":"))
        entry.type, entry.size = (tarfile.DIRTYPE, 0) if data is None else (tarfile.REGTYPE, len(data))
        self.entries[name] = (entry, data or b"")

    def add_program(self, path: str, program: Path) -> None:
        self.add(path, program.read_bytes(), 0o755)
        needed = libraries(program)
        # The image has no ld.so.cache, so its loader searches only the system's folders.
        libc = next((library for library in needed if library.name == "libc.so.6"), None)
        for library in needed:
            place = library if libc is None or library.name.startswith("ld-") else libc.with_name(library.name)
            self.add(str(place), library.read_bytes(), 0o755)

    def tar(self) -> bytes:
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w") as archive:
            for entry, data in self.entries.values():
                archive.addfile(entry, io.BytesIO(data))
        return buffer.getvalue()


def qualified(name: str) -> str:
    """The name as container runtimes resolve it: rhio:1 is docker.io/library/rhio:1."""
    host, slash, _ = name.partition("/")
    if not slash:
        return f"docker.io/library/{name}"
    return name if host == "localhost" or "." in host or ":" in host else f"docker.io/{name}"


def write_archive(path: Path, name: str, layer: Layer, config: Mapping[str, Any]) -> None:
    """`name` includes the tag. `config` is the `config` object of the OCI image configuration."""
    if platform.system() != "Linux" or platform.machine() not in ARCHITECTURES:
        raise Failure("an image of local programs needs Linux on x86-64 or AArch64")
    archive = Layer()

    def blob(kind: str, content: object) -> dict[str, Any]:
        data = content if isinstance(content, bytes) else json.dumps(content).encode()
        digest = hashlib.sha256(data).hexdigest()
        archive.add(f"blobs/sha256/{digest}", data)
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(data)}

    def location(descriptor: Mapping[str, Any]) -> str:
        return "blobs/" + str(descriptor["digest"]).replace(":", "/")

    files = blob("layer.v1.tar", layer.tar())
    image = {
        "os": "linux",
        "architecture": ARCHITECTURES[platform.machine()],
        "rootfs": {"type": "layers", "diff_ids": [files["digest"]]},
        "config": config,
    }
    settings = blob("config.v1+json", image)
    media_type = "application/vnd.oci.image.manifest.v1+json"
    manifest = blob(
        "manifest.v1+json", {"schemaVersion": 2, "mediaType": media_type, "config": settings, "layers": [files]}
    )
    manifest["annotations"] = dict.fromkeys(
        ("io.containerd.image.name", "org.opencontainers.image.ref.name"), qualified(name)
    )
    documents = {
        "oci-layout": {"imageLayoutVersion": "1.0.0"},
        "index.json": {"schemaVersion": 2, "manifests": [manifest]},
        # Docker without the containerd image store reads only this one.
        "manifest.json": [{"Config": location(settings), "RepoTags": [name], "Layers": [location(files)]}],
    }
    for file, document in documents.items():
        archive.add(file, json.dumps(document).encode())
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(archive.tar())


def write_program_archive(path: Path, name: str, program: Path, command: str, *arguments: str) -> None:
    """An image that runs one program as /usr/local/bin/`command`."""
    layer, target = Layer(), f"/usr/local/bin/{command}"
    layer.add_program(target, program)
    write_archive(path, name, layer, {"Entrypoint": [target, *arguments], "User": "65532:65532", "Env": [SEARCH_PATH]})
