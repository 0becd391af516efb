"""Scratch directories, through two mounts, the command line and S3. Each test has a cluster of its own."""

import contextlib
import errno
import fcntl
import json
import multiprocessing
import os
import random
import re
import shutil
import signal
import subprocess
import time
import urllib.request
from pathlib import Path

import boto3
import pytest
import servers
from conftest import raises, shell, wait_until

MIB = 1 << 20
NOISE = random.Random(1).randbytes(24 * MIB)
FLAGS = ["--shards=1", "--hugepage-pool=false"]


@pytest.fixture
def flags():
    return []


@pytest.fixture
def cluster(tmp_path, monkeypatch, flags):
    monkeypatch.setenv("CITIUS_HOME", "")
    monkeypatch.chdir(tmp_path)
    with servers.citius_local(tmp_path, 128, *FLAGS, *flags) as citius:
        yield citius


@pytest.fixture
def directory(cluster):
    cluster.run("mount", "add", "/kv", "scratch:", "--size", "32MiB")
    return "/kv"


def citius(cluster, *arguments):
    return subprocess.run([cluster.program, *arguments], capture_output=True, text=True)


def put(cluster, path, content, *flags):
    (cluster.home.parent / "source").write_bytes(content)
    cluster.run("cp", "./source", path, *flags)


def usage(cluster):
    mounts = map(json.loads, citius(cluster, "--json", "mount", "ls").stdout.splitlines())
    return next(mount["scratch"] for mount in mounts if "scratch" in mount)


def memory_used(cluster):
    return json.loads(citius(cluster, "--json", "df").stdout.splitlines()[0])["used_bytes"]


def memory_tier(cluster):
    return cluster.json("cluster")["workers"][0]["tiers"]["mem"]


def page(number, length=MIB):
    return NOISE[number : number + length]


def store(folder, number, length=MIB):
    temporary = folder / f"{number}.{os.getpid()}.tmp"
    temporary.write_bytes(page(number, length))
    temporary.rename(folder / str(number))


def numbers(mount):
    return sorted(map(int, os.listdir(mount.path)))


def test_the_least_recently_used_files_go_but_no_open_one_and_the_log_does_not_grow(cluster, here, there):
    logged = cluster.json("cluster")["applied_index"]
    for number in range(3):
        store(here, number)
    with open(there / "0", "rb") as kept, open(there / "2", "rb") as replaced:
        (here / "2").write_bytes(b"new")
        for number in range(3, 100):
            store(here, number)
            assert (there / "1").read_bytes() == page(1)
        assert numbers(there) == [0, 1, *range(70, 100)]
        assert (kept.read(), replaced.read()) == (page(0), page(2))
    assert usage(cluster) == {"size_bytes": 32 * MIB, "used_bytes": 32 * MIB, "files": 32, "evicted_files": 68}
    assert cluster.json("cluster")["applied_index"] - logged < 5
    wait_until(lambda: shutil.disk_usage(here.path) == (32 * MIB, 32 * MIB, 32 * MIB))
    wait_until(lambda: (tier := memory_tier(cluster))["used_bytes"] >= 32 * MIB and tier["pinned_bytes"] == 0)
    cluster.run("mount", "set", "/kv", "--size", "2MiB")
    wait_until(lambda: len(numbers(there)) == 2)
    cluster.run("mount", "set", "/kv", "--size", "8MiB")
    wait_until(lambda: shutil.disk_usage(here.path) == (8 * MIB, 2 * MIB, 8 * MIB))
    with raises(errno.ENOSPC):
        (here / "large").write_bytes(bytes(9 * MIB))


def test_a_file_that_is_open_for_writing_stays_too(here, there):
    with open(here / "log", "ab", buffering=0) as log, open(here / "table", "w+b", buffering=0) as table:
        for text in b"1", b"2":
            for file in log, table:
                file.write(text)
                os.fsync(file)
            for number in range(40):
                store(there, number)
    assert (there / "log").read_bytes() == (there / "table").read_bytes() == b"12"


