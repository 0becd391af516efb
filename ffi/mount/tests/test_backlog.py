"""What a change costs in its bucket, and when the bucket gets it: at once, by a rename, or in the background."""

import contextlib
import ctypes
import errno
import multiprocessing
import os
import random
import shutil
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import servers
from conftest import NUMBERS, Mount, raises, shell, wait_until

DIRECTORIES, FILES, MIB = 4, 15, 1 << 20
# Longer than a change that waits for the bucket relies on the cache.
PAUSE = 4.1
AT_FDCWD, RENAME_NOREPLACE, RENAME_EXCHANGE = -100, 1, 2


def counter():
    return multiprocessing.Value("q")


@dataclass
class Far:
    """A directory of the bucket, behind a proxy of its own."""

    bucket: object
    name: str = field(default_factory=lambda: f"far-{next(NUMBERS)}")
    requests: object = field(default_factory=counter)
    copies: object = field(default_factory=counter)
    sent: object = field(default_factory=counter)
    refuses: object = field(default_factory=counter)
    hangs: object = field(default_factory=counter)
    hangs_after_puts: object = field(default_factory=counter)

    def put(self, name, content):
        self.bucket.put_object(Key=f"{self.name}/{name}", Body=content)

    def names(self):
        return {
            found.key.removeprefix(f"{self.name}/") for found in self.bucket.objects.filter(Prefix=f"{self.name}/")
        } - {""}

    def files(self):
        return {
            name: self.bucket.Object(f"{self.name}/{name}").get()["Body"].read()
            for name in self.names()
            if not name.endswith("/")
        }


@contextlib.contextmanager
def while_set(flag):
    flag.value = 1
    try:
        yield
    finally:
        flag.value = 0


@pytest.fixture
def far(cluster, bucket):
    far = Far(bucket)
    faults = {"refuses": far.refuses, "hangs": far.hangs, "hangs_after_puts": far.hangs_after_puts}
    with servers.delayed(
        bucket.direct, 0.002, requests=far.requests, copies=far.copies, sent=far.sent, **faults
    ) as proxy:
        # With the default, the count of requests would depend on the speed of the machine.
        cluster.mount(f"/{far.name}", proxy, sync_interval="30s")
        yield far
        cluster.run("persist", f"/{far.name}")
        cluster.run("mount", "rm", f"/{far.name}")


@pytest.fixture
def directory(cluster, far):
    cluster.run("mkdir", path := f"/{far.name}/{far.name}")
    return path


@pytest.fixture
def later(fuse):
    return fuse("--write-type", "async-through")


@pytest.fixture
def holding(fuse: Callable[..., Mount]) -> Mount:
    return fuse("--hold-back-temporary", "true")


def rename_with(flags: int, source: Path, target: Path) -> int:
    return ctypes.CDLL(None, use_errno=True).renameat2(AT_FDCWD, bytes(source), AT_FDCWD, bytes(target), flags)


def write_tree(top):
    for directory in range(DIRECTORIES):
        (top / str(directory)).mkdir()
        for number in range(FILES):
            (top / f"{directory}/{number}").write_bytes(b"content")


def test_the_default_takes_one_request_for_each_new_or_deleted_file(far, here):
    def requests_of(work):
        """Leaves out the listings that are due every other second."""
        before, began = far.requests.value, time.monotonic()
        work()
        return far.requests.value - before - int(time.monotonic() - began)

    (here / "probe").write_bytes(b"x")
    assert requests_of(lambda: write_tree(here)) <= DIRECTORIES * (FILES + 2)
    assert len(far.files()) == DIRECTORIES * FILES + 1
    # The directory above them counts twice.
    assert requests_of(
        lambda: [shutil.rmtree(here / str(directory)) for directory in range(DIRECTORIES)]
    ) <= DIRECTORIES * FILES + 3 * (DIRECTORIES + 2)
    assert far.names() == {"probe"}


