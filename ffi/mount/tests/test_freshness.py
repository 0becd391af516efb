"""What a mount shows, with default settings, when another program changes the bucket."""

import contextlib
import errno
import os
import subprocess
import time

import citius
import pytest
from conftest import wait_until

SECOND = 1.05


@pytest.fixture
def store():
    return "s3"


@pytest.fixture
def put(bucket, directory):
    # The master knows for a second that the new directory is empty.
    time.sleep(SECOND)
    return lambda name, content: bucket.put_object(Key=f"{directory.removeprefix('/s3/')}/{name}", Body=content)


def test_stats_opens_and_listings_show_a_foreign_change_after_a_second(here, put):
    put("d/changed", b"old")
    gone = put("d/gone", b"old")
    for _ in range(3):
        assert {path.name: path.read_bytes() for path in (here / "d").iterdir()} == {"changed": b"old", "gone": b"old"}
        assert not (here / "d/new").exists()
    put("d/changed", b"longer")
    put("d/new", b"new")
    gone.delete()
    time.sleep(SECOND)
    assert (here / "d/changed").stat().st_size == 6
    assert not (here / "d/gone").exists()
    assert {path.name: path.read_bytes() for path in (here / "d").iterdir()} == {"changed": b"longer", "new": b"new"}


@pytest.mark.parametrize("look", ["stat", "list", "open"])
def test_the_kernel_keeps_an_answer_only_for_the_rest_of_its_second_while_a_directory_changes(
    here, put, directory, look
):
    client = citius.connect()
    put("d/file", b"old")
    assert (here / "d/file").read_bytes() == b"old"
    time.sleep(SECOND)
    # The master now refuses leases for two seconds.
    client.write_files([(f"{directory}/d/other", b"")])
    client.list(f"{directory}/d")
    put("d/file", b"longer")
    changed = time.monotonic()
    time.sleep(0.6)
    with contextlib.ExitStack() as held:
        if look == "list":
            os.listdir(here / "d")
        if look == "open":
            held.enter_context(open(here / "d/file", "rb"))
        (here / "d/file").stat()
        time.sleep(max(0, changed + SECOND - time.monotonic()))
        assert (here / "d/file").stat().st_size == 6


def test_the_scan_of_one_process_gives_no_old_answer_to_another(here, put):
    for number in range(100):
        put(f"d/{number:03}", b"old")
    time.sleep(2 * SECOND)
    paths = sorted((here / "d").iterdir())
    for path in paths[:90]:
        if path.name == "020":
            put("d/099", b"new")
        assert path.read_bytes() == b"old"
        time.sleep(SECOND / 70)
    assert subprocess.check_output(["cat", paths[99]]) == b"new"


@pytest.mark.parametrize("look", ["stat", "list"])
def test_the_kernel_shows_no_old_answer_of_a_scan_to_another_process(here, put, directory, look):
    for number in range(100):
        put(f"d/{number:03}", b"old")
    put("d/last/file", b"old")
    time.sleep(2 * SECOND)
    paths = sorted(path for path in (here / "d").iterdir() if path.name != "last")
    citius.connect().list(f"{directory}/d/last")
    put("d/last/file", b"longer")
    for path in paths:
        path.stat()
        time.sleep(SECOND / 70)
    if look == "list":
        os.listdir(here / "d/last")
    (here / "d/last/file").stat()
    assert subprocess.check_output(["stat", "--format=%s", here / "d/last/file"]) == b"6\n"


def test_the_kernel_shows_no_deleted_directory_of_a_scan_to_another_process(here, put, bucket, directory):
    for number in range(100):
        put(f"d/{number:03}", b"old")
    put("d/last/file", b"old")
    time.sleep(2 * SECOND)
    paths = sorted(path for path in (here / "d").iterdir() if path.name != "last")
    # SeaweedFS keeps an empty directory.
    for name in ["file", ""]:
        bucket.Object(f"{directory.removeprefix('/s3/')}/d/last/{name}").delete()
    for path in paths:
        path.stat()
        time.sleep(SECOND / 70)
    (here / "d/last").stat()
    assert subprocess.run(["test", "-d", here / "d/last"], check=False).returncode == 1


