"""Starts, enters and removes a lab."""

import hashlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from . import cgroups, oci, rhio_image
from .commands import ROOT, Failure, run, wait_for
from .isolation import REPLACED_FOLDERS
from .layout import PAUSE_IMAGE, PROGRAM, Layout

NAMESPACES = ["--net", "--mount", "--pid", "--uts", "--ipc"]


class Lab:
    def __init__(self, layout: Layout) -> None:
        self.layout = layout

    def pid(self) -> int | None:
        """The lab's process 1, unless it has exited. Its PID may have been reused."""
        try:
            pid = int((self.layout.folder / "pid").read_text())
            is_node = Path(f"/proc/{pid}/cmdline").read_text().endswith(f"\0node\0{self.layout.folder}\0")
        except OSError, ValueError:
            return None
        return pid if is_node else None

    def is_entered(self) -> bool:
        """Whether this process runs on the node."""
        return Path("/proc/1/cmdline").read_text().endswith(f"\0node\0{self.layout.folder}\0")

    def command(self, *command: object) -> list[str]:
        """The command line that runs `command` on the node. It needs `layout.environment()`."""
        if self.is_entered():
            return [str(part) for part in command]
        pid = self.pid()
        if pid is None:
            raise Failure(f"no lab is running in {self.layout.folder}")
        return ["nsenter", f"--target={pid}", *NAMESPACES, "env", "-C", os.getcwd(), *map(str, command)]

    def run(self, *command: object) -> str:
        return run(*self.command(*command), env=self.layout.environment())

    def up(self) -> None:
        if self.pid():
            return
        if os.geteuid() != 0:
            raise Failure("the lab needs root")
        for path in (ROOT, self.layout.folder, Path(sys.executable).resolve()):
            if hidden := next((each for each in REPLACED_FOLDERS if path.is_relative_to(each)), None):
                raise Failure(f"the lab has its own {hidden}, and could not see {path}")
        run(ROOT / "scripts/kubernetes-tools", timeout=1800)
        self.down()
        folder = self.layout.folder
        if folder.exists() and any(folder.iterdir()):
            raise Failure(f"{folder} is not empty")
        for name in ("var/lib", "var/log"):
            (folder / name).mkdir(parents=True)
        folder.chmod(0o700)
        try:
            self.launch()
            sleep = Path(shutil.which("sleep") or "sleep")
            self.load(
                PAUSE_IMAGE, lambda path: oci.write_program_archive(path, PAUSE_IMAGE, sleep, "sleep", "infinity")
            )
        except (Failure, OSError) as error:
            raise Failure(f"the lab did not start: {error}\n{self.log_tails()}") from None

    def launch(self) -> None:
        cgroups.create(self.layout)
        folder, groups = self.layout.folder, cgroups.recorded(self.layout).values()
        unshare = ["unshare", *NAMESPACES, "--cgroup", "--propagation=private", "--fork"]
        with open(self.layout.logs / "lab.log", "w") as log:
            launcher = subprocess.Popen(
                [*unshare, sys.executable, str(PROGRAM), "node", str(folder)],
                env=self.layout.environment(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                preexec_fn=lambda: cgroups.move(os.getpid(), groups),
            )

        def wait_for_file(name: str) -> None:
            wait_for("the node", lambda: (folder / name).exists() or launcher.poll() is not None, 600, 0.1)
            if launcher.poll() is not None:
                raise Failure("the node exited")

        wait_for_file("pid")
        cgroups.move(launcher.pid, (group / cgroups.LEAF for group in groups))
        wait_for_file("ready")

    def down(self) -> None:
        if not (self.layout.folder / "cgroups.json").exists():
            return
        if pid := self.pid():
            os.kill(pid, signal.SIGKILL)
        cgroups.remove(self.layout)
        shutil.rmtree(self.layout.folder)

    def log_tails(self, lines: int = 12) -> str:
        return "\n".join(
            f"--- {log.name}\n"
            + "\n".join(line[:300] for line in log.read_text(errors="replace").splitlines()[-lines:])
            for log in sorted(self.layout.logs.glob("*.log"))
        )

    def load(self, name: str, write: Callable[[Path], None]) -> str:
        """Imports the archive that `write` creates, unless the node has an image of this name."""
        if name not in self.run("ctr", "images", "list", "--quiet").split():
            with tempfile.TemporaryDirectory(dir=self.layout.folder) as folder:
                write(Path(folder, "image.tar"))
                self.run("ctr", "images", "import", Path(folder, "image.tar"))
        return name

    def load_program(self, program: Path, command: str) -> str:
        """Returns the name of an image that runs the program as `command`."""
        name = image_name(command, program)
        return self.load(name, lambda path: oci.write_program_archive(path, name, program, command))

    def load_rhio(self, binary: Path) -> str:
        """Returns the name of the image that `make image` writes for this binary without a container engine."""
        name = image_name("rhio", binary, rhio_image.operator_beside(binary))
        environment = ["AWS_EC2_METADATA_DISABLED=true"]
        return self.load(name, lambda path: rhio_image.write_archive(path, name, binary, {}, environment))


def image_name(repository: str, *programs: Path | None) -> str:
    digest = hashlib.sha256()
    for program in filter(None, programs):
        digest.update(program.read_bytes())
    return f"localhost/{repository}:sha-{digest.hexdigest()[:12]}"