@pytest.mark.parametrize("taken", ["name", "name/"])
def test_a_mkdir_does_not_take_a_name_that_another_program_has_just_taken(far, here, taken):
    (here / "new").mkdir()
    far.put(f"new/{taken}", content := b"" if taken.endswith("/") else b"theirs")
    with raises(errno.EEXIST):
        (here / "new/name").mkdir()
    assert far.bucket.Object(f"{far.name}/new/{taken}").get()["Body"].read() == content


def test_the_bucket_copies_what_a_change_leaves_of_a_large_object(cluster, directory, far, here, there):
    content = bytearray(os.urandom(80 * MIB + 5))
    far.put("large", bytes(content))
    assert os.listdir(here.path) == ["large"]

    def sent_by_change(offset, new):
        before = far.sent.value
        with open(here / "large", "r+b") as file:
            file.seek(offset)
            file.write(new)
        content[offset : offset + len(new)] = new
        assert far.files() == {"large": content}
        return far.sent.value - before

    assert sent_by_change(len(content), b"appended") < MIB
    assert cluster.json("stat", f"{directory}/large")["cached_bytes"] < 64 * MIB, "the first block was not even read"
    assert (there / "large").read_bytes() == content
    assert sent_by_change(30 * MIB, b"edited") < 9 * MIB
    assert cluster.json("stat", f"{directory}/large")["cached_bytes"] == len(content), "what was cached stays so"
    assert (there / "large").read_bytes() == content


def test_a_change_is_not_mixed_with_an_object_that_another_program_has_replaced(far, here):
    far.put("large", bytes(20 * MIB))
    assert os.listdir(here.path) == ["large"] and (here / "large").read_bytes() == bytes(20 * MIB)
    with raises(errno.ESTALE), open(here / "large", "r+b") as file:
        file.write(b"ours")
        far.put("large", theirs := os.urandom(20 * MIB))
    assert far.files() == {"large": theirs}


def test_an_fsync_of_a_large_pending_file_costs_what_has_changed(cluster, directory, far, later, there):
    def written_by_cluster():
        return int(Path(f"/proc/{cluster.pid}/io").read_text().split("wchar: ")[1].split()[0])

    content, numbers = bytearray(os.urandom(70 * MIB)), random.Random(1)
    with open(later / "database", "wb", buffering=0) as file, while_set(far.hangs):
        file.write(content)
        os.fsync(file.fileno())
        before = written_by_cluster()
        for step in range(20):
            for offset in 0, numbers.randrange(len(content)), len(content):
                os.pwrite(file.fileno(), new := numbers.randbytes(5000), offset)
                content[offset : offset + len(new)] = new
            if step == 10:
                file.truncate(len(content) - 7000)
                del content[-7000:]
            os.fsync(file.fileno())
        assert written_by_cluster() - before < 20 * MIB
        assert (there / "database").read_bytes() == content
    cluster.run("persist", directory)
    assert far.files() == {"database": content}


def test_a_name_that_another_program_has_just_taken_keeps_its_object(far, here):
    (here / "new").mkdir()
    far.put("new/name", b"theirs")
    # Unless so much time has passed that the mount asks again.
    with pytest.raises(OSError):
        with open(here / "new/name", "xb") as file:
            file.write(b"ours")
    assert far.files() == {"new/name": b"theirs"}
    assert (here / "new/name").read_bytes() == b"theirs"