@pytest.mark.parametrize(("old", "again"), [(b"old", "folder"), (b"old", "library"), (None, "folder")])
@pytest.mark.parametrize("reader", ["folder", "library"])
def test_an_outdated_read_through_one_interface_guards_a_write_through_the_other(
    cluster, here, put, stored, directory, reader, old, again
):
    client = citius.connect()

    def read(way=reader):
        with contextlib.suppress(FileNotFoundError):
            with open(here / "list", "rb") if way == "folder" else client.open(f"{directory}/list", "rb") as file:
                return file.read()

    def write():
        with client.open(f"{directory}/list", "wb") if reader == "folder" else open(here / "list", "wb") as file:
            file.write(b"mine")

    put("list" if old else "other", b"old")
    cluster.run("mount", "set", "/s3", "--sync-interval=1h")
    try:
        assert read() == old
        put("list", b"theirs")
        assert read() == old
    finally:
        cluster.run("mount", "set", "/s3", "--sync-interval=auto")
    wait_until(lambda: subprocess.run(["cat", here / "list"], capture_output=True, check=False).stdout == b"theirs")
    with pytest.raises(OSError, check=lambda error: error.errno in (errno.EBUSY, errno.ESTALE)):
        write()
    assert (stored() / "list").read_bytes() == read(again) == b"theirs"
    write()
    assert (stored() / "list").read_bytes() == b"mine"


@pytest.mark.parametrize("way", ["open", "rename", "unlink", "backup", "truncate"])
def test_an_outdated_read_fails_the_next_replacement(cluster, here, put, stored, way):
    def replace():
        target = here / "list"
        if way == "unlink":
            target.unlink()
        if way == "truncate":
            os.truncate(target, 0)
        if way == "backup":
            os.rename(target, here / "list~")
        (here / "new" if way == "rename" else target).write_bytes(b"mine")
        if way == "rename":
            os.rename(here / "new", target)

    put("list", b"old")
    cluster.run("mount", "set", "/s3", "--sync-interval=1h")
    try:
        assert (here / "list").read_bytes() == b"old"
        put("list", b"theirs")
        assert (here / "list").read_bytes() == b"old"
        with pytest.raises(OSError, check=lambda error: error.errno == errno.EBUSY):
            replace()
    finally:
        cluster.run("mount", "set", "/s3", "--sync-interval=auto")
    assert (stored() / "list").read_bytes() == (here / "list").read_bytes() == b"theirs"
    replace()
    assert (stored() / "list").read_bytes() == b"mine"


@pytest.mark.parametrize("old", [b"old", None])
def test_the_read_of_another_process_does_not_excuse_an_outdated_one(cluster, here, put, stored, old):
    def read():
        return (here / "list").read_bytes() if (here / "list").exists() else None

    put("list" if old else "other", b"old")
    cluster.run("mount", "set", "/s3", "--sync-interval=1h")
    try:
        assert read() == old
        put("list", b"theirs")
        assert read() == old
    finally:
        cluster.run("mount", "set", "/s3", "--sync-interval=auto")
    wait_until(lambda: subprocess.run(["cat", here / "list"], capture_output=True, check=False).stdout == b"theirs")
    with pytest.raises(OSError, check=lambda error: error.errno == errno.EBUSY):
        (here / "list").write_bytes(b"mine")
    assert (stored() / "list").read_bytes() == read() == b"theirs"
    (here / "list").write_bytes(b"mine")


@pytest.mark.parametrize("old", [b"old", None])
def test_a_script_is_held_to_what_one_of_its_commands_has_seen(cluster, here, put, stored, old):
    def run(*command, **options):
        return subprocess.run(command, cwd=here.path, capture_output=True, check=False, **options)

    (here / "new").write_bytes(b"mine")
    put("list" if old else "other", b"old")
    cluster.run("mount", "set", "/s3", "--sync-interval=1h")
    try:
        run("cat", "list")
        put("list", b"theirs")
        assert run("cat", "list").stdout == (old or b"")
    finally:
        cluster.run("mount", "set", "/s3", "--sync-interval=auto")
    wait_until(lambda: run("cat", "list", process_group=0).stdout == b"theirs")
    assert b"busy" in run("mv", "new", "list").stderr
    assert (stored() / "list").read_bytes() == run("cat", "list").stdout == b"theirs"
    assert run("mv", "new", "list").returncode == 0


def test_a_rename_does_not_replace_a_file_that_is_wrongly_missing(cluster, here, put, stored):
    (here / "new").write_bytes(b"mine")
    cluster.run("mount", "set", "/s3", "--sync-interval=1h")
    try:
        assert not (here / "list").exists()
        put("list", b"theirs")
        assert not (here / "list").exists()
        with pytest.raises(OSError, check=lambda error: error.errno == errno.EBUSY):
            os.rename(here / "new", here / "list")
    finally:
        cluster.run("mount", "set", "/s3", "--sync-interval=auto")
    assert (stored() / "list").read_bytes() == (here / "list").read_bytes() == b"theirs"
    os.rename(here / "new", here / "list")
    assert (stored() / "list").read_bytes() == b"mine"


