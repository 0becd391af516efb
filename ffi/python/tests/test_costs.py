"""Calls to the master and requests to the bucket for small files."""

import sys
from pathlib import Path

import fsspec

sys.path.append(str(Path(__file__).resolve().parents[3] / "perf/python"))
import costs


def test_an_epoch_over_cached_files_leaves_master_and_bucket_alone(tmp_path):
    with costs.lake(tmp_path) as lake:
        address, token = [(lake.cluster.home / name).read_text().strip() for name in ("endpoint", "token")]
        files = fsspec.filesystem("citius", address=address, token=token)
        costs.check_epoch(
            lake,
            lambda name: [Path(path).name for path in files.ls(f"/lake/set/{name}", detail=False)],
            lambda name: files.cat_file(f"/lake/set/{name}"),
            lambda name: files.exists(f"/lake/set/{name}"),
        )
