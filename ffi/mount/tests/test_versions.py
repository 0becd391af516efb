"""A name stays one file, and a directory one directory, when another host changes them."""

import contextlib
import errno
import fcntl
import mmap
import os
import subprocess

import pytest
from conftest import on_a_folder, raises, shell, wait_until


@contextlib.contextmanager
def tail(mount, option, tmp_path):
    """Follows the file `log`. Returns a function that waits for a line, and then returns all lines so far."""
    seen = tmp_path / "seen"
    with (
        open(seen, "w") as output,
        subprocess.Popen(["tail", "-s0.1", "-n+1", option, "log"], cwd=mount.path, stdout=output) as program,
    ):
        try:
            yield lambda line: wait_until(lambda: line in (lines := seen.read_text().split()) and lines)
        finally:
            program.kill()


@pytest.mark.parametrize("option", ["-f", "-F"])
@pytest.mark.parametrize("write_type", ["cache-through", "async-through"])
def test_tail_prints_each_line_once(here, fuse, cluster, directory, tmp_path, option, write_type):
    there = fuse(f"--write-type={write_type}")
    shell("echo 1 >log", there.path)
    with tail(here, option, tmp_path) as lines_until:
        lines_until("1")
        cluster.run("persist", directory)
        shell("echo 2 >>log", there.path)
        lines_until("2")
        here.kill_server()
        shell("echo 3 >>log; echo 4 >>log", there.path)
        assert lines_until("4") == list("1234")


@on_a_folder
@pytest.mark.parametrize("mode", ["ab", "a+b"])
def test_readers_of_appends_that_another_host_overtakes_get_an_error_and_no_wrong_text(here, there, mode):
    (there / "log").write_text("first\n")
    with contextlib.ExitStack() as files:
        readers = [files.enter_context(open(here / "log", "rb", buffering=0)) for _ in range(2)]
        with open(here / "log", mode, buffering=0) as log:
            log.write(b"from this host\n")
            assert [reader.read() for reader in readers] == [b"first\nfrom this host\n"] * 2
            with open(there / "log", "ab") as other:
                other.write(b"there\n")
        for reader in readers:
            with open(here / "log", "rb") as later, mmap.mmap(later.fileno(), 0, prot=mmap.PROT_READ) as mapping:
                assert mapping[:] == later.read() == b"first\nthere\nfrom this host\n"
            with raises(errno.ESTALE):
                reader.read(99)


@pytest.mark.parametrize("event", ["lock", "new server before", "new server after", "later reader"])
def test_nothing_gives_an_overtaken_reader_wrong_text(here, there, event):
    (there / "log").write_text("first\n")
    with open(here / "log", "rb", buffering=0) as reader:
        with open(here / "log", "ab", buffering=0) as log:
            if event == "lock":
                fcntl.flock(log, fcntl.LOCK_EX)
            log.write(b"from this host\n")
            assert reader.read() == b"first\nfrom this host\n"
            if event == "new server before":
                here.kill_server()
            with open(there / "log", "ab") as other:
                other.write(b"there\n" * 10_000)
        if event == "new server after":
            here.kill_server()
        if event == "later reader":
            assert (here / "log").read_bytes() == b"first\n" + b"there\n" * 10_000 + b"from this host\n"
        with raises(errno.ESTALE):
            reader.read(99)


@on_a_folder
def test_a_reader_follows_overtaken_appends_that_nobody_has_read(here, there):
    (there / "log").write_text("first\n")
    with open(here / "log", "rb", buffering=0) as reader:
        assert reader.read() == b"first\n"
        with open(here / "log", "ab", buffering=0) as log:
            log.write(b"here\n")
            shell("echo there >>log", there.path)
        assert reader.read() == b"there\nhere\n"


@on_a_folder
@pytest.mark.parametrize("rotation", ["mv log log.1", "rm log", "true"])
def test_tail_goes_on_with_the_next_log(here, there, tmp_path, rotation):
    shell("echo old >log", there.path)
    with tail(here, "-F", tmp_path) as lines_until:
        lines_until("old")
        shell(f"{rotation}; echo replacement >log", there.path)
        assert lines_until("replacement") == ["old", "replacement"]


