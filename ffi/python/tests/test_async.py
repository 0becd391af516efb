"""The asynchronous fsspec file system, and many small writes at once."""

import asyncio
import os
import pickle
import signal
import threading

import fsspec
import pytest


@pytest.fixture
def fs(server):
    return fsspec.filesystem("citius", asynchronous=True)


def test_many_calls_are_in_flight_without_threads(fs, folder):
    files = {f"{folder}/d/{number:03}": os.urandom(number) for number in range(300)}

    async def main():
        before = set(threading.enumerate())
        await asyncio.gather(*(fs._pipe_file(path, bytearray(content)) for path, content in files.items()))
        assert await asyncio.gather(*map(fs._cat_file, files)) == list(files.values())
        assert await fs._find(folder) == list(files)
        assert set(threading.enumerate()) <= before

    asyncio.run(main())


def test_ranges_are_slices_in_any_loop(fs, folder):
    path, content, limits = f"{folder}/f", b"0123456789", [None, 0, 3, -2, 50, -50]
    fs.pipe_file(path, content)
    fs = pickle.loads(pickle.dumps(fs))
    for start in limits:
        assert asyncio.run(fs._cat_ranges([path] * len(limits), start, limits)) == [
            content[start:end] for end in limits
        ]


def test_failures_and_names_are_those_of_the_blocking_methods(fs, folder):
    async def main():
        await fs._pipe({f"{folder}/x1": b"1", f"{folder}/x[1]": b"2"})
        with pytest.raises(FileExistsError):
            await fs._pipe_file(f"{folder}/x1", b"", mode="create")
        await fs._rm(f"{folder}/x[1]")
        with pytest.raises(FileNotFoundError):
            await fs._cat_file(f"{folder}/x[1]")
        assert await fs._cat(f"{folder}/*") == {f"{folder}/x1": b"1"}
        assert [await fs._isdir(folder), await fs._isfile(folder), await fs._exists(f"{folder}/x1/y")] == [
            True,
            False,
            False,
        ]

    asyncio.run(main())


def test_a_silent_server_does_not_block_the_loop_and_a_cancelled_write_publishes_nothing(server, fs, folder):
    async def main():
        server.process.send_signal(signal.SIGSTOP)
        try:
            os.waitid(os.P_PID, server.process.pid, os.WSTOPPED)
            other = asyncio.create_task(fs._isdir(folder))
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(fs._pipe_file(f"{folder}/f", b"cancelled"), 0.1)
        finally:
            server.process.send_signal(signal.SIGCONT)
        assert await other and await fs._ls(folder) == []

    asyncio.run(main())


def test_pipe_writes_the_other_files_after_a_failure_but_no_marker(server, folder):
    fs = fsspec.filesystem("citius")
    fs.pipe_file(f"{folder}/a", b"old")
    with pytest.raises(FileExistsError):
        fs.pipe({f"{folder}/{name}": b"new" for name in ["_SUCCESS", "a", "b"]}, mode="create")
    assert fs.cat(f"{folder}/*") == {f"{folder}/a": b"old", f"{folder}/b": b"new"}
