"""Forked processes use clients, files and file systems of their parent, as workers of a PyTorch DataLoader do."""

import errno
import io
import multiprocessing
import os
import signal
import sys
import threading
import traceback
from pathlib import Path

import fsspec
import pytest

import citius

sys.path.append(str(Path(__file__).resolve().parents[3] / "perf/python"))
import servers


def in_fork(action):
    """Runs `action` in a forked process, which must end by itself."""

    def run():
        try:
            action()
        except BaseException:
            traceback.print_exc()
            os._exit(1)

    process = multiprocessing.get_context("fork").Process(target=run)
    process.start()
    process.join(60)
    if process.exitcode is None:
        process.kill()
    assert process.exitcode == 0


@pytest.fixture
def busy_threads(client, folder):
    """Threads that hold locks and connections of the client at any moment."""
    is_stopped = threading.Event()

    def work(number):
        while not is_stopped.is_set():
            with client.open(f"{folder}/busy{number}", "wb") as file:
                file.write(b"x" * 100_000)
            client.open(f"{folder}/busy{number}").read()

    threads = [threading.Thread(target=work, args=[number]) for number in range(4)]
    for thread in threads:
        thread.start()
    yield
    is_stopped.set()
    for thread in threads:
        thread.join()


def test_forked_process_continues_to_read(client, folder, busy_threads):
    with client.open(f"{folder}/x", "wb") as file:
        file.write(b"0123456789" * 100_000)
    raw = client.open(f"{folder}/x")
    assert raw.read(5) == b"01234"
    memory = memoryview(raw.map())
    fs = fsspec.filesystem("citius")
    buffered = io.BufferedReader(raw)

    def child():
        assert raw.read(5) == b"56789"
        assert buffered.read(5) == b"01234"
        assert memory[-5:] == b"56789"
        assert client.stat(f"{folder}/x").size == 1_000_000
        assert fs.cat_file(f"{folder}/x", 3, 5) == b"34"
        with client.open(f"{folder}/child", "wb") as file:
            file.write(b"child")

    for _ in range(10):
        in_fork(child)
    assert client.open(f"{folder}/child").read() == b"child"
    assert buffered.read(5) == b"56789"


def test_forked_process_reads_the_same_version_or_fails(client, folder):
    with client.open(f"{folder}/x", "wb") as file:
        file.write(b"old")
    file = client.open(f"{folder}/x")
    assert file.read(1) == b"o"
    with client.open(f"{folder}/x", "wb") as other:
        other.write(b"new")

    def child():
        with pytest.raises(OSError, match="was replaced") as caught:
            file.read(1)
        assert caught.value.errno == errno.ESTALE

    in_fork(child)


def test_forked_process_reads_on_when_the_file_is_persisted(client, folder):
    with client.open(f"{folder}/x", "wb", write_type="must-cache") as file:
        file.write(b"old")
    file = client.open(f"{folder}/x")
    assert file.read(1) == b"o"
    client.persist(folder)

    def child():
        assert (file.read(1), file.read(1)) == (b"l", b"d")

    in_fork(child)


def test_file_being_written_belongs_to_the_parent(client, folder):
    file = client.open(f"{folder}/x", "wb")
    file.write(b"parent")

    def child():
        with pytest.raises(OSError, match="parent"):
            file.write(b"child")
        file.close()
        file.discard()

    in_fork(child)
    file.close()
    assert client.open(f"{folder}/x").read() == b"parent"


def test_forked_process_knows_the_masters_that_its_parent_has_learnt_of(tmp_path_factory, monkeypatch):
    """It once knew only the configured master, and could not connect after that one had died."""
    monkeypatch.setenv("CITIUS_HOME", "")
    with servers.citius_master(tmp_path_factory.mktemp("first")) as first:
        address = (first.home / "endpoint").read_text().strip()
        client = citius.connect(address, (first.home / "token").read_text().strip())
        joining = [f"--join={address}", f"--token-file={first.home}/token"]
        with servers.citius_master(tmp_path_factory.mktemp("second"), *joining):
            with servers.citius_master(tmp_path_factory.mktemp("third"), *joining):
                client.mkdir("/before")
                os.kill(first.pid, signal.SIGKILL)
                in_fork(lambda: client.mkdir("/after"))


def _size(arguments):
    client, path = arguments
    return client.stat(path).size


def test_spawned_processes_connect_again(server, client, folder):
    with client.open(f"{folder}/x", "wb") as file:
        file.write(b"123")
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        assert pool.map(_size, [(client, f"{folder}/x")]) == [3]
    assert isinstance(client, citius.Client)
