"""The kernel's caches under metadata leases. These last longer here than any wait, so only a recall can show a change."""

import os
import signal
import subprocess
import time
from pathlib import Path

import pytest
from conftest import NUMBERS, shell, stopped, wait_until


@pytest.fixture
def directory(cluster, tmp_path):
    """A folder with leases of five minutes."""
    shell("mkdir -p store/d store/e; cd store/d; echo old | tee changed removed open kind", tmp_path)
    path = f"/leased-{next(NUMBERS)}"
    cluster.run("mount", "add", path, tmp_path / "store", "--sync-interval=1h")
    return path


def written_bytes(server):
    return int(Path(f"/proc/{server}/io").read_text().split("wchar:")[1].split()[0])


def sizes(path):
    return {name: (path / name).stat().st_size for name in os.listdir(path)}


def test_names_attributes_and_listings_outlast_the_attribute_timeout(here, tmp_path):
    shell("touch $(seq 500)", tmp_path / "store/e")
    server = here.server()

    def is_answered_by_the_kernel():
        sizes(here / "e")
        time.sleep(1.1)
        before = written_bytes(server)
        return len(sizes(here / "e")) == 500 and written_bytes(server) - before < 500 * 50

    # A lease ends early if the master is slow, so this is a state to reach.
    wait_until(is_answered_by_the_kernel)


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_change_shows_at_the_next_open_and_soon_in_stat(here, there, is_killed):
    assert sizes(here / "d") == sizes(here / "d")
    with open(here / "d/open") as old:
        assert (here / "d/changed").read_text() == old.read()
        if is_killed:
            here.kill_server()
        shell("echo new >changed; echo longer >open; rm removed kind; mkdir -p kind/below", there / "d")
        assert (here / "d/changed").read_text() == "new\n"
        wait_until(lambda: (here / "d/open").stat().st_size == 7)
        wait_until(lambda: not (here / "d/removed").exists() and (here / "d/kind/below").exists())
        assert sorted(os.listdir(here / "d")) == ["changed", "kind", "open"]


def test_a_new_listing_is_never_outdated_and_a_rewound_one_catches_up(here, there):
    descriptor = os.open(here / "e", os.O_RDONLY)
    try:
        for count in range(3):
            assert len(os.listdir(here / "e")) == count
            wait_until(lambda: len(os.listdir(descriptor)) == count)
            (there / f"e/{count}").write_text("x")
    finally:
        os.close(descriptor)


def test_a_renamed_name_loses_its_lease(here, there):
    sizes(here / "d")
    os.rename(here / "d/kind", here / "e/kind")
    shell("rm kind; mkdir -p kind/below", there / "e")
    wait_until((here / "e/kind/below").exists)


def test_a_server_that_is_killed_while_it_drops_names_is_replaced(fuse, cluster):
    here = fuse("--attribute-timeout=1h", "--timeout=1h")
    server = here.server()
    sizes(here / "d"), os.stat(here / "d")
    # Without a master the lease ends after a second, while the lookup holds the lock of the directory.
    with stopped(int((cluster.home / "lock").read_text())):
        lookup = subprocess.Popen(["test", "!", "-e", here / "d/missing"])
        time.sleep(2)
        os.kill(server, signal.SIGKILL)
    assert lookup.wait() == 0 and (here / "d/open").read_text() == "old\n"


@pytest.mark.parametrize("store", ["s3"])
def test_a_listing_hides_no_name_that_a_change_has_found_or_made(store, bucket, cluster, fuse):
    name = f"listed-{next(NUMBERS)}"
    bucket.put_object(Key=f"{name}/f", Body=b"x")
    cluster.mount(f"/{name}", bucket.direct)
    here, there = (fuse(root=f"/{name}/{name}") for _ in range(2))
    (there / "x_$folder$").touch()
    assert "f" in os.listdir(here.path) and (here / "f").read_text() == "x" and (here / "x_$folder$").exists()
    assert "f" in os.listdir(here.path) and not (here / "out").exists()
    bucket.put_object(Key=f"{name}/out/part-0", Body=b"theirs")
    # For this long, a mkdir would trust the listing.
    time.sleep(4)
    shell("mkdir -p out/logs", here.path)
    assert sorted(os.listdir(here / "out")) == ["logs", "part-0"]