def test_async_through_does_not_wait_for_the_bucket(cluster, directory, far, later, there):
    for name in ["old/gone", "old/too", "replaced", "again"]:
        far.put(name, b"old")
    assert [len(files) for _, _, files in os.walk(later.path)] == [2, 2]
    with while_set(far.hangs):
        os.makedirs(later / "new/sub/empty")
        (later / "new/sub/file").write_bytes(b"new")
        os.chmod(later / "new/sub/file", 0o755)
        os.link(later / "new/sub/file", later / "new/link")
        os.symlink("link", later / "new/symlink")
        os.rename(later / "new", later / "tree")
        (later / "draft").write_bytes(b"new")
        os.rename(later / "draft", later / "replaced")
        (later / "again").unlink()
        (later / "again").write_bytes(b"new")
        shutil.rmtree(later / "old")
        (later / "never").mkdir()
        (later / "never/sent").write_bytes(b"new")
        shutil.rmtree(later / "never")
        assert sorted(os.listdir(there / "tree")) == ["link", "sub", "symlink"]
        assert (there / "tree/symlink").read_bytes() == b"new" and not (there / "old").exists()
    cluster.run("persist", later.path)
    new = {name: b"new" for name in ["again", "replaced", "tree/link", "tree/sub/file"]}
    assert far.files() == new | {"tree/symlink": b"link"}
    assert "tree/sub/empty/" in far.names() and far.copies.value == 0
    assert sorted(os.listdir(there.path)) == ["again", "replaced", "tree"]


def test_a_deferred_delete_spares_what_another_program_writes_later(cluster, directory, far, later):
    far.put("tree/file", b"old")
    assert os.listdir(later.path) == ["tree"] and os.listdir(later / "tree") == ["file"]
    with while_set(far.hangs):
        shutil.rmtree(later / "tree")
        far.put("tree/file", b"theirs")
    cluster.run("persist", directory)
    assert far.files() == {"tree/file": b"theirs"}
    wait_until(lambda: (later / "tree/file").exists())


def test_a_change_that_the_bucket_refuses_is_kept_shown_and_retried(cluster, directory, far, later):
    far.put("old", b"old")
    assert os.listdir(later.path) == ["old"]
    with while_set(far.refuses):
        (later / "old").unlink()
        (later / "new").mkdir()
        wait_until(lambda: f"change of {directory}/" in str(cluster.json("cluster")["backlog"]))
        with pytest.raises(subprocess.CalledProcessError):
            cluster.run("mount", "rm", f"/{far.name}")
    wait_until(lambda: far.names() == {"new/"})


@pytest.mark.parametrize("end", ["umount", "signal"])
def test_a_mount_ends_only_when_the_bucket_has_its_backlog(far, later, end):
    far.put("old", b"old")
    assert os.listdir(later.path) == ["old"]
    with while_set(far.hangs):
        write_tree(later)
        (later / "old").unlink()
        subprocess.run(["umount", later.path], check=True) if end == "umount" else later.supervisor.terminate()
        wait_until(lambda: "waits for its under-store" in later.log.read_text())
    assert later.supervisor.wait() == 0
    assert list(far.files().values()) == DIRECTORIES * FILES * [b"content"]


def test_umount_fails_if_the_bucket_refuses_the_backlog(cluster, directory, far, fuse):
    later = fuse("--write-type=async-through", "--timeout=3s")
    with open(later / "file", "wb") as file:
        file.write(b"content")
        far.refuses.value = 1
    try:
        ended = subprocess.run([cluster.program, "umount", later.path], capture_output=True, text=True)
    finally:
        far.refuses.value = 0
    assert ended.returncode != 0 and "unmounted, but not all changes are in their under-store" in ended.stderr
    assert ended.stderr.startswith("waiting: the mount's changes are not in their under-store yet")
    cluster.run("persist", directory)
    assert far.files() == {"file": b"content"}


def test_a_temporary_name_is_uploaded_by_its_rename(far, holding, there):
    (holding / "page.tmp").write_bytes(b"page")
    os.makedirs(holding / "7.orbax-checkpoint-tmp/state.orbax-checkpoint-tmp")
    (holding / "7.orbax-checkpoint-tmp/state.orbax-checkpoint-tmp/shard").write_bytes(large := os.urandom(9 << 20))
    os.rename(holding / "7.orbax-checkpoint-tmp/state.orbax-checkpoint-tmp", holding / "7.orbax-checkpoint-tmp/state")
    assert (there / "page.tmp").read_bytes() == b"page" and far.files() == {}
    os.rename(holding / "page.tmp", holding / "page")
    assert far.files() == {"page": b"page"}
    os.rename(holding / "7.orbax-checkpoint-tmp", holding / "7")
    assert far.files() == {"page": b"page", "7/state/shard": large} and far.copies.value == 0


