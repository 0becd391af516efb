"""Large directories, many names, and the connections of a mount."""

import contextlib
import itertools
import multiprocessing
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import servers
from conftest import on_a_folder, wait_until


def create(folder, names):
    for name in names:
        (folder / name).touch()
    return sorted(names)


@pytest.mark.parametrize("store", ["s3"])
def test_the_first_entries_come_before_the_last_page(fuse, cluster, bucket, directory):
    prefix = f"pages-{os.getpid()}"
    with ThreadPoolExecutor(4) as threads:
        list(
            threads.map(
                lambda number: bucket.meta.client.put_object(Bucket=bucket.name, Key=f"{prefix}/{number:04}"),
                range(3100),
            )
        )
    # The master looks ahead, to sort names and to tell whether more follow.
    pages = multiprocessing.Value("i", 2)
    with servers.delayed(bucket.direct, 0, later_pages_left=pages) as slow:
        cluster.mount(f"{directory}/slow", slow)
        with os.scandir(fuse() / "slow" / prefix) as entries:
            first = next(entries)
            pages.value = 1000
            assert sorted(entry.name for entry in [first, *entries]) == [f"{number:04}" for number in range(3100)]
        cluster.run("mount", "rm", f"{directory}/slow")


@on_a_folder
@pytest.mark.parametrize("read_count", [100, 2500])
def test_a_reader_of_a_large_directory_goes_on_after_deletes_and_a_crash(here, stored, read_count):
    names = create(stored(), [f"{number:0100}" for number in range(4000)])
    with os.scandir(here.path) as entries:
        seen = [entry.name for entry in itertools.islice(entries, read_count)]
        for name in seen:
            (stored() / name).unlink()
        here.kill_server()
        assert sorted(seen + [entry.name for entry in entries]) == names


@on_a_folder
def test_a_reader_keeps_its_order_when_the_directory_becomes_large(here, stored):
    old = create(stored(), [f"old{number:0200}" for number in range(400)])
    with os.scandir(here.path) as entries:
        first = next(entries)
        new = create(stored(), [f"new{number}" for number in range(3000)])
        wait_until(lambda: sorted(os.listdir(here.path)) == new + old)
        here.kill_server()
        assert sorted(entry.name for entry in [first, *entries] if entry.name.startswith("old")) == old


@on_a_folder
def test_names_that_were_unused_for_long_work_as_before(here, there, stored):
    (here / "d").mkdir()
    (here / "d/temporary").write_text("old")
    os.rename(here / "d/temporary", here / "d/f")
    assert (here / "d/f").read_text() == "old"
    inode = (here / "d/f").stat().st_ino
    (stored() / "many").mkdir()
    names = create(stored() / "many", list(map(str, range(17_000))))
    assert sorted(entry.name for entry in os.scandir(here / "many") if entry.stat()) == names
    here.kill_server()
    (there / "d/f").write_text("new")
    assert (here / "d/f").read_text() == "new" and (here / "d/f").stat().st_ino == inode


def connections_to(port, pid):
    sockets = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            sockets.add(os.readlink(descriptor))
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return sum(row[2].endswith(f":{port:04X}") and f"socket:[{row[9]}]" in sockets for row in rows)


def test_a_mount_keeps_one_connection_to_the_master(here, cluster):
    def use(number):
        (here / str(number)).write_text("x")
        assert str(number) in os.listdir(here.path)

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(use, range(32)))
    port = int(cluster.json("cluster")["endpoints"]["rpc"].rsplit(":")[1])
    wait_until(lambda: os.listdir(here.path) and connections_to(port, here.server()) == 1)