def length_of(number):
    return [256 << 10, 2 * MIB + 28, 300_000, 5000][number % 4]


def keep_storing(folder):
    choose = random.Random(os.getpid())
    for round in range(64):
        number = 4 * choose.randrange(30) + round % 4
        with contextlib.suppress(FileNotFoundError):
            store(folder, number, length_of(number))


def keep_loading(folder, is_over, hits):
    while not is_over.is_set():
        number = random.randrange(120)
        try:
            file = open(folder / str(number), "rb")
        except FileNotFoundError:
            continue
        with file:
            assert file.read() == page(number, length_of(number))
        hits.value += 1


def test_eight_processes_write_ten_times_the_size_while_others_read(cluster, here, there):
    forks = multiprocessing.get_context("fork")
    is_over, hits = forks.Event(), forks.Value("i")
    writers = [forks.Process(target=keep_storing, args=[mount], daemon=True) for mount in [here, there] * 4]
    readers = [
        forks.Process(target=keep_loading, args=[mount, is_over, hits], daemon=True) for mount in [here, there] * 2
    ]
    try:
        for process in writers + readers:
            process.start()
        while any(writer.is_alive() for writer in writers):
            assert usage(cluster)["used_bytes"] <= 32 * MIB
    finally:
        is_over.set()
    assert [process.join() or process.exitcode for process in writers + readers] == [0] * 12
    assert hits.value > 0 and 8 * MIB < sum(map(length_of, numbers(there))) <= 32 * MIB


@pytest.mark.parametrize("flags, fitting", [([], range(20, 35)), (["--tier=ssd=ssd:128MiB"], range(40, 67))])
def test_a_size_beyond_the_workers_room_evicts_too_and_uses_disk_tiers(cluster, here, there, fitting):
    cluster.run("mount", "set", "/kv", "--size", "200GiB")
    store(here, 0, 2 * MIB)
    with open(there / "0", "rb") as kept:
        for number in range(1, 150):
            store(here, number, 2 * MIB)
        assert kept.read() == page(0, 2 * MIB)
    left = numbers(there)
    assert len(left) in fitting and left[0] == 0 and left[1:] == list(range(left[1], 150))
    for number in range(150 - fitting.start, 150):
        assert (there / str(number)).read_bytes() == page(number, 2 * MIB)
    cluster.run("mount", "rm", "/kv")
    wait_until(lambda: memory_used(cluster) < 32 * MIB)


@pytest.mark.parametrize("flag", ["--write-type=cache-through", "--write-back"])
def test_programs_find_a_file_system(fuse, there, flag):
    here = fuse(flag)
    script = """
        mkdir -p a/b; cd a; echo 1 >b/log; echo 2 >>b/log; chmod 600 b/log; ln -s b/log link
        git init -q; git add .; git -c user.name=n -c user.email=n@example.org commit -qm first; git gc -q
        cd ..; mv a c
    """
    shell(script, here.path)
    assert shell("cd c; git fsck; git status -s; cat link; stat -c %a b/log", there.path) == "1\n2\n600\n"
    with open(here / "lock", "w") as one, open(there / "lock", "a") as other:
        fcntl.flock(one, fcntl.LOCK_EX)
        with raises(errno.EAGAIN):
            fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
    assert shell("rm -r c lock; ls -A", there.path) == ""


