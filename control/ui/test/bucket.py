"""Prints a bucket of a new S3 server as JSON, and runs the server until standard input is closed."""

import json
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "perf/python"))
from servers import seaweedfs

with tempfile.TemporaryDirectory() as folder, seaweedfs(Path(folder)) as bucket:
    print(json.dumps(vars(bucket)), flush=True)
    sys.stdin.read()
