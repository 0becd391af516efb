"""Programs that decide by times, links and exchanges, on a bucket. `ci/test pipelines` runs it."""

import json
import os
import sys
import time
from pathlib import Path

import pytest
from conftest import servers, shell, wait_until
from test_attributes import mounted

pytestmark = pytest.mark.parametrize("store", ["s3"])
SNAKEFILE = """
rule:
    input: "in"
    output: "out"
    shell: "cat {input}/* >{output}; echo ran >>RUNS"
"""


@pytest.fixture(autouse=True)
def environment(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    for name, value in {
        "HOME": tmp_path,
        "DVC_NO_ANALYTICS": 1,
        "DVC_SITE_CACHE_DIR": tmp_path / "dvc",
        "RESTIC_PASSWORD": "test",
    }.items():
        monkeypatch.setenv(name, str(value))


def python(script, folder):
    return shell(f"python - <<'END'\n{script}\nEND", folder)


def after_each_start(bucket, cluster, directory, tmp_path, scripts):
    """Runs each script on a new mount of a newly started cluster with one home, and returns what they print."""
    printed = []
    (tmp_path / "other").mkdir()
    for script in scripts:
        (tmp_path / "other/home/endpoint").unlink(missing_ok=True)
        with servers.citius_local(tmp_path / "other", 128) as citius:
            os.environ["CITIUS_HOME"] = str(cluster.home)
            if not printed:
                citius.mount("/s3", bucket.direct)
            with mounted(citius, directory, tmp_path / "mount") as folder:
                printed.append(shell(script, folder))
    return printed


def test_transformers_keeps_the_newest_checkpoints_from_another_host(here, there):
    """A run has begun anew, so the highest step is the oldest."""
    for step in 1100, 900, 1000:
        shell(f"mkdir checkpoint-{step}; echo weights >checkpoint-{step}/model", here.path)
        wait_until(lambda: time.time() > (here / f"checkpoint-{step}").stat().st_mtime + 1.1)
    python(
        "from transformers.trainer_utils import rotate_checkpoints\nrotate_checkpoints('.', save_total_limit=2, use_mtime=True)",
        there.path,
    )
    assert sorted(os.listdir(here.path)) == ["checkpoint-1000", "checkpoint-900"]


def test_snakemake_reruns_only_for_a_new_input(bucket, cluster, directory, tmp_path):
    (tmp_path / "Snakefile").write_text(SNAKEFILE.replace("RUNS", f"{tmp_path}/runs"))
    make = f"snakemake --quiet all --cores 1 --snakefile {tmp_path}/Snakefile >&2; wc -l <{tmp_path}/runs"
    scripts = [f"mkdir in; echo a >in/a; {make}", make, f"echo b >in/b; {make}; cat out"]
    assert after_each_start(bucket, cluster, directory, tmp_path, scripts) == ["1\n", "1\n", "2\na\nb\n"]


def test_restic_sees_no_change_after_a_restart(bucket, cluster, directory, tmp_path):
    """The first backup is not from the mount that has written the files, which shows times of its own."""
    restic = f"restic --repo {tmp_path}/repository --quiet"
    write = f"mkdir -p data/d; echo a >data/a; echo b >data/tmp; mv data/tmp data/d/b; {restic} init"
    backup = f"{restic} backup --json data"
    summary = json.loads(
        after_each_start(bucket, cluster, directory, tmp_path, [write, backup, backup])[2].splitlines()[-1]
    )
    assert (summary["files_unmodified"], summary["files_changed"]) == (2, 0)


def test_clickhouse_replaces_a_table(here, there):
    session = "from chdb import session\nquery = session.Session('db').query\n"
    replace = "query('CREATE OR REPLACE TABLE d.t ENGINE = MergeTree ORDER BY n AS SELECT {} AS n')\n"
    python(session + "query('CREATE DATABASE d ENGINE = Atomic')\n" + replace.format(1) + replace.format(2), here.path)
    assert python(session + "print(query('SELECT n FROM d.t'))", there.path).split() == ["2"]


def test_dvc_takes_its_hard_link_lock(here, there):
    shell(
        "dvc init --quiet --no-scm; dvc config core.hardlink_lock true; echo data >f; dvc add --quiet f; rm f",
        here.path,
    )
    assert shell("dvc checkout --quiet; cat f", there.path) == "data\n"
