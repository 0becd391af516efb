"""`citius profile` names the processes on a mount, and what their calls wait for."""

import contextlib
import json
import os
import subprocess
import urllib.request

import pytest
import servers
from conftest import on_a_folder, shell, wait_until

DELAY = 0.05


@contextlib.contextmanager
def profile(cluster, path, **options):
    """Yields a function that returns the rows of all updates so far, after it has waited for one more."""
    command = [cluster.program, "profile", path, "--json", "--interval=1s"]
    # Another user cannot reach the program by its path.
    with open(cluster.program) as program:
        options |= {"executable": f"/proc/self/fd/{program.fileno()}", "pass_fds": [program.fileno()]}
        with subprocess.Popen(command, stdout=subprocess.PIPE, **options) as process:
            rows = []

            def update():
                rows.extend(json.loads(process.stdout.readline())["calls"])
                return rows

            try:
                update()
                yield update
            finally:
                process.kill()


def total(rows, program, field, call=None):
    return sum(row[field] for row in rows if row["program"] == program and call in (None, row["call"]))


@on_a_folder
def test_calls_are_shown_by_process_with_what_they_waited_for(cluster, bucket, fuse):
    bucket.put_object(Key="far/cold", Body=bytes(3 << 20))
    with servers.delayed(bucket.direct, DELAY) as slow:
        cluster.mount("/far", slow)
        cluster.run("cp", "/far/far/cold", "/far/far/warm")
        cluster.run("free", "/far/far/cold")
        cluster.run("load", "/far/far/warm")
        cluster.run("mount", "add", "/near", "scratch:", "--size=1MiB")
        here = fuse("--passthrough=false", root="/")
        (here / "far/far/warm").stat()
        with profile(cluster, here / "near") as update:
            shell("md5sum far/far/cold; sha1sum far/far/warm; mkdir near/d; echo | tee far/far/new", here.path)
            rows = wait_until(lambda: total(rows := update(), "tee", "calls", "flush") and rows)
        cluster.run("mount", "rm", "/far")
        cluster.run("mount", "rm", "/near")
    for slow_program in "md5sum", "tee":
        assert total(rows, slow_program, "store_us") >= DELAY * 1e6, rows
    assert total(rows, "sha1sum", "worker_us") > 0 and total(rows, "sha1sum", "store_us", "read") == 0, rows
    assert total(rows, "mkdir", "master_us") > 0 and total(rows, "mkdir", "calls", "mkdir") == 1, rows
    assert total(rows, "mkdir", "worker_us") == total(rows, "mkdir", "store_us") == 0, rows


@on_a_folder
def test_a_user_sees_only_own_processes(cluster, fuse):
    here, user = fuse("--allow-other"), {"user": 410_999, "group": 410_999, "extra_groups": []}
    here.path.chmod(0o777)
    with profile(cluster, here.path, **user) as of_user, profile(cluster, here.path) as of_root:
        subprocess.run(["mkdir", here / "d"], check=True)
        subprocess.run(["touch", here / "f"], check=True, **user)
        for update, programs in (of_user, {"touch"}), (of_root, {"touch", "mkdir"}):
            wait_until(lambda update=update: total(update(), "touch", "calls"))
            assert {row["program"] for row in update()} & {"touch", "mkdir"} == programs


@on_a_folder
def test_the_requests_of_mounts_have_histograms(cluster, here):
    token = {"Authorization": f"Bearer {(cluster.home / 'token').read_text().strip()}"}
    request = urllib.request.Request(f"http://{cluster.json('cluster')['endpoints']['http']}/metrics", headers=token)
    (here / "f").touch()
    os.rename(here / "f", here / "g")
    series = b'citius_call_seconds_bucket{interface="fuse",call="rename",le="+Inf"}'
    wait_until(lambda: series in urllib.request.urlopen(request).read())


def test_another_directory_is_a_usage_error(cluster, tmp_path):
    with pytest.raises(subprocess.CalledProcessError) as failed:
        cluster.run("profile", tmp_path)
    assert failed.value.returncode == 2


@on_a_folder
def test_a_long_walk_that_looks_at_its_files_gets_most_of_them_from_listings(cluster, stored, fuse):
    shell("for d in $(seq 100); do mkdir $d; tee $d/{1..20} <<<abc; done", stored())
    here = fuse()
    with profile(cluster, here.path) as update:
        assert shell("find -type f -size 4c | wc -l", here.path) == "2000\n"
        rows = wait_until(lambda: total(rows := update(), "find", "calls") >= 200 and rows)
    assert total(rows, "find", "calls", "lookup") < 500, rows
