"""With every write type, a mount and its store behave like a local folder under the calls of random_calls.py.

CITIUS_RANDOM_CALLS sets the number of calls for each of the twelve tests, and CITIUS_RANDOM_SEED the seed of their first
sequence. CITIUS_RANDOM_REPLAY runs a list of calls instead, as a failure prints it.
"""

import ast
import json
import math
import os
import shutil
import stat
import subprocess
from pathlib import Path, PurePosixPath
from typing import Any

import pytest
import random_calls

WRITE_TYPES = ["cache-through", "through", "async-through", "must-cache"]
PROMISES = [*(f"--write-type={name}" for name in WRITE_TYPES), "--write-back", "--hold-back-temporary=true"]
if os.environ.get("CITIUS_LONG"):
    CALLS = 10_000
else:
    CALLS = 1_000 if os.environ.get("CITIUS_FULL_SIZE") else 150
SEQUENCES = math.ceil(int(os.environ.get("CITIUS_RANDOM_CALLS", CALLS)) / random_calls.SEQUENCE_CALLS)
FIRST_SEED = int(os.environ.get("CITIUS_RANDOM_SEED", 0))
# `persist` gives up when its uploads have failed for this long. Each step of shrinking such a failure waits for it.
PERSIST_TIMEOUT = "5s"


def bucket_tree(bucket, prefix):
    """Like `random_calls.tree`, from the objects, their labels and the indexes (docs/attributes.md)."""
    modes, times, contents = {}, {}, {}
    for found in bucket.objects.filter(Prefix=f".citius-attributes/{prefix}"):
        directory = PurePosixPath(found.key).parent.relative_to(f".citius-attributes/{prefix}")
        if not found.key.endswith("/"):
            entries = json.load(found.get()["Body"])["entries"]
            modes |= {directory / name: int(entry["mode"], 8) for name, entry in entries.items() if "mode" in entry}
            times |= {
                directory / name: entry["mtime_ms"] / 1000 for name, entry in entries.items() if "mtime_ms" in entry
            }
    for found in bucket.objects.filter(Prefix=prefix):
        path = PurePosixPath(found.key.removeprefix(prefix))
        contents |= dict.fromkeys(path.parents)
        got = found.get()
        contents[path] = None if found.key.endswith("/") else random_calls.shown(got["Body"].read())
        if "mode" in got["Metadata"]:
            modes.setdefault(path, int(got["Metadata"]["mode"], 8))

    def entry(path, content):
        kind, default = (stat.S_IFDIR, 0o755) if content is None else (stat.S_IFREG, 0o644)
        mode = modes.get(path, default)
        mode = mode if stat.S_IFMT(mode) else kind | mode
        return stat.filemode(mode), content, random_calls.set_time(mode, times.get(path, math.inf))

    return {str(path): entry(path, content) for path, content in contents.items() if path.name}


def upload(bucket: Any, top: Path, prefix: str) -> None:
    """Stores a tree as a copy of another cluster's objects does: with labels, and without indexes."""
    bucket.put_object(Key=prefix)
    for path in top.rglob("*"):
        key, mode = f"{prefix}{path.relative_to(top)}", path.stat().st_mode
        if path.is_dir():
            bucket.put_object(Key=f"{key}/")
        else:
            label = {"citius-attributes": f"mode={stat.S_IMODE(mode):o}", "mode": f"0{mode:o}"}
            bucket.put_object(Key=key, Body=path.read_bytes(), Metadata=label if mode != 0o100644 else {})


@pytest.mark.parametrize("promise", PROMISES)
@pytest.mark.timeout(600 + 60 * SEQUENCES)
def test_random_calls(cluster, fuse, store, directory, request, tmp_path, promise):
    def prepare(name: str) -> None:
        if store == "folder":
            shutil.copytree(tmp_path / name, cluster.home.parent / directory[1:] / name)
        else:
            upload(request.getfixturevalue("bucket"), tmp_path / name, f"{directory.removeprefix('/s3/')}/{name}/")
            # Replace the cached listing that lacks the new name.
            cluster.run("mount", "set", "/s3", "--sync-interval=1ms")
            cluster.run("ls", directory)
            cluster.run("mount", "set", "/s3", "--sync-interval=auto")
            cluster.run("mount", "attributes", f"{directory}/{name}", "--scan")
        # This recalls the write lease, under which the mount would not look for the new name.
        cluster.run("stat", f"{directory}/{name}")

    def persist(name):
        command = [cluster.program, "--home", cluster.home, "--quiet", f"--timeout={PERSIST_TIMEOUT}", "persist"]
        ended = subprocess.run([*command, f"{directory}/{name}"], capture_output=True, text=True)
        return f"exit code {ended.returncode}, {ended.stderr.strip()}" if ended.returncode else None

    def stored_tree(name):
        if store == "folder":
            return random_calls.tree(cluster.home.parent / directory[1:] / name)
        return bucket_tree(request.getfixturevalue("bucket"), f"{directory.removeprefix('/s3/')}/{name}/")

    tester = random_calls.Tester(fuse(promise).path, tmp_path, prepare, persist, stored_tree)
    if replayed := os.environ.get("CITIUS_RANDOM_REPLAY"):
        assert tester.run(ast.literal_eval(replayed)) is None
        return
    for seed in range(FIRST_SEED, FIRST_SEED + SEQUENCES):
        if report := tester.check(seed):
            pytest.fail(report, pytrace=False)
