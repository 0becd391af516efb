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
PERMISSION_CASE, PERMISSION_CASES = re.compile("^ch(mod|own)::|eacces|perm|sticky|uid|gid|nobody|owner|_fail"), 49
# A million operations are 100 runs, because fsx 0.3.2 gets slower and slower, and aborts before the end of a single long one.
FSX_OPERATIONS, FSX_RUNS = 10_000, 100 if os.environ.get("CITIUS_FULL_SIZE") else 1


def pjdfstest(folder):
    """The cases that pass."""
    said = subprocess.run(["env", "RUST_BACKTRACE=0", "pjdfstest", "-c", HERE / "pjdfstest.toml", "-p", folder], cwd="/", capture_output=True, text=True).stdout
    print(said)
    results = dict(re.findall(r"^(\S+::\S+?) *(ok|FAILED|skipped)$", said, re.MULTILINE))
    assert len(results) == PJDFSTEST_CASES
    return {case for case, result in results.items() if result == "ok"}


@on_a_folder
@pytest.mark.parametrize("flag", ["--allow-other", "--multi-user"])
def test_pjdfstest_passes_as_on_tmpfs_but_for_the_listed_cases(cluster, fuse, public, flag):
    listed = {line for line in (HERE / "pjdfstest-differences.txt").read_text().splitlines() if line and not line.startswith("#")}
    if flag == "--multi-user":
        groups = dict(tomllib.loads((HERE / "pjdfstest.toml").read_text())["dummy_auth"]["entries"])
        for user, group in groups.items():
            cluster.run("user", "add", user, f"--groups={group}")
    on_tmpfs, passed = pjdfstest(public), pjdfstest(fuse(flag).path)
    assert on_tmpfs - passed == listed
    assert sum(bool(PERMISSION_CASE.search(case)) for case in passed) == PERMISSION_CASES


def test_fsx(here, tmp_path):
    for seed in range(1, FSX_RUNS + 1):
        command = ["fsx", "-f", HERE / "fsx.toml", "-N", f"{FSX_OPERATIONS}", "-S", f"{seed}", "-P", tmp_path, here / "f"]
        assert "All operations completed A-OK" in subprocess.check_output(command, text=True)
