"""The example validator."""

import runpy
from pathlib import Path

import pytest

find_problem = runpy.run_path(str(Path(__file__).parents[1] / "examples/validator.py"))["find_problem"]


@pytest.mark.parametrize(
    ("content", "is_valid"),
    [
        (b"", True),
        (b' {"a": [1, 2]}', True),
        (b"a,b\n1,2\n", True),
        (b'{"a": ', False),
        (b"a,b\n1\n", False),
        (b"\xff\xd8", False),
    ],
)
def test_the_verdict_depends_only_on_the_content(tmp_path, content, is_valid):
    (tmp_path / "content").write_bytes(content)
    for key in ["a.csv", "a.json", "set/_SUCCESS"]:
        request = {"key": key, "size": len(content), "path": "/content"}
        assert (find_problem(request, tmp_path.as_uri(), "token") is None) == is_valid
