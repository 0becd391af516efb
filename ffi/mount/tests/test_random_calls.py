"""With every write type, a mount and its store behave like a local folder under the calls of random_calls.py.

CITIUS_RANDOM_CALLS sets the number of calls for each of the eight tests, and CITIUS_RANDOM_SEED the seed of their first
sequence. CITIUS_RANDOM_REPLAY runs a list of calls instead, as a failure prints it.
"""

import ast
import json
import math
import os
import stat
import subprocess
from pathlib import PurePosixPath

import pytest
import random_calls

PROMISES = ["--write-type=cache-through", "--write-type=async-through", "--write-back", "--write-type=must-cache"]
if os.environ.get("CITIUS_LONG"):
    CALLS = 12_500
else:
    CALLS = 1_000 if os.environ.get("CITIUS_FULL_SIZE") else 150
SEQUENCES = math.ceil(int(os.environ.get("CITIUS_RANDOM_CALLS", CALLS)) / random_calls.SEQUENCE_CALLS)
FIRST_SEED = int(os.environ.get("CITIUS_RANDOM_SEED", 0))
# `persist` gives up when its uploads have failed for this long. Each step of shrinking such a failure waits for it.
PERSIST_TIMEOUT = "5s"


def bucket_tree(bucket, prefix):
    """Like `random_calls.tree`, from the objects and the attribute objects (docs/reference/attributes.md)."""
    modes, contents = {}, {}
    for found in bucket.objects.filter(Prefix=f".citius-attributes/{prefix}"):
        directory = PurePosixPath(found.key).parent.relative_to(f".citius-attributes/{prefix}")
        if not found.key.endswith("/"):
            entries = json.load(found.get()["Body"])["entries"]
            modes |= {directory / name: int(entry["mode"], 8) for name, entry in entries.items() if "mode" in entry}
    for found in bucket.objects.filter(Prefix=prefix):
        path = PurePosixPath(found.key.removeprefix(prefix))
        contents |= dict.fromkeys(path.parents)
        contents[path] = None if found.key.endswith("/") else random_calls.shown(found.get()["Body"].read())

    def entry(path, content):
        kind, default = (stat.S_IFDIR, 0o755) if content is None else (stat.S_IFREG, 0o644)
        mode = modes.get(path, default)
        return stat.filemode(mode if stat.S_IFMT(mode) else kind | mode), content

    return {str(path): entry(path, content) for path, content in contents.items() if path.name}


@pytest.mark.parametrize("promise", PROMISES)
@pytest.mark.timeout(600 + 60 * SEQUENCES)
def test_random_calls(cluster, fuse, store, directory, request, tmp_path, promise):
    def persist(name):
        command = [cluster.program, "--home", cluster.home, "--quiet", f"--timeout={PERSIST_TIMEOUT}", "persist"]
        ended = subprocess.run([*command, f"{directory}/{name}"], capture_output=True, text=True)
        return f"exit code {ended.returncode}, {ended.stderr.strip()}" if ended.returncode else None

    def stored_tree(name):
        if store == "folder":
            return random_calls.tree(cluster.home.parent / directory[1:] / name)
        return bucket_tree(request.getfixturevalue("bucket"), f"{directory.removeprefix('/s3/')}/{name}/")

    tester = random_calls.Tester(fuse(promise).path, tmp_path, persist, stored_tree)
    if replayed := os.environ.get("CITIUS_RANDOM_REPLAY"):
        assert tester.run(ast.literal_eval(replayed)) is None
        return
    for seed in range(FIRST_SEED, FIRST_SEED + SEQUENCES):
        if report := tester.check(seed):
            pytest.fail(report, pytrace=False)
