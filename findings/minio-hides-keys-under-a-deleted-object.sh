#!/usr/bin/env bash
# MinIO RELEASE.2025-01-20: in a bucket with versioning, delete the object `a` and then write `a/f`. The write succeeds
# and a GET returns it, but no listing shows it, not even one with the prefix `a/`. Without versioning it is listed.
# One would expect a deleted object to hide nothing. It matters to file systems on a bucket: a directory that takes the
# name of a deleted file looks empty, and a recursive copy or delete misses its files.
set -euo pipefail
work="$(mktemp -d)"
server=
trap '[ -z "$server" ] || kill "$server"; wait; rm -rf "$work"' EXIT
micromamba create -q -y -p "$work/minio" -c conda-forge minio-server=2025.01.20.14.49.07 >/dev/null
python3 -m venv "$work/python"
"$work/python/bin/pip" install -q --no-compile boto3==1.44.23
port="$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')"
MINIO_BROWSER=off MINIO_UPDATE=off "$work/minio/bin/minio" server --quiet --address "127.0.0.1:$port" \
    --certs-dir "$work/certs" "$work/data" >"$work/log" 2>&1 &
server=$!

"$work/python/bin/python" - "$port" <<'PYTHON'
import sys

import boto3
from botocore.config import Config

s3 = boto3.client(
    "s3",
    endpoint_url=f"http://127.0.0.1:{sys.argv[1]}",
    aws_access_key_id="minioadmin",
    aws_secret_access_key="minioadmin",
    region_name="us-east-1",
    config=Config(retries={"max_attempts": 10}),
)
listed = {}
for bucket in "plain", "versioned":
    s3.create_bucket(Bucket=bucket)
    if bucket == "versioned":
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket=bucket, Key="a", Body=b"old")
    s3.delete_object(Bucket=bucket, Key="a")
    s3.put_object(Bucket=bucket, Key="a/f", Body=b"new")
    assert s3.get_object(Bucket=bucket, Key="a/f")["Body"].read() == b"new"
    listed[bucket] = [found["Key"] for found in s3.list_objects_v2(Bucket=bucket, Prefix="a/").get("Contents", [])]
print(listed)
sys.exit(listed != {"plain": ["a/f"], "versioned": []})
PYTHON
