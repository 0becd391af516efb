"""flock and fcntl between mounts."""

import concurrent.futures
import errno
import fcntl
import mmap
import os
import sqlite3
import subprocess
import sys
import threading

import pytest
from conftest import on_a_folder, raises, shell, stopped

TRY = fcntl.LOCK_EX | fcntl.LOCK_NB


def test_flock_makes_a_counter_of_two_hosts_exact(here, there):
    script = "for i in $(seq 8); do flock lock sh -c 'n=$(cat count); echo $((n + 1)) >count'; done"
    (here / "count").write_text("0")
    counters = [subprocess.Popen(["bash", "-ec", script], cwd=mount.path) for mount in [here, there] * 2]
    assert [counter.wait() for counter in counters] == [0] * 4
    assert (here / "count").read_text() == "32\n"


@pytest.mark.parametrize("is_new", [False, True])
def test_an_unlock_publishes_a_file_that_an_open_has_emptied_or_created(here, there, stored, is_new):
    if not is_new:
        (here / "queue").write_text("taken")
    with open(here / "queue", "w") as ours:
        fcntl.flock(ours, TRY)
        fcntl.flock(ours, fcntl.LOCK_UN)
        assert (stored() / "queue").read_text() == ""
        with open(there / "queue", "a") as theirs:
            fcntl.flock(theirs, TRY)
            theirs.write("next")
    assert (stored() / "queue").read_text() == "next"


def test_sqlite_is_shared_by_two_hosts(here, there, stored):
    script = """import sqlite3
database = sqlite3.connect("db", timeout=100, isolation_level=None)
database.executescript("begin immediate; create table if not exists t (n); commit")
for _ in range(10):
    database.executescript("begin immediate; insert into t select count(*) from t; commit")"""
    writers = [subprocess.Popen([sys.executable, "-c", script], cwd=mount.path) for mount in (here, there)]
    assert [writer.wait() for writer in writers] == [0, 0]
    assert sqlite3.connect(stored() / "db").execute("select n from t").fetchall() == [(n,) for n in range(20)]


@on_a_folder
def test_ranges_stay_locked_through_a_crash_and_end_with_a_close(here, there):
    (here / "f").write_text("x")
    with open(here / "f", "r+") as ours, open(there / "f", "r+") as theirs:
        fcntl.lockf(ours, TRY, 10)
        here.kill_server()
        fcntl.lockf(ours, fcntl.LOCK_UN, 5)
        fcntl.lockf(theirs, TRY, 5)
        with raises(errno.EAGAIN):
            fcntl.lockf(theirs, TRY, 6)
        open(here / "f").close()
        fcntl.lockf(theirs, TRY)


@on_a_folder
def test_an_alarm_ends_a_wait_and_a_silent_host_loses_its_lock_and_its_changes(here, there):
    (here / "f").write_text("old")
    descriptor = os.open(here / "f", os.O_WRONLY | os.O_TRUNC)
    fcntl.flock(descriptor, TRY)
    assert subprocess.run(["flock", "--timeout=0.1", there / "f", "true"]).returncode == 1
    os.write(descriptor, b"late")
    with stopped(here.server()), open(there / "f", "r+") as theirs:
        fcntl.flock(theirs, fcntl.LOCK_EX)
        theirs.write("new")
    with raises(errno.EIO):
        os.close(descriptor)
    assert (here / "f").read_text() == "new"


@on_a_folder
def test_a_descriptor_of_an_older_version_locks_the_same_file(here, there):
    (here / "f").write_text("1")
    with open(here / "f") as old:
        (there / "f").write_text("2")
        with open(here / "f") as new:
            fcntl.flock(new, TRY)
            with raises(errno.EAGAIN):
                fcntl.flock(old, TRY)


@on_a_folder
def test_an_unlock_publishes_mapped_writes(here, there):
    (here / "f").write_bytes(b"\0")
    with (
        open(here / "f", "r+") as a,
        open(there / "f", "r+") as b,
        mmap.mmap(a.fileno(), 1) as x,
        mmap.mmap(b.fileno(), 1) as y,
    ):
        for file, memory in [(a, x), (b, y)] * 3:
            fcntl.flock(file, TRY)
            memory[0] += 1
            fcntl.flock(file, fcntl.LOCK_UN)
    assert (here / "f").read_bytes() == b"\6"


