"""A write carries its attributes: they cost no request of their own, and other hosts never see the file without them."""

import os
import shutil
import subprocess

import pytest
from conftest import shell
from costs import cost_meter

FILES = 30
TIME_NS = 1_580_608_922_123_456_789


@pytest.mark.parametrize("mode", [0o755, 0o600], ids=oct)
def test_a_file_of_tar_costs_three_log_entries_and_four_requests(cluster, fuse, tmp_path, mode):
    """Heartbeats and the background add to some of the counts, so the least one is taken."""
    names = [f"{number}.txt" for number in range(FILES)]
    for name in names:
        (tmp_path / name).write_text("content")
        os.chmod(tmp_path / name, mode)
        os.utime(tmp_path / name, ns=(0, TIME_NS))
    shell("tar cf files.tar --format=posix *.txt", tmp_path)
    tree = fuse("--attribute-timeout=1h") / "tree"
    # As tar has made it, until all its files are there.
    tree.mkdir(0o700)
    measure = cost_meter(cluster)

    def cost_of(name):
        # After a create, Linux 6 forgets the mode of the directory, and asks for it at the next lookup. Linux 7.3 keeps
        # it. So that request, a stat of the directory, is made before the count starts.
        os.stat(tree)
        return measure(lambda: subprocess.run(["tar", "xf", tmp_path / "files.tar", name], cwd=tree, check=True))

    costs = [cost_of(name) for name in names]
    assert (min(cost.log_entries for cost in costs), min(cost.calls for cost in costs)) == (3, 4), costs
    assert {(found.st_mode & 0o777, found.st_mtime_ns) for found in map(os.stat, (fuse() / "tree").iterdir())} == {
        (mode, TIME_NS)
    }


@pytest.mark.parametrize(
    ("write_type", "name", "entries"), [("cache-through", "files", 2), ("async-through", "_temporary", 1)]
)
def test_a_small_file_waits_for_two_syncs(cluster, fuse, write_type, name, entries):
    """Each entry of the log takes one sync. With async-through the other is the journal's, as its own tests count."""
    # Files in a job's staging directory are not uploaded yet, which would add entries that nobody waits for.
    tree = fuse("--write-type", write_type) / name
    tree.mkdir()
    measure = cost_meter(cluster)
    costs = [measure(lambda: (tree / str(number)).write_text("content")).log_entries for number in range(FILES)]
    shutil.rmtree(tree)
    assert min(costs) == entries, costs


@pytest.mark.parametrize("write_type", ["cache-through", "async-through"])
@pytest.mark.parametrize("length", [1, 5 << 20])
def test_nanoseconds_outlast_a_crash_a_rename_and_the_upload(cluster, directory, fuse, write_type, length):
    here = fuse("--write-type", write_type)
    with open(here / "f", "wb", buffering=0) as file:
        file.write(bytes(length))
        os.utime(file.fileno(), ns=(TIME_NS - 1, TIME_NS))
        here.kill_server()
    os.rename(here / "f", here / "g")
    cluster.run("persist", directory)
    found = os.stat(fuse() / "g")
    assert (found.st_atime_ns, found.st_mtime_ns) == (TIME_NS - 1, TIME_NS)


@pytest.mark.parametrize("store", ["folder"])
@pytest.mark.parametrize("promise", ["--write-type=async-through", "--write-type=must-cache", "--write-back"])
def test_a_pending_file_takes_nothing_from_the_stored_one_that_it_is_renamed_onto(
    cluster, directory, fuse, stored, promise
):
    """Regression: its upload took over the mode and the extended attributes of the target."""
    (stored() / "target").write_text("old")
    os.chmod(stored() / "target", 0o700)
    os.setxattr(stored() / "target", "user.old", b"1")
    # Nothing in a job's staging directory is uploaded before the rename.
    shell("mkdir _temporary; echo new >_temporary/f; mv _temporary/f target", fuse(promise).path)
    cluster.run("persist", directory)
    assert shell("stat -c %a target; cat target", stored()) == "644\nnew\n"
    assert os.listxattr(stored() / "target") == []


def test_a_private_file_that_is_moved_away_under_its_writer_comes_back_private(here, there):
    """Regression: the new content had the mode 644."""
    shell("umask 077; echo old >f", here.path)
    with open(there / "f", "w") as file:
        file.write("secret")
        os.rename(here / "f", here / "moved")
    assert shell("stat -c %a f; cat f", there.path) == "600\nsecret"


@pytest.mark.parametrize("write_type", ["cache-through", "async-through"])
def test_the_close_of_a_file_does_not_change_its_times(cluster, directory, fuse, there, write_type):
    """git records an fstat before the close, and takes other times for a local change."""
    here = fuse("--write-type", write_type)
    for mode, content in [("xb", b""), ("wb", b"new"), ("ab", b"more"), ("wb", bytes(1 << 20))]:
        with open(here / "f", mode, buffering=0) as file:
            file.write(content)
            before = os.fstat(file.fileno())
        for _ in range(2):
            after = (here / "f").stat()
            assert (after.st_mtime_ns, after.st_ctime_ns) == (before.st_mtime_ns, before.st_ctime_ns), mode
            cluster.run("persist", directory)
    assert (there / "f").stat().st_mtime_ns == before.st_mtime_ns
