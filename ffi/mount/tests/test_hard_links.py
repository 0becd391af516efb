"""While a file has two names, no write in place reaches only one of them."""

import errno
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import citius
import pytest
from conftest import Mount, on_a_folder, raises, shell
from servers import Citius

Fuse = Callable[..., Mount]
Stored = Callable[[], Path]
PROMISES = ["--write-type=cache-through", "--write-type=async-through", "--write-back", "--write-type=must-cache"]


def assert_refuses_writes(path: Path) -> None:
    for flags in os.O_RDWR, os.O_WRONLY | os.O_APPEND, os.O_WRONLY | os.O_TRUNC | os.O_CREAT:
        with raises(errno.EOPNOTSUPP):
            os.open(path, flags)
    with raises(errno.EOPNOTSUPP):
        os.truncate(path, 1)


@pytest.mark.parametrize("promise", PROMISES)
def test_no_host_writes_a_name_until_the_other_is_gone(
    cluster: Citius, directory: str, fuse: Fuse, there: Mount, promise: str
) -> None:
    here = fuse(promise)
    shell("mkdir d; printf one >a", here.path)
    assert (there / "a").read_text() == "one"
    shell("ln a d/b", here.path)
    for path in here / "a", here / "d/b", there / "a":
        assert_refuses_writes(path)
    shell("mv d e", here.path)
    cluster.run("persist", directory)
    assert_refuses_writes(fuse() / "e/b")
    shell("rm e/b; printf ' two' >>a", here.path)
    shell("printf ' three' >>a", there.path)
    assert (here / "a").read_text() == "one two three"


def test_the_libraries_refuse_to_append_and_edit_but_replace_a_name(directory: str, here: Mount) -> None:
    shell("printf one >a; ln a b", here.path)
    client = citius.connect()
    for mode in "ab", "r+b":
        with pytest.raises(OSError, match="hard link"):
            client.open(f"{directory}/a", mode)
    with client.open(f"{directory}/b", "wb") as file:
        file.write(b"new")
    with client.open(f"{directory}/a", "ab") as file:
        file.write(b" two")
    assert shell("cat a b", here.path) == "one twonew"


@on_a_folder
def test_links_that_the_folder_had_before_are_not_cut(here: Mount, stored: Stored) -> None:
    shell("printf one >a; ln a b", stored())
    assert_refuses_writes(here / "a")
    assert os.path.samefile(stored() / "a", stored() / "b")
    (stored() / "b").unlink()
    shell("printf ' two' >>a", here.path)
    assert (stored() / "a").read_text() == "one two"


@pytest.mark.parametrize("store", ["s3"])
def test_a_name_that_another_program_has_deleted_does_not_count(here: Mount, bucket: Any, directory: str) -> None:
    shell("printf one >a; ln a b", here.path)
    bucket.Object(f"{directory.removeprefix('/s3/')}/b").delete()
    assert shell("printf ' two' >>a; cat a", here.path) == "one two"


def test_a_descriptor_from_before_the_link_fails_to_publish(here: Mount, there: Mount) -> None:
    (here / "a").write_text("one")
    with raises(errno.EOPNOTSUPP), open(here / "a", "a") as file:
        os.link(there / "a", there / "b")
        file.write(" two")
    assert shell("cat a b", there.path) == "oneone"


@pytest.mark.parametrize("mode", ["wb", "ab"])
def test_a_descriptor_from_before_a_link_on_the_same_mount_fails_to_write(here: Mount, mode: str) -> None:
    """Shells ignore the error of a close."""
    with open(here / "a", mode, buffering=0) as file:
        file.write(b"one")
        os.link(here / "a", here / "b")
        for change in lambda: file.write(b" lost"), lambda: file.truncate(1):
            with raises(errno.EOPNOTSUPP):
                change()
        assert shell("cat a b; rm b", here.path) == "oneone"
        file.write(b" two")
    assert (here / "a").read_text() == "one two"


@pytest.mark.parametrize("store", ["s3"])
def test_a_second_mount_of_the_bucket_cuts_no_link(cluster: Citius, bucket: Any, directory: str, here: Mount) -> None:
    shell("printf one >a; ln a b", here.path)
    cluster.mount("/same", bucket.direct)
    try:
        with pytest.raises(OSError, match="hard link"):
            citius.connect().open(f"/same/{directory.removeprefix('/s3/')}/a", "ab")
    finally:
        cluster.run("mount", "rm", "/same")


@pytest.mark.parametrize("mode", ["wb", "ab"])
def test_a_writer_goes_on_with_the_name_that_is_left(here: Mount, stored: Stored, mode: str) -> None:
    """Programs create a log in this way, so that it never lacks its header."""
    with open(here / "new", mode, buffering=0) as file:
        file.write(b"header")
        os.link(here / "new", here / "log")
        os.unlink(here / "new")
        file.write(b" line")
    assert shell("ls; cat log", stored()) == shell("ls; cat log", here.path) == "log\nheader line"
