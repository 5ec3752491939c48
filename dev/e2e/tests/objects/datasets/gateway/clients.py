"""`write BUCKET` fills the author's bucket. `read GUIDE` reads it as `lake`, also with the guide's Python examples."""

import io
import os
import random
import re
import sys
import tempfile
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import boto3
import pyarrow as pa
import pyarrow.dataset as ds
from botocore.config import Config
from botocore.exceptions import ClientError
from deltalake import DeltaTable, write_deltalake

# Each object holds its key.
KEYS = ["keys/a b+c%20&=é.txt", "keys/d/1", "keys/d/2", "keys/z<~*'>"]
# Large enough for a multipart upload, and for a download in parallel ranges.
LARGE = random.Random(1).randbytes(9 << 20)
ROWS = range(90_000)
TRIPS = pa.table({"year": [2024 + row % 3 for row in ROWS], "fare": ROWS})


def client(**options: str) -> Any:
    return boto3.client(
        "s3",
        endpoint_url=os.environ["AWS_ENDPOINT_URL"],
        region_name=os.environ["AWS_REGION"],
        config=Config(retries={"total_max_attempts": 1}),
        **options,
    )


def write(bucket: str) -> None:
    s3 = client()
    for key in [*KEYS, "README.md"]:
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode(), ContentType="text/plain", Metadata={"site": "berlin"})
    s3.upload_fileobj(io.BytesIO(LARGE), bucket, "large")
    with tempfile.TemporaryDirectory() as name:
        root = Path(name)
        ds.write_dataset(TRIPS, root / "trips", format="parquet", partitioning=["year"], partitioning_flavor="hive")
        # A reader must find the checkpoint and the commit after it, and skip the overwritten file.
        write_deltalake(root / "orders", pa.table({"id": [0]}))
        write_deltalake(root / "orders", pa.table({"id": [1, 2]}), mode="overwrite")
        DeltaTable(root / "orders").create_checkpoint()
        write_deltalake(root / "orders", pa.table({"id": [3]}), mode="append")
        for path in filter(Path.is_file, root.rglob("*")):
            s3.upload_file(str(path), bucket, str(path.relative_to(root)))


def check_listings(s3: Any) -> None:
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["lake"]
    s3.head_bucket(Bucket="lake")
    assert s3.get_bucket_location(Bucket="lake")["LocationConstraint"] in (None, "us-east-1")
    for operation in ["list_objects", "list_objects_v2"]:
        for delimiter, expected in [("", KEYS), ("/", [KEYS[0], "keys/d/", KEYS[3]])]:
            pages = s3.get_paginator(operation).paginate(Bucket="lake", Prefix="keys/", Delimiter=delimiter, MaxKeys=1)
            names = list(pages.search("[Contents[].Key, CommonPrefixes[].Prefix][]"))
            assert names == expected, (operation, names)


def check_objects(s3: Any) -> None:
    for key in KEYS:
        head = s3.head_object(Bucket="lake", Key=key)
        assert (head["ContentType"], head["Metadata"]) == ("text/plain", {"site": "berlin"}), head
        assert s3.get_object(Bucket="lake", Key=key, IfMatch=head["ETag"])["Body"].read() == key.encode(), key
    assert s3.get_object(Bucket="lake", Key="large", Range="bytes=70001-90000")["Body"].read() == LARGE[70001:90001]
    download = io.BytesIO()
    s3.download_fileobj("lake", "large", download)
    assert download.getvalue() == LARGE


def check_guide(guide: Path) -> None:
    names: dict[str, Any] = {}
    for block in re.findall(r"^```python\n(.*?)^```", guide.read_text(encoding="utf-8"), re.MULTILINE | re.DOTALL):
        exec(block, names)
    assert sorted(names["revenue"].rows()) == [(2024 + index, sum(ROWS[index::3])) for index in range(3)]
    assert sorted(names["orders"]["id"].to_pylist()) == [1, 2, 3]
    assert sorted(names["fares"]["fare"].to_pylist()) == list(ROWS[2::3])
    assert names["readme"] == b"README.md"
    with urllib.request.urlopen(names["url"], timeout=60) as response:
        assert response.read() == b"README.md"


def assert_refused(code: str, operation: Callable[..., Any], **parameters: str) -> None:
    try:
        operation(**parameters)
    except ClientError as error:
        assert error.response["Error"]["Code"] == code, error
    else:
        raise AssertionError(f"expected {code}")


def check_refusals(s3: Any) -> None:
    wrong = client(aws_access_key_id=os.environ["AWS_ACCESS_KEY_ID"], aws_secret_access_key="wrong")
    assert_refused("SignatureDoesNotMatch", wrong.get_object, Bucket="lake", Key="large")
    assert_refused("NoSuchKey", s3.get_object, Bucket="lake", Key="missing")
    assert_refused("NoSuchBucket", s3.list_objects_v2, Bucket="out")
    assert_refused("AccessDenied", s3.put_object, Bucket="lake", Key="new", Body="content")
    assert_refused("NotImplemented", s3.list_object_versions, Bucket="lake")


def read(guide: str) -> None:
    s3 = client()
    check_listings(s3)
    check_objects(s3)
    check_guide(Path(guide))
    check_refusals(s3)


if __name__ == "__main__":
    {"write": write, "read": read}[sys.argv[1]](sys.argv[2])