def test_a_file_that_is_renamed_while_open_keeps_the_promise_of_its_new_name(far, holding):
    with open(holding / "log.tmp", "wb", buffering=0) as file:
        file.write(b"one ")
        os.rename(holding / "log.tmp", holding / "log")
        assert far.files() == {"log": b"one "}
        file.write(b"two")
    assert far.files() == {"log": b"one two"}


def test_the_rename_of_a_temporary_name_returns_the_refusal_of_the_bucket(cluster, directory, far, holding, there):
    far.put("file", b"old")
    (holding / "file.tmp").write_bytes(b"new")
    with while_set(far.refuses), raises(errno.EACCES):
        os.rename(holding / "file.tmp", holding / "file")
    assert (there / "file").read_bytes() == b"old" and (there / "file.tmp").read_bytes() == b"new"
    (holding / "file.tmp").unlink()
    cluster.run("persist", directory)
    assert far.files() == {"file": b"old"}


def test_a_close_returns_the_refusal_of_a_bucket_that_refuses_reads_too(far, here):
    with raises(errno.EACCES), open(here / "file", "wb") as file:
        far.refuses.value = 1
        file.write(b"refused")
    far.refuses.value = 0
    (here / "file").write_bytes(b"stored")
    assert far.files() == {"file": b"stored"}


def test_an_exclusive_rename_of_a_temporary_name_loses_to_another_program(far, holding):
    (holding / "1.json.tmp").write_bytes(b"ours")
    assert not (holding / "1.json").exists()
    far.put("1.json", b"theirs")
    commit = lambda name: rename_with(RENAME_NOREPLACE, holding / "1.json.tmp", holding / name)  # noqa: E731
    assert commit("1.json") == -1 and ctypes.get_errno() == errno.EEXIST
    assert commit("2.json") == 0 and far.files() == {"1.json": b"theirs", "2.json": b"ours"}


def test_a_directory_is_temporary_only_for_the_mount_that_has_made_it(far, holding, fuse):
    (holding / "team-tmp").mkdir()
    (holding / "team-tmp/held").write_bytes(b"held")
    (fuse("--hold-back-temporary", "true") / "team-tmp/stored").write_bytes(b"stored")
    assert far.files() == {"team-tmp/stored": b"stored"}


def test_a_temporary_name_is_uploaded_by_the_unmount_or_at_once_if_the_spool_is_too_small(far, fuse, holding):
    cramped = fuse("--hold-back-temporary", "true", "--spool-size", "6MiB")
    (cramped / "large.tmp").write_bytes(large := os.urandom(12 << 20))
    (holding / "left.tmp").write_bytes(b"x")
    assert far.files() == {"large.tmp": large}
    holding.supervisor.terminate()
    assert holding.supervisor.wait() == 0 and "left.tmp" in far.files()


def test_by_default_a_close_stores_a_file_of_any_name(far: Far, here: Mount) -> None:
    names = ["a.tmp", "a.partial", ".a.Ab12cd", ".git/index.lock", "7-tmp/shard", "_temporary/part"]
    for name in names:
        (here / name).parent.mkdir(exist_ok=True)
        (here / name).write_bytes(b"x")
    assert far.files() == dict.fromkeys(names, b"x")


def test_an_fsync_stores_what_is_held_back_or_fails(far: Far, holding: Mount) -> None:
    shell("mkdir d.tmp; echo 1 | tee closed.tmp d.tmp/below held.tmp", holding.path)
    with open(holding / "open.tmp", "wb", buffering=0) as file:
        file.write(b"1\n")
        os.fsync(file.fileno())
        shell("sync closed.tmp d.tmp; echo 1 | dd of=written.tmp oflag=sync status=none", holding.path)
        assert far.files() == dict.fromkeys(["open.tmp", "closed.tmp", "d.tmp/below", "written.tmp"], b"1\n")
    with open(holding / "held.tmp") as file, while_set(far.refuses), raises(errno.EACCES):
        os.fsync(file.fileno())