def test_s3_and_the_command_line_reach_it_and_bad_requests_say_what_to_do(cluster, here, tmp_path):
    variables = cluster.json("s3", "env")
    keys = {name.lower(): variables[name] for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]}
    bucket = boto3.resource("s3", endpoint_url=variables["AWS_ENDPOINT_URL"], **keys).Bucket("kv")
    (tmp_path / "parts").write_bytes(page(0, 9 * MIB))
    bucket.upload_file(tmp_path / "parts", "a/parts")
    bucket.put_object(Key="a/small", Body=b"small", Metadata={"layer": "7"})
    assert (here / "a/parts").read_bytes() == page(0, 9 * MIB) and bucket.Object("a/small").metadata == {"layer": "7"}
    cluster.run("mkdir", "/saved")
    cluster.run("cp", "-r", "citius:///kv/a", "citius:///saved")
    cluster.run("cp", "-r", "citius:///saved/a", "citius:///kv/b")
    assert [found.key for found in bucket.objects.all()] == ["a/parts", "a/small", "b/parts", "b/small"]
    checked = citius(cluster, "mount", "check", "/kv", "--write")
    assert checked.returncode == 0 and "no under-store" in checked.stdout and "feature" not in checked.stdout
    refusals = {
        "mount add /x scratch:": "--size",
        "mount add /x scratch: --size big": "expected a size",
        "mount add /x scratch://x --size 1GiB": "write just scratch:",
        "mount add /kv/x scratch: --size 1GiB": "mount outside",
        "mount set /kv --unset size": "--size",
        "mount set / --size 1GiB": "citius quota set",
        "mv /saved /kv/c": "citius cp",
        "free /kv": "citius rm",
        "pin /kv/a": "has no pins",
        "persist /kv/a/small": "has no store",
    }
    for command, advice in refusals.items():
        assert advice in citius(cluster, *command.split()).stderr, command


def test_rights_hold_above_at_and_below_its_root(cluster, tmp_path):
    cluster.run("mkdir", "/team")
    cluster.run("mount", "add", "/team/kv", "scratch:", "--size=1MiB")
    put(cluster, "/team/kv/page", b"text")
    cluster.run("user", "add", "ada")
    (tmp_path / "ada").write_text(citius(cluster, "token", "add", "ada").stdout)
    as_ada = [f"--master={cluster.json('cluster')['endpoints']['rpc']}", f"--token-file={tmp_path}/ada"]
    for path in ["/team", "/team/kv", "/team/kv/page"]:
        cluster.run("chmod", "700", path)
        assert "lacks the right" in citius(cluster, *as_ada, "cat", "/team/kv/page").stderr
        assert ("page" in citius(cluster, *as_ada, "ls", "/team/kv").stdout) == path.endswith("page")
        cluster.run("chmod", "755", path)
        assert citius(cluster, *as_ada, "cat", "/team/kv/page").stdout == "text"


def test_the_files_of_a_lost_worker_go_with_their_names(cluster, here, there, tmp_path):
    (tmp_path / "second").mkdir()
    with servers.citius_worker(cluster, tmp_path / "second", 128, *FLAGS) as worker:
        for number in range(40):
            store(here, number, 5000)
        os.kill(worker, signal.SIGKILL)
    left = wait_until(lambda: len(numbers(there)) < 40 and numbers(there))
    assert all((there / str(number)).read_bytes() == page(number, 5000) for number in left)


def test_it_gives_way_to_other_files_but_not_to_one_that_can_never_fit(cluster, here):
    cluster.run("mount", "set", "/kv", "--size", "200GiB")
    cluster.run("mkdir", "/own")
    put(cluster, "/own/stored", 3 * NOISE, "--write-type=through")
    cluster.run("mount", "add", "/tiny", "scratch:", "--size=1MiB")
    assert "outgrows the 1.0 MiB" in citius(cluster, "cp", "./source", "/tiny/file").stderr
    keep = ("cp --write-type=must-cache ./source /own/kept", "rm /own/kept")
    for command, undo in keep, ("pin /own/stored", "unpin /own/stored"):
        wait_until(lambda: memory_used(cluster) < 32 * MIB)
        for number in range(40):
            store(here, number, 2 * MIB)
        cluster.run(*command.split())
        cluster.run(*undo.split())
        shell("rm -f *", here.path)


def test_a_miss_takes_one_request(cluster, here):
    def requests():
        token = {"Authorization": f"Bearer {(cluster.home / 'token').read_text().strip()}"}
        url = f"http://{cluster.json('cluster')['endpoints']['http']}/metrics"
        metrics = urllib.request.urlopen(urllib.request.Request(url, headers=token)).read().decode()
        return int(re.search(r"^citius_master_rpc_requests_total (\d+)", metrics, re.MULTILINE)[1])

    before = requests()
    assert not any((here / str(number)).exists() for number in range(1000))
    # Heartbeats count too.
    assert 1000 <= requests() - before < 2000