@on_a_folder
def test_a_name_keeps_its_inode_number_and_a_descriptor_follows_only_appends(here, there):
    (there / "f").write_text("1")
    number = (here / "f").stat().st_ino
    with open(here / "f", "rb", buffering=0) as old:
        for change, content in [
            ("printf 2 >>f", "12"),
            ("printf abc 1<>f", "abc"),
            ("printf d >>f", "abcd"),
            ("printf x >f", "x"),
        ]:
            shell(change, there.path)
            assert ((here / "f").read_text(), (here / "f").stat().st_ino) == (content, number)
            assert [entry.inode() for entry in os.scandir(here.path)] == [number]
            assert os.pread(old.fileno(), 9, 0) == b"12"


def test_a_descriptor_does_not_follow_a_second_run_with_the_same_beginning(here, there):
    shell("echo header >f; echo 1 >>f", there.path)
    with open(here / "f", "rb", buffering=0) as first:
        assert first.read() == b"header\n1\n"
        shell("echo header >f; echo second >>f", there.path)
        assert (here / "f").read_text() == "header\nsecond\n"
        assert os.pread(first.fileno(), 99, 0) == b"header\n1\n"


@on_a_folder
def test_a_mount_sees_its_own_appends_after_another_host_has_cut_the_log(here, there):
    (there / "log").write_text("old")
    with open(here / "log", "ab", buffering=0) as log:
        os.truncate(there / "log", 0)
        assert (here / "log").read_text() == ""
        log.write(b"new")
        assert (here / "log").read_text() == "new"
    assert (there / "log").read_text() == "new"


@on_a_folder
@pytest.mark.parametrize("rename", ["mv d e", "mv d/f d/g"])
def test_an_older_version_follows_a_rename_by_its_own_mount(here, there, rename):
    shell("mkdir d; printf 1 >d/f", here.path)
    with open(here / "d/f", "rb", buffering=0) as old:
        (there / "d/f").write_text("2")
        assert (here / "d/f").read_text() == "2"
        shell(rename, here.path)
        fcntl.flock(old, fcntl.LOCK_EX)
        assert os.pread(old.fileno(), 9, 0) == b"2"


@on_a_folder
def test_an_older_version_does_not_change_the_next_file_of_its_name(here, there):
    (here / "f").write_text("1")
    with open(here / "f", "rb", buffering=0) as old:
        (there / "f").write_text("2")
        shell("cat f; rm f; printf 3 >f", here.path)
        os.fchmod(old.fileno(), 0o777)
        assert os.pread(old.fileno(), 9, 0) == b"1"
    assert shell("cat f; stat -c %a f", there.path) == "3644\n"


@on_a_folder
def test_an_edit_does_not_overwrite_what_another_host_has_appended_unnoticed(here, there):
    (there / "f").write_text("1")
    with raises(errno.ESTALE), open(here / "f", "r+b", buffering=0) as file:
        file.read()
        shell("printf 2 >>f", there.path)
        assert (here / "f").read_text() == "12"
        file.write(b"x")
    assert (there / "f").read_text() == "12"


@on_a_folder
def test_a_bind_mounted_file_goes_on(here, there, tmp_path):
    (there / "f").write_text("1")
    bound = tmp_path / "bound"
    shell(f"touch bound; mount --bind {here / 'f'} bound", tmp_path)
    try:
        for change, content in [("printf 2 >>f", "12"), ("printf new >f", "new"), ("printf other >g; mv g f", "other")]:
            with open(here / "f"):
                shell(change, there.path)
                assert (here / "f").read_text() == content
            assert bound.read_text() == content
            here.kill_server()
        (there / "f").unlink()
        wait_until(lambda: not (here / "f").exists())
        (there / "f").write_text("back")
        shell("printf ! >>bound", tmp_path)
        assert bound.read_text() == (there / "f").read_text() == "back!"
    finally:
        shell("umount bound", tmp_path)


@pytest.mark.parametrize("removal", ["rm -r d", "mv d e"])
def test_a_working_directory_that_comes_back_works_again(here, there, removal):
    shell("mkdir -p d/work; echo old >d/work/f", there.path)
    script = "echo ready; read; cat f; echo ours >g; ls; /bin/pwd"
    with subprocess.Popen(
        ["bash", "-ec", script], cwd=here / "d/work", stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as program:
        program.stdout.readline()
        shell(removal, there.path)
        wait_until(lambda: not (here / "d").exists())
        shell("mkdir -p d/work; echo new >d/work/f", there.path)
        assert (here / "d/work").is_dir()
        assert program.communicate("\n")[0].split() == ["new", "f", "g", str(here / "d/work")]
    assert (there / "d/work/g").read_text() == "ours\n"
