"""The suites of others: pjdfstest and fsx."""

import os
import re
import subprocess
import tomllib
from pathlib import Path

import pytest
from conftest import on_a_folder

HERE = Path(__file__).parent
PJDFSTEST_CASES = 398
# Parts of the names of the cases about permissions, and how many of these need no special file and no hard link.
PERMISSION_PATTERNS, PERMISSION_CASES = ["chmod::", "chown::", "perm", "uid_gid", "nobody", "owner", "_fail"], 50
DIFFERENCES = {
    line for line in (HERE / "pjdfstest-differences.txt").read_text().splitlines() if line and not line.startswith("#")
}
# A million operations are 100 runs, because fsx 0.3.2 gets slower and slower, and aborts before the end of a single long one.
# They take hours on two cores, so only `ci/test --long` runs them.
if os.environ.get("CITIUS_LONG"):
    FSX_OPERATIONS, FSX_RUNS = 10_000, 100
else:
    FSX_OPERATIONS, FSX_RUNS = (10_000, 3) if os.environ.get("CITIUS_FULL_SIZE") else (3_000, 1)
PROMISES = ["--write-type=cache-through", "--write-type=async-through", "--write-back", "--write-type=must-cache"]
# A run of pjdfstest can take minutes, so only `ci/test --all` runs it with every promise.
PJDFSTEST_PROMISES = PROMISES if os.environ.get("CITIUS_FULL_SIZE") else PROMISES[:1]


def pjdfstest(folder, *patterns):
    """The cases that pass."""
    said = subprocess.run(
        ["env", "RUST_BACKTRACE=0", "pjdfstest", "-c", HERE / "pjdfstest.toml", "-p", folder, *patterns],
        cwd="/",
        capture_output=True,
        text=True,
    ).stdout
    print(said)
    results = dict(re.findall(r"^(\S+::\S+?) *(ok|FAILED|skipped)$", said, re.MULTILINE))
    assert patterns or len(results) == PJDFSTEST_CASES
    return {case for case, result in results.items() if result == "ok"}


@on_a_folder
@pytest.mark.parametrize("promise", PJDFSTEST_PROMISES)
def test_pjdfstest_passes_as_on_tmpfs_but_for_the_listed_cases(fuse, public, promise):
    differences = pjdfstest(public) - pjdfstest(fuse("--allow-other", promise).path)
    if "must-cache" in promise:
        # Its file of 2 GiB does not fit into this cluster's memory.
        differences.discard("open::interact_2gb")
    # Some of them show only once a file is in its under-store.
    assert differences == DIFFERENCES if "cache-through" in promise else differences <= DIFFERENCES


@on_a_folder
def test_the_permission_cases_of_pjdfstest_pass_when_the_mount_acts_for_each_user(cluster, fuse, public):
    for user, group in tomllib.loads((HERE / "pjdfstest.toml").read_text())["dummy_auth"]["entries"]:
        cluster.run("user", "add", user, f"--groups={group}")
    expected = pjdfstest(public, *PERMISSION_PATTERNS) - DIFFERENCES
    assert len(expected) == PERMISSION_CASES
    assert expected - pjdfstest(fuse("--multi-user").path, *PERMISSION_PATTERNS) == set()


@pytest.mark.parametrize("promise", PROMISES)
@pytest.mark.timeout(600 * FSX_RUNS)
def test_fsx(fuse, tmp_path, promise):
    here = fuse(promise)
    for seed in range(1, FSX_RUNS + 1):
        command = [
            "fsx",
            "-f",
            HERE / "fsx.toml",
            "-N",
            f"{FSX_OPERATIONS}",
            "-S",
            f"{seed}",
            "-P",
            tmp_path,
            here / "f",
        ]
        assert "All operations completed A-OK" in subprocess.check_output(command, text=True)
