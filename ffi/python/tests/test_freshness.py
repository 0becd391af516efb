"""An outdated read guards the changes of its whole process."""

import contextlib
import errno
import multiprocessing
import sys
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

import citius
import fsspec
import pytest

sys.path.append(str(Path(__file__).resolve().parents[3] / "perf/python"))
import costs


def replace_list(address, token):
    fsspec.filesystem("citius", address=address, token=token).pipe_file("/lake/list", b"mine")


@pytest.mark.parametrize("forks", [False, True])
def test_another_thread_or_a_child_cannot_replace_what_was_read_in_an_outdated_version(tmp_path, forks):
    """fsspec gives each thread a client of its own."""
    other = ProcessPoolExecutor(1, multiprocessing.get_context("fork")) if forks else ThreadPoolExecutor(1)
    with costs.lake(tmp_path) as lake, other:
        address, token = [(lake.cluster.home / name).read_text().strip() for name in ("endpoint", "token")]

        def files():
            return fsspec.filesystem("citius", address=address, token=token)

        def put_as_another_program(content):
            (tmp_path / "list").write_text(content)
            lake.cluster.run("cp", "--force", f"file:{tmp_path}/list", "/other/list")

        lake.cluster.mount("/other", lake.direct)
        lake.cluster.run("mount", "set", "/lake", "--sync-interval=1h")
        put_as_another_program("old")
        assert files().cat_file("/lake/list") == b"old"
        put_as_another_program("theirs")
        assert files().cat_file("/lake/list") == b"old"
        with pytest.raises(OSError, check=lambda error: error.errno == errno.ESTALE):
            other.submit(replace_list, address, token).result()
        assert files().cat_file("/other/list") == b"theirs"


@pytest.mark.parametrize("way", ["empty", "edit", "rename"])
def test_no_change_loses_what_an_outdated_read_has_missed(tmp_path, way):
    with costs.lake(tmp_path) as lake:
        address, token = [(lake.cluster.home / name).read_text().strip() for name in ("endpoint", "token")]
        client = citius.connect(address=address, token=token)

        def put_as_another_program(name, content):
            (tmp_path / "source").write_text(content)
            lake.cluster.run("cp", "--force", f"file:{tmp_path}/source", f"/other/{name}")

        def read():
            with contextlib.suppress(FileNotFoundError):
                return client.read_files(["/lake/list"])[0]

        def change():
            if way == "rename":
                return client.rename("/lake/new", "/lake/list", overwrite=True)
            if way == "edit":
                lake.cluster.run("mount", "set", "/lake", "--sync-interval=auto")
                time.sleep(1.1)
            with client.open("/lake/list", "r+b") as file:
                if way == "empty":
                    assert file.read() == b"old"
                    file.truncate(0)
                file.write(b"mine")

        lake.cluster.mount("/other", lake.direct)
        lake.cluster.run("mount", "set", "/lake", "--sync-interval=1h")
        put_as_another_program("new", "mine")
        if way != "rename":
            put_as_another_program("list", "old")
        read()
        put_as_another_program("list", "theirs")
        if way != "empty":
            assert read() == (b"old" if way == "edit" else None)
        with pytest.raises(OSError, check=lambda error: error.errno == errno.ESTALE):
            change()
        with client.open("/other/list", "rb") as file:
            assert file.read() == b"theirs"