def test_an_own_change_of_a_directory_does_not_restart_its_attribute_timeout(fuse, there):
    (there / "pages").mkdir(0o755)
    here = fuse("--attribute-timeout=4s")
    # A descriptor, because a lookup of the path would refresh the attributes.
    pages = os.open(here / "pages", os.O_DIRECTORY)
    try:
        (there / "pages").chmod(0o700)
        time.sleep(2)
        # The kernel asks again after this change, and the mount answers from its own copy.
        os.close(os.open("page.tmp", os.O_CREAT | os.O_WRONLY, dir_fd=pages))
        os.fstat(pages)
        time.sleep(2.1)
        assert os.fstat(pages).st_mode & 0o777 == 0o700
    finally:
        os.close(pages)


def test_a_restarted_master_has_the_directories_and_frees_the_blocks(tmp_path, monkeypatch):
    """The log's clock goes back to its last entry, which once hid the newer files of workers from their inventory."""
    monkeypatch.setenv("CITIUS_HOME", "")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "worker").mkdir()
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(servers.citius_master(tmp_path))
        stack.enter_context(servers.citius_worker(cluster, tmp_path / "worker", 128, *FLAGS))
        cluster.run("mount", "add", "/kv", "scratch:", "--size=32MiB")
        logged = cluster.json("cluster")["applied_index"]
        cluster.run("mkdir", "/kv/app")
        wait_until(lambda: cluster.json("cluster")["applied_index"] > logged)
        for _ in range(10):
            put(cluster, "/kv/app/page", NOISE, "--force")
        address = cluster.json("cluster")["endpoints"]["rpc"]
        os.kill(cluster.pid, signal.SIGKILL)
        os.waitid(os.P_PID, cluster.pid, os.WEXITED | os.WNOWAIT)
        (cluster.home / "endpoint").unlink()
        with servers.citius_master(tmp_path, address=address):
            # The counters are zero until the first heartbeat.
            put(cluster, "/kv/app/page", page(0))
            wait_until(lambda: 0 < memory_used(cluster) < len(NOISE))
            stack.close()


def spooled_bytes(mount, spool):
    """The space that the unnamed files of a mount's server take in its spool."""
    total = 0
    for descriptor in Path(f"/proc/{mount.server()}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            if os.readlink(descriptor).startswith(f"{spool}/#"):
                total += descriptor.stat().st_blocks * 512
    return total


def test_libraries_and_files_that_stay_open_outlast_the_cluster(cluster, fuse, there, tmp_path):
    """A restart once killed the programs that had loaded compiled kernels, with SIGBUS."""
    (spool := tmp_path / "spool").mkdir()
    here = fuse(f"--spool-dir={spool}", "--spool-size=12MiB", "--passthrough=false", "--timeout=1s")
    for name, length in ("kernel.so", 2 * MIB), ("table", 3 * MIB), ("large", 8 * MIB), ("page", 2 * MIB):
        (there / name).write_bytes(page(7, length))
    assert (here / "page").read_bytes() == page(7, 2 * MIB) and spooled_bytes(here, spool) == 0
    with open(here / "kernel.so", "rb") as library:
        assert spooled_bytes(here, spool) >= 2 * MIB
        with open(here / "table", "rb") as table, open(here / "large", "rb") as large:
            wait_until(lambda: spooled_bytes(here, spool) >= 5 * MIB and "no room for a copy" in here.log.read_text())
            os.rename(here / "table", here / "renamed")
            os.kill(cluster.pid, signal.SIGKILL)
            assert (library.read(), table.read()) == (page(7, 2 * MIB), page(7, 3 * MIB))
            with pytest.raises(OSError):
                large.read()
    wait_until(lambda: spooled_bytes(here, spool) == 0)