def test_a_marker_is_moved_onto_the_files_that_it_waits_for(
    cluster: servers.Citius, directory: str, far: Far, later: Mount
) -> None:
    """The rename waited for the marker, the marker for an earlier file, and that file for the rename."""
    for name in "renamed", "swapped":
        far.put(f"{name}/_SUCCESS", b"old")
    for name in sorted(os.listdir(later.path)):
        (later / name / "earlier.tmp").write_bytes(b"earlier")
        (later / name / "_SUCCESS").write_bytes(b"new")
    os.rename(later / "renamed/_SUCCESS", later / "renamed/earlier.tmp")
    assert rename_with(RENAME_EXCHANGE, later / "swapped/_SUCCESS", later / "swapped/earlier.tmp") == 0
    cluster.run("persist", directory)
    assert far.files() == {"renamed/earlier.tmp": b"new", "swapped/earlier.tmp": b"new", "swapped/_SUCCESS": b"earlier"}


@pytest.mark.parametrize(("name", "mode"), [("_SUCCESS", 0o644), ("private", 0o600)])
def test_write_back_reports_the_refusal_of_a_delete_that_a_new_file_could_not_replace(
    far: Far, fuse: Callable[..., Mount], name: str, mode: int
) -> None:
    shell(f"echo old >{name}; chmod {mode:o} {name}", fuse().path)
    fast = fuse("--write-back", "--attribute-timeout=1m")
    shell(f"mkdir first; sync .; cat {name}", fast.path)
    with while_set(far.refuses), raises(errno.EACCES):
        (fast / name).unlink()
    assert (fast / name).read_text() == "old\n"


def test_a_name_that_the_bucket_would_refuse_is_refused_below_a_deferred_directory_too(far, later):
    assert os.listdir(later.path) == []
    (later / "new").mkdir()
    for make in (later / "new/a\nb").mkdir, (later / "new/a\nb").touch:
        with raises(errno.EINVAL):
            make()


def test_async_through_has_the_bucket_copy_what_it_renames(cluster, directory, far, later, there):
    old = {name: name.encode() for name in ["log", "log.1", "tree/a", "tree/sub/b", "tree/gone", "back"]} | {
        "large": os.urandom(9 * MIB)
    }
    for name, content in old.items():
        far.bucket.put_object(Key=f"{far.name}/{name}~", Body=content, Metadata={"of": name})
    # SeaweedFS shows a directory without a marker for a while after its last object has gone.
    far.put("tree/sub/", b"")
    assert sum(len(files) for _, _, files in os.walk(later.path)) == len(old)
    # The rename of an object that another program has just made asks whether it is private.
    [os.rename(later / f"{name}~", later / name) for name in old]
    (later / "tree/empty").mkdir()
    os.symlink("a", later / "tree/link")
    os.chmod(later / "tree/a", 0o755)
    os.utime(later / "tree/sub/b", ns=(5, 7))
    cluster.run("persist", directory)
    assert all((later / name).read_bytes() == content for name, content in old.items() if name != "large")
    times = [(later / name).stat().st_mtime_ns for name in ["log", "tree/a", "tree/sub/b"]]

    def check(top):
        assert sorted(os.listdir(top)) == ["back", "big", "log", "log.1", "log.2", "moved"]
        assert sorted(os.listdir(top / "moved")) == ["a", "empty", "link", "new", "sub"]
        assert [(top / name).stat().st_mtime_ns for name in ["log.1", "moved/a", "moved/sub/b"]] == times
        assert (top / "moved/a").stat().st_mode & 0o777 == 0o755 and os.readlink(top / "moved/link") == "a"

    with open(there / "large", "rb") as reader:
        before = far.sent.value
        for source, target in (
            ("log.1", "log.2"),
            ("log", "log.1"),
            ("large", "big"),
            ("back", "away"),
            ("away", "back"),
        ):
            os.rename(later / source, later / target)
            assert target in far.names() and source not in far.names()
        (later / "log").write_bytes(b"new")
        (later / "tree/gone").unlink()
        (later / "tree/new").write_bytes(b"new")
        os.rename(later / "tree", later / "moved")
        check(later.path)
        assert (later / "log.1").read_bytes() == b"log"
        cluster.run("persist", directory)
        assert far.sent.value - before < MIB and reader.read() == old["large"]
    sources = {
        "log.1": "log",
        "log.2": "log.1",
        "moved/a": "tree/a",
        "moved/sub/b": "tree/sub/b",
        "big": "large",
        "back": "back",
    }
    assert far.files() == {name: old[source] for name, source in sources.items()} | {
        "log": b"new",
        "moved/new": b"new",
        "moved/link": b"a",
    }
    assert {name: far.bucket.Object(f"{far.name}/{name}").metadata["of"] for name in sources} == sources
    assert "moved/empty/" in far.names() and not any(name.startswith("tree") for name in far.names())
    check(there.path)


