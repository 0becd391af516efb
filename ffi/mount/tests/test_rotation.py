"""An open file stays the same file when another host renames it and gives its name to a new one."""

import concurrent.futures
import errno
import fcntl
import os
import random
import struct
import time

import pytest
from conftest import on_a_folder, raises, shell

TRY = fcntl.LOCK_EX | fcntl.LOCK_NB
ROTATE = "mv f f.1; printf NEW >f"


@pytest.fixture(autouse=True)
def old_file(there):
    (there / "f").write_text("1")


@pytest.mark.parametrize("removal", ["rm f", "printf g >g; mv g f"])
def test_removing_the_new_file_does_not_end_the_old_one(here, there, stored, removal):
    with open(here / "f", "ab", buffering=0) as log:
        shell(ROTATE, there.path)
        shell(removal, here.path)
        log.write(b"2")
    assert (stored() / "f.1").read_text() == "12"


@pytest.mark.parametrize("mode", ["r+b", "wb"])
@pytest.mark.parametrize(
    "prepare", [lambda file: file.truncate(0), lambda file: fcntl.flock(file, TRY)], ids=["truncate", "lock"]
)
def test_an_edit_goes_to_the_old_file(here, there, stored, mode, prepare):
    with open(here / "f", mode, buffering=0) as file:
        if mode == "wb":
            os.fsync(file)
        shell(ROTATE, there.path)
        prepare(file)
        file.write(b"2")
    assert shell("cat f f.1", stored()) == "NEW2"


def test_a_lock_still_excludes_and_brings_the_newest_content(here, there):
    with open(here / "f", "rb", buffering=0) as ours:
        with open(there / "f", "ab", buffering=0) as theirs:
            fcntl.flock(theirs, TRY)
            for step in "true", ROTATE:
                shell(step, there.path)
                with raises(errno.EAGAIN):
                    fcntl.flock(ours, TRY)
            theirs.write(b"2")
        fcntl.flock(ours, fcntl.LOCK_EX)
        assert ours.read() == b"12"


def test_an_appender_follows_through_upgrades_and_fails_after_a_delete(here, there):
    with open(here / "f", "ab", buffering=0) as log:
        for step in ROTATE, "mv f.1 f.2":
            here.upgrade()
            shell(step, there.path)
            log.write(b"2")
            os.fsync(log)
        assert shell("cat f f.2; rm f.2; printf other >f.2", there.path) == "NEW122"
        log.write(b"3")
        with raises(errno.ESTALE):
            log.close()
    assert (there / "f.2").read_text() == "other"


def test_an_open_sees_another_hosts_lines_before_its_own_unpublished_ones(here, there):
    with open(here / "f", "ab", buffering=0) as log:
        log.write(b"3")
        shell("printf 2 >>f", there.path)
        assert (here / "f").read_text() == "123"
    assert (there / "f").read_text() == "123"


def test_a_new_file_with_the_same_content_is_another_file(here, there):
    with open(here / "f", "ab", buffering=0) as log:
        shell("rm f; printf 1 >f", there.path)
        log.write(b"2")
        with raises(errno.ESTALE):
            log.close()
    assert (there / "f").read_text() == "1"


def test_a_query_finds_the_lock_on_the_old_file(here, there):
    with open(here / "f", "r+b") as ours, open(there / "f", "r+b") as theirs:
        fcntl.lockf(theirs, TRY)
        shell(ROTATE, there.path)
        found = fcntl.fcntl(ours, fcntl.F_GETLK, struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0))
        assert struct.unpack_from("h", found) == (fcntl.F_WRLCK,)


@on_a_folder
@pytest.mark.parametrize("attribute_timeout", ["0s", "1s"])
def test_no_open_for_appending_fails_while_the_log_is_rotated(fuse, there, stored, attribute_timeout):
    """The kernel repeats an open only once, so two renames in a row made it fail."""
    here = fuse(f"--attribute-timeout={attribute_timeout}")

    def append(numbers):
        for number in numbers:
            with open(here / "f", "a") as log:
                log.write(f" {number} ")

    with concurrent.futures.ThreadPoolExecutor() as threads:
        appenders, rotations = [threads.submit(append, range(first, 60, 2)) for first in (0, 1)], 0
        while not all(appender.done() for appender in appenders):
            if (there / "f").exists():
                rotations += 1
                os.rename(there / "f", there / f"f.{rotations}")
        [appender.result() for appender in appenders]
    assert sorted(map(int, shell("cat f.1; tail -qn+1 $(ls | grep -vx f.1)", stored()).split())) == sorted(
        [1, *range(60)]
    )


@pytest.mark.parametrize("store", ["s3"])
def test_a_rotated_log_leaves_no_copy_in_the_bucket(fuse, cluster, directory, stored):
    """Two hosts began the next log at once. The master then forgot that the bucket still had the old one under that name."""
    mounts, rounds = [fuse("--write-type=async-through") for _ in range(2)], 10

    def append(mount, line):
        time.sleep(random.random() / 100)
        with open(mount / "log", "a") as log:
            log.write(f"{line}\n")

    with concurrent.futures.ThreadPoolExecutor() as threads:
        for number in range(0, 3 * rounds, 3):
            append(mounts[1], number)
            cluster.run("persist", directory)
            os.rename(mounts[0] / "log", mounts[0] / f"log.{number}")
            list(threads.map(append, mounts, [number + 1, number + 2]))
            os.rename(mounts[0] / "log", mounts[0] / f"log.{number + 1}")
    cluster.run("persist", directory)
    assert sorted(map(int, shell("cat log*", stored()).split())) == list(range(3 * rounds))
