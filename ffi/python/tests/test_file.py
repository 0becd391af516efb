"""`citius.File`: reading and writing."""

import errno
import io
import os
import pickle
import random
import zipfile
from concurrent.futures import ThreadPoolExecutor

import pytest

import citius


def put(client, path, content):
    with client.open(path, "wb") as file:
        assert file.write(content) == len(content)


def get(client, path):
    with client.open(path) as file:
        return file.read()


def test_reads_what_was_written(client, folder):
    content = random.Random(1).randbytes(5_000_000)
    put(client, f"{folder}/x", content)
    with client.open(f"{folder}/x") as file:
        assert isinstance(file, io.RawIOBase)
        assert (file.readable(), file.writable(), file.seekable()) == (True, False, True)
        assert file.size == len(content)
        assert file.info().size == len(content)
        assert file.read(0) == b""
        assert file.read(10) == content[:10]
        assert file.read(1) == content[10:11]
        assert file.tell() == 11
        assert file.seek(-5, io.SEEK_END) == len(content) - 5
        assert file.read(100) == content[-5:]
        assert file.read(100) == b""
        assert file.seek(len(content) + 10) == len(content) + 10
        assert file.read() == b""
        file.seek(0)
        assert file.seek(7, io.SEEK_CUR) == 7
        buffer = bytearray(2_000_000)
        assert file.readinto(buffer) == len(buffer)
        assert buffer == content[7 : 7 + len(buffer)]
        assert file.readall() == content[7 + len(buffer) :]


def test_files_differ_from_a_local_file_in_nothing_that_is_read(client, folder, tmp_path):
    """The same random calls on a buffered Citius file and on a local one give the same results."""
    chance = random.Random(2)
    content = b"".join(b"%d\n" % chance.randrange(10 ** chance.randrange(1, 60)) for _ in range(5000))
    (tmp_path / "x").write_bytes(content)
    put(client, f"{folder}/x", content)
    with open(tmp_path / "x", "rb") as local, io.BufferedReader(client.open(f"{folder}/x"), 1000) as file:
        for _ in range(3000):
            name, argument = chance.choice(
                [
                    ("read", chance.randrange(5000)),
                    ("read1", chance.randrange(5000)),
                    ("seek", chance.randrange(len(content) + 100)),
                    ("readline", -1),
                    ("peek", 1),
                ]
            )
            expected, found = getattr(local, name)(argument), getattr(file, name)(argument)
            if name == "peek":
                expected, found = expected[:1], found[:1]
            if name == "read1":
                # It may return less. Both continue where the shorter result ended.
                shorter = min(len(expected), len(found))
                expected, found = expected[:shorter], found[:shorter]
                position = min(local.tell(), file.tell())
                local.seek(position)
                file.seek(position)
            assert (found, file.tell()) == (expected, local.tell()), (name, argument)


def test_written_file_is_visible_when_it_is_closed(client, folder):
    path = f"{folder}/new/parents/x"
    file = client.open(path, "wb")
    assert (file.readable(), file.writable(), file.seekable()) == (False, True, False)
    file.write(b"first")
    assert file.tell() == 5
    with pytest.raises(FileNotFoundError):
        client.stat(path)
    file.close()
    file.close()
    assert get(client, path) == b"first"
    with client.open(path, "wb") as file:
        file.write(memoryview(b"second"))
        assert get(client, path) == b"first"
    assert get(client, path) == b"second"


def test_discarded_file_leaves_the_old_one(client, folder):
    path = f"{folder}/x"
    put(client, path, b"old")
    with pytest.raises(ZeroDivisionError), client.open(path, "wb") as file:
        file.write(b"new")
        1 / 0
    file = client.open(path, "wb")
    file.write(b"new")
    file.discard()
    assert file.closed
    assert get(client, path) == b"old"


def test_exclusive_mode_refuses_an_existing_file(client, folder):
    with client.open(f"{folder}/x", "xb") as file:
        file.write(b"1")
    with pytest.raises(FileExistsError, match="x"):
        client.open(f"{folder}/x", "xb")


def test_misuse_raises_what_python_files_raise(client, folder):
    path = f"{folder}/x"
    put(client, path, b"12345")
    with client.open(path) as file:
        with pytest.raises(io.UnsupportedOperation):
            file.write(b"1")
        with pytest.raises(OSError, match="negative seek"):
            file.seek(-1)
        with pytest.raises(ValueError, match="read-only"):
            file.readinto(b"constant")
        with pytest.raises(TypeError):
            file.readinto("text")
    for action in [file.read, file.tell, file.map, lambda: file.seek(0), lambda: file.readinto(bytearray(1))]:
        with pytest.raises(ValueError, match="closed file"):
            action()
    with client.open(path, "wb") as file:
        with pytest.raises(io.UnsupportedOperation):
            file.read()
        with pytest.raises(TypeError):
            file.write("text")
        with pytest.raises(ValueError, match="not contiguous"):
            file.write(memoryview(b"12345")[::2])
    with pytest.raises(ValueError, match="closed file"):
        file.write(b"1")
    for mode in ["rwb", "a", "r", ""]:
        with pytest.raises(ValueError, match="use 'rb'"):
            client.open(path, mode)


