"""What `run` passes to the tests and the benchmark, in environment variables."""

import os
from dataclasses import asdict, dataclass, fields

from kubelab.commands import Failure

PREFIX = "RHIO_TEST_KUBE_"
RELEASED_COMMIT = "c9770d0b"
# Every namespace has this label, with the run's ID as its value.
RUN_LABEL = "rhio-test-run"


@dataclass(frozen=True)
class Settings:
    context: str = ""
    image: str = ""
    released_image: str = ""
    nats_image: str = "docker.io/library/nats:2.15.1"
    s3_image: str = "docker.io/versity/versitygw:v1.8.0"
    # The path of the operator's binary that is in the image. Empty outside the lab.
    operator: str = ""
    run_id: str = ""
    # The node that this process runs on. Empty outside the lab.
    node: str = ""

    @staticmethod
    def from_environment() -> Settings:
        values = {field.name: os.environ.get(PREFIX + field.name.upper()) for field in fields(Settings)}
        return Settings(**{name: value for name, value in values.items() if value})

    def environment(self) -> dict[str, str]:
        return {PREFIX + name.upper(): value for name, value in asdict(self).items()}


def image_values(image: str) -> dict[str, str]:
    """The chart's `image` values for NAME:TAG or NAME@DIGEST."""
    name, _, digest = image.partition("@")
    repository, colon, tag = name.rpartition(":")
    if not colon or "/" in tag:
        repository, tag = name, ""
    if not tag and not digest:
        raise Failure(f"the image '{image}' needs a tag or a digest")
    return {"repository": repository, "tag": tag, "digest": digest}