@on_a_folder
def test_a_reader_closes_without_the_server_and_its_lock_ends_all_the_same(here, stored):
    (stored() / "f").write_text("x")
    with open(here / "f") as reader, open(here / "f", "r+") as writer:
        fcntl.lockf(reader, fcntl.LOCK_SH)
        other = [sys.executable, "-c", f"import fcntl; fcntl.lockf(0, {TRY})"]
        assert subprocess.run(other, stdin=writer, stderr=subprocess.DEVNULL).returncode == 1
        with stopped(here.server()):
            reader.close()
        subprocess.run(other, stdin=writer, check=True)


def test_an_appender_follows_a_rotation_after_its_lock_has_brought_a_new_version(here, there):
    (there / "log").write_text("1")
    with open(here / "log", "ab", buffering=0) as log:
        shell("printf 2 >>log", there.path)
        fcntl.flock(log, TRY)
        fcntl.flock(log, fcntl.LOCK_UN)
        shell("mv log log.1; printf new >log", there.path)
        log.write(b"3")
    assert ((there / "log.1").read_text(), (there / "log").read_text()) == ("123", "new")


@on_a_folder
def test_upgrades_fail_no_unlock_and_lose_no_addition(here, there):
    """An unlock counted as a wait for a lock, so an upgrade ended it in the middle of its publication."""
    (here / "count").write_text("0")
    done = threading.Event()

    def count(mount):
        additions = 0
        while not done.is_set():
            with open(mount / "count", "r+b", buffering=0) as file:
                fcntl.flock(file, fcntl.LOCK_EX)
                os.pwrite(file.fileno(), b"%d" % (int(file.read()) + 1), 0)
                fcntl.flock(file, fcntl.LOCK_UN)
            additions += 1
        return additions

    with concurrent.futures.ThreadPoolExecutor() as threads:
        counters = [threads.submit(count, mount) for mount in (here, there)]
        try:
            [here.upgrade() for _ in range(30)]
        finally:
            done.set()
        assert sum(counter.result() for counter in counters) == int((there / "count").read_text())


@on_a_folder
@pytest.mark.parametrize("written", [b"first\nsecond\n", b"1\n"])
def test_a_read_under_a_lock_has_the_new_length_when_a_recall_overtakes_it(fuse, cluster, directory, tmp_path, written):
    """The mount repeated each recall after half a second, and the kernel then ignored the length that it was waiting for."""
    shell("mkdir store; cd store; for name in 0 1 2; do mkdir $name; echo first >$name/f; done", tmp_path)
    cluster.run("mount", "add", f"{directory}/leased", tmp_path / "store", "--sync-interval=1h")
    here, there = fuse(), fuse()
    server = here.server()
    for name in "012":
        with (
            open(there / f"leased/{name}/f", "r+b", buffering=0) as theirs,
            open(here / f"leased/{name}/f", "r+b", buffering=0) as ours,
        ):
            fcntl.flock(theirs, TRY)
            theirs.write(written), theirs.truncate()
            fcntl.flock(theirs, fcntl.LOCK_UN), fcntl.flock(ours, TRY)
            with concurrent.futures.ThreadPoolExecutor() as threads:
                with stopped(server):
                    read = threads.submit(os.pread, ours.fileno(), 100 if len(written) > 6 else 6, 0)
                    concurrent.futures.wait([read], 0.7)
                assert read.result() == written


@on_a_folder
def test_an_unlock_reports_that_the_changes_under_the_lock_are_lost(fuse):
    here = fuse("--spool-size=4B")
    (here / "f").write_text("0123456789")
    with raises(errno.ENOSPC), open(here / "f", "r+b", buffering=0) as file:
        fcntl.flock(file, TRY)
        os.pwrite(file.fileno(), b"x", 9)
        with raises(errno.ENOSPC):
            os.pwrite(file.fileno(), b"too long", 0)
        with pytest.raises(OSError):
            fcntl.flock(file, fcntl.LOCK_UN)