def test_an_edited_object_is_stored_under_its_new_name_when_its_rename_returns(far, later):
    far.put("log", b"one")
    assert os.listdir(later.path) == ["log"]
    with open(later / "log", "ab") as log:
        log.write(b"two")
    os.rename(later / "log", later / "log.1")
    assert far.files() == {"log.1": b"onetwo"}


@pytest.mark.parametrize("name", ["file", "directory/"])
def test_a_listing_during_an_upload_leaves_a_directory_its_time(cluster, directory, far, later, there, name):
    """The bucket lists an object before the master hears of it, which took it for another program's."""
    (later / "tree").mkdir()
    (later / "tree/first").write_bytes(b"x")
    cluster.run("persist", directory)
    cluster.run("ls", f"{directory}/tree")
    with while_set(far.hangs_after_puts):
        (later / f"tree/{name}").mkdir() if name.endswith("/") else (later / f"tree/{name}").write_bytes(b"x")
        os.utime(later / "tree", (5, 7))
        wait_until(lambda: f"tree/{name}" in far.names())
        cluster.run("ls", f"{directory}/tree")
    assert (there / "tree").stat().st_mtime == 7


def test_git_copies_nothing_in_the_bucket_and_leaves_a_whole_repository(far, holding):
    shell(
        "git init -q --template=; echo one >file; git add .; git -c user.name=a -c user.email=a@example.org commit -qm one",
        holding.path,
    )
    assert far.files() == {
        str(path.relative_to(holding.path)): path.read_bytes() for path in holding.path.rglob("*") if path.is_file()
    }
    assert far.copies.value == 0 and shell("git fsck; git status --short", holding.path) == ""


def test_the_default_asks_once_after_a_pause(far, here):
    (here / "probe").write_bytes(b"x")
    for name in "0", "1", "2", "shared":
        (here / name).mkdir()
    far.put("shared/theirs", b"theirs")
    time.sleep(PAUSE)
    before = far.requests.value
    for name in "012":
        (here / f"{name}/file").write_bytes(b"x")
    # It took four for each. The worker may check its access meanwhile.
    assert far.requests.value - before < 3 * 3
    assert (here / "shared/theirs").read_bytes() == b"theirs"


@pytest.mark.parametrize("interval", ["auto", "30s"])
def test_async_through_does_not_wait_for_the_bucket_after_a_pause(cluster, directory, far, later, interval):
    cluster.run("mount", "set", f"/{far.name}", f"--sync-interval={interval}")
    (later / "tree").mkdir()
    for name in "replaced", "touched":
        (later / f"tree/{name}").write_bytes(b"old")
    cluster.run("persist", directory)
    time.sleep(PAUSE)
    with while_set(far.hangs):
        (later / "tree/new").write_bytes(b"new")
        os.utime(later / "tree/touched", (5, 7))
        (later / "tree/replaced").write_bytes(b"new")
        (later / "tree/sub").mkdir()
    cluster.run("persist", directory)
    assert far.files() == {"tree/new": b"new", "tree/touched": b"old", "tree/replaced": b"new"}
