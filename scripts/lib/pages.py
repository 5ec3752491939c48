"""The commands in a page of the manual, and the programs that they need."""

import os
import re
import shutil
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TOOLS = {
    "litestream": "RHIO_TEST_LITESTREAM",
    "nats-server": "RHIO_TEST_NATS_SERVER",
    "nats": "RHIO_TEST_NATS_CLI",
    "promtool": "RHIO_TEST_PROMTOOL",
    "versitygw": "RHIO_TEST_VERSITYGW",
}


@dataclass
class Step:
    """An `sh` block, and the `text` block that shows its output."""

    commands: str
    shown: str = ""

    def matches(self, output: str) -> bool:
        pattern = ".*".join(map(re.escape, normalise(self.shown).split("…")))
        return re.fullmatch(pattern, normalise(output)) is not None


def normalise(text: str) -> str:
    return "\n".join(" ".join(line.split()) for line in text.splitlines() if line.strip())


def parse(page: str) -> list[Step]:
    steps = []
    for language, body in re.findall(r"^```(\w*)\n(.*?)^```$", page, re.MULTILINE | re.DOTALL):
        if language == "sh":
            steps.append(Step(body))
        elif language == "text" and steps:
            steps[-1].shown += body
        else:
            raise ValueError(f"cannot test this block:\n{body}")
    if not steps:
        raise ValueError("the page has no commands")
    return steps


def tool(name: str) -> Path:
    path = os.environ.get(TOOLS[name]) or shutil.which(name) or ROOT / ".servers/bin" / name
    return Path(path).resolve(strict=True)