def test_an_outdated_read_fails_an_edit_of_the_newer_version(cluster, here, put, stored):
    put("list", b"old")
    cluster.run("mount", "set", "/s3", "--sync-interval=1h")
    try:
        assert (here / "list").read_bytes() == b"old"
        put("list", b"theirs")
        assert (here / "list").read_bytes() == b"old"
    finally:
        cluster.run("mount", "set", "/s3", "--sync-interval=auto")
    wait_until(lambda: (here / "list").stat().st_size == 6)
    for _ in range(2):
        with pytest.raises(OSError, check=lambda error: error.errno == errno.EBUSY):
            os.open(here / "list", os.O_RDWR)
    assert (here / "list").read_bytes() == b"theirs"
    with open(here / "list", "r+b") as file:
        file.write(file.read() + b"!")
    assert (stored() / "list").read_bytes() == b"theirstheirs!"


def test_a_directory_that_was_wrongly_missing_guards_its_files(cluster, here, put, stored):
    put("other", b"old")
    cluster.run("mount", "set", "/s3", "--sync-interval=1h")
    try:
        assert not (here / "day/list").exists()
        put("day/list", b"theirs")
        assert not (here / "day/list").exists()
    finally:
        cluster.run("mount", "set", "/s3", "--sync-interval=auto")
    wait_until(lambda: subprocess.run(["cat", here / "day/list"], capture_output=True, check=False).stdout == b"theirs")
    with pytest.raises(OSError, check=lambda error: error.errno == errno.EBUSY):
        (here / "day/list").write_bytes(b"mine")
    assert (stored() / "day/list").read_bytes() == b"theirs"


def test_the_mount_shows_a_change_once_a_command_has_seen_it(cluster, here, put, directory):
    for length in range(1, 6):
        put("file", b"x" * length)
        cluster.run("cat", f"{directory}/file")
        assert (here / "file").stat().st_size == length
        assert (here / "file").read_bytes() == b"x" * length


@pytest.mark.parametrize(("pause", "lists"), [(0, False), (0.6, False), (0, True)])
def test_a_stat_shows_a_change_of_another_client_at_once(here, directory, pause, lists):
    """After the pauses, the kernel still has the name, and asks only for the attributes."""
    client = citius.connect()
    client.write_files([(f"{directory}/{length}/file", b"") for length in range(1, 4)])
    # A directory gets a lease only when it has been quiet for two seconds.
    time.sleep(2 * SECOND)
    for length in range(1, 4):
        time.sleep(SECOND)
        client.stat(f"{directory}/{length}/file")
        if lists:
            os.listdir(here / str(length))
        for _ in range(2):
            time.sleep(pause)
            assert (here / f"{length}/file").stat().st_size == 0
        client.write_files([(f"{directory}/{length}/file", b"x" * length)])
        assert (here / f"{length}/file").stat().st_size == length


def test_an_append_after_an_outdated_read_keeps_both_lines(here, put, stored):
    put("log", b"a\n")
    assert (here / "log").read_bytes() == b"a\n"
    put("log", b"a\nother\n")
    with open(here / "log", "ab") as log:
        log.write(b"mine\n")
    assert (stored() / "log").read_bytes() == b"a\nother\nmine\n"


@pytest.mark.parametrize("way", ["folder", "cache-through", "async-through"])
def test_an_append_does_not_excuse_an_outdated_read(cluster, here, put, stored, directory, way):
    client = citius.connect()

    def opened(mode):
        options = {} if mode == "rb" else {"write_type": way}
        return open(here / "log", mode) if way == "folder" else client.open(f"{directory}/log", mode, **options)

    def read():
        with opened("rb") as log:
            return log.read()

    def write(mode, content):
        with opened(mode) as log:
            log.write(content)

    put("log", b"a\n")
    cluster.run("mount", "set", "/s3", "--sync-interval=1h")
    try:
        read()
        put("log", b"a\nother\n")
        assert read() == b"a\n"
    finally:
        cluster.run("mount", "set", "/s3", "--sync-interval=auto")
    write("ab", b"mine\n")
    with pytest.raises(OSError, check=lambda error: error.errno in (errno.EBUSY, errno.ESTALE)):
        write("wb", b"a\nmine\n")
    cluster.run("persist", directory)
    assert (stored() / "log").read_bytes() == read() == b"a\nother\nmine\n"
    write("wb", b"")