def test_open_file_keeps_its_version(client, folder):
    path = f"{folder}/x"
    put(client, path, b"old" * 1000)
    with client.open(path) as file:
        assert file.read(3) == b"old"
        put(client, path, b"new" * 1000)
        try:
            assert file.read() == b"old" * 999
        except OSError as error:
            assert error.errno == errno.ESTALE


def test_reader_goes_on_when_its_file_is_persisted(client, folder):
    """Persisting gives the file another version, which the reader once took for a replacement."""
    content = random.Random(3).randbytes(3 << 20)
    with client.open(f"{folder}/x", "wb", write_type="must-cache") as file:
        file.write(content)
    with client.open(f"{folder}/x") as file:
        first, version = file.read(100), file.info().version
        client.persist(folder)
        client.free(folder)
        assert first + file.read() == content
        assert client.stat(f"{folder}/x").version != version


def test_many_threads_read_and_write(client, folder):
    contents = {f"{folder}/{i}": random.Random(i).randbytes(300_000 + i) for i in range(40)}
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda item: put(client, *item), contents.items()))
        assert list(pool.map(lambda path: get(client, path), contents)) == list(contents.values())


def test_standard_library_uses_files(client, folder):
    with client.open(f"{folder}/x.pickle", "wb") as file:
        pickle.dump({"a": [1, 2]}, file)
    with io.BufferedReader(client.open(f"{folder}/x.pickle")) as file:
        assert pickle.load(file) == {"a": [1, 2]}
    with client.open(f"{folder}/x.zip", "wb") as file, zipfile.ZipFile(file, "w") as archive:
        archive.writestr("name", "content" * 1000)
    with client.open(f"{folder}/x.zip") as file, zipfile.ZipFile(file) as archive:
        assert archive.read("name") == b"content" * 1000
    with io.TextIOWrapper(client.open(f"{folder}/x.txt", "wb"), encoding="utf-8") as file:
        file.write("zwölf\n")
    assert get(client, f"{folder}/x.txt") == "zwölf\n".encode()


def test_unclosed_files_release_what_they_hold(client, folder):
    """pyarrow never closes the files that it reads."""
    put(client, f"{folder}/x", b"1")
    before = len(os.listdir("/proc/self/fd"))
    for _ in range(200):
        client.open(f"{folder}/x").read()
    assert len(os.listdir("/proc/self/fd")) <= before + 5
    assert isinstance(client.open(f"{folder}/x"), citius.File)


def test_file_that_is_replaced_before_its_first_read(server, client, folder):
    """The read once failed with ESTALE, although the program had seen nothing of the old version."""
    stored = server.root / f"{folder[1:]}/file"
    stored.write_bytes(b"old")
    unread, measured = client.open(f"{folder}/file"), client.open(f"{folder}/file")
    assert measured.size == 3
    stored.with_name("next").write_bytes(b"new and longer")
    stored.with_name("next").replace(stored)
    assert unread.read() == b"new and longer"
    with pytest.raises(OSError):
        measured.read()


@pytest.mark.parametrize("mode", ["r+b", "w+b", "a+b"])
def test_changes_anywhere_match_a_local_file(client, folder, tmp_path, mode):
    chance, path = random.Random(mode), f"{folder}/x"
    old = chance.randbytes(3 << 20)
    put(client, path, old)
    (tmp_path / "x").write_bytes(old)
    with client.open(path, mode) as file, open(tmp_path / "x", mode, buffering=0) as local:
        # So long that it is streamed, and the later changes must take it back.
        steps = [("write", chance.randbytes(5 << 20))]
        for _ in range(100):
            size = chance.randrange(1, 1 << chance.randrange(1, 24))
            steps.append(
                chance.choice(
                    [("seek", size), ("read", size), ("truncate", size), ("write", chance.randbytes(size % 99_999 + 1))]
                )
            )
        for name, argument in steps:
            assert getattr(file, name)(argument) == getattr(local, name)(argument), name
        assert client.open(path).read() == old
    assert client.open(path).read() == (tmp_path / "x").read_bytes()


def test_concurrent_appends_are_all_kept_and_a_concurrent_edit_is_refused(client, folder):
    path = f"{folder}/x"
    with client.open(path, "ab") as file:
        file.write(b"1")
    files = [client.open(path, mode) for mode in ["ab", "ab", "r+b"]]
    for file, data in zip(files, [b"2", b"3", b"4"]):
        file.write(data)
    files[0].close()
    files[1].close()
    with pytest.raises(OSError, match="another client has changed"):
        files[2].close()
    assert client.open(path).read() == b"123"
