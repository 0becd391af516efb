"""Files that a program drops or leaves open. Each program has its own process, because a lost file fails its exit."""

import gzip
import io
import signal
import subprocess
import sys
import zipfile

import pytest

PRELUDE = """
import asyncio, atexit, gc, gzip, io, multiprocessing, os, pickle, sys, threading, time, zipfile
import fsspec
path = sys.argv[1]
url = "citius://" + path
fs = fsspec.filesystem("citius")
def in_child(method, target):
    child = multiprocessing.get_context(method).Process(target=target)
    child.start()
    child.join()
    sys.exit(child.exitcode)
"""
ARROW = "import pyarrow.fs; arrow = pyarrow.fs.PyFileSystem(pyarrow.fs.FSSpecHandler(fs))\n"
CHILD = """
def work():
    global file
    file = gzip.open(fs.open(path, "wb"), "wt")
    file.write("new")
    {}
if __name__ == "__main__":
    in_child({!r}, work)
"""
CYCLE = "file = {}; file.write('new'); file.cycle = file; del file; gc.collect()"

# Each writes "new", and then drops its file.
DROPPED = {
    "raw": "fs.open(path, 'wb').write(b'new')",
    "text": "fs.open(path, 'w').write('new')",
    "below gzip": "with gzip.open(fs.open(path, 'wb'), 'wt') as file: file.write('new')\ndel file",
    "compressed": "fs.open(path, 'wb', compression='gzip').write(b'new')",
    "below a closed compressor": "file = fsspec.open(url, 'wb', compression='gzip').open(); file.write(b'new'); file.close(); del file; gc.collect()",
    "text in a cycle": CYCLE.format("fs.open(path, 'w')"),
    "compressed text in a cycle": CYCLE.format("fs.open(path, 'w', compression='gzip')"),
    "stream of arrow": ARROW + "arrow.open_output_stream(path, buffer_size=100, compression='gzip').write(b'new')",
    "text over arrow in a cycle": ARROW + CYCLE.format("io.TextIOWrapper(arrow.open_output_stream(path))"),
    "buffered stream of arrow": ARROW + "arrow.open_output_stream(path, buffer_size=100).write(b'new')",
    "in a thread": "thread = threading.Thread(target=lambda: fs.open(path, 'w').write('new')); thread.start(); thread.join()",
    "in a coroutine": "async def work(): fsspec.filesystem('citius', asynchronous=True).open(path, 'w').write('new')\nasyncio.run(work())",
    "in a transaction": "with fs.transaction: io.TextIOWrapper(fs.open(path, 'wb')).write('new')",
    "behind a cache": "fsspec.filesystem('simplecache', fs=fs).open(path, 'w').write('new')",
}
# Each writes "new", and ends with success without a close.
LEFT_OPEN = {
    "text": "file = fs.open(path, 'w'); file.write('new')",
    "gzip beside a daemon thread": "file = gzip.open(fs.open(path, 'wb'), 'wt'); file.write('new'); threading.Thread(target=lambda: time.sleep(600), daemon=True).start()",
    "zip": "archive = zipfile.ZipFile(fs.open(path, 'wb'), 'w'); archive.writestr('a', 'new')",
    "written by an exit handler": "atexit.register(lambda: file.write('ew')); file = fs.open(path, 'w', compression='gzip'); file.write('n')",
    "exit in a function": "def main(): file = fs.open(path, 'w'); file.write('new'); sys.exit()\nmain()",
    "exit in its block": "with fs.open(path, 'w') as file: file.write('new'); sys.exit(0)",
    "exit before finally": "file = fs.open(path, 'w')\ntry: file.write('new'); sys.exit(0)\nfinally: file.close()",
    "exit in a handler": "file = fs.open(path, 'w')\ntry: file.write('new'); 1 / 0\nexcept Exception: file.close(); sys.exit(0)",
    "closed generator": "def work():\n with fs.open(path, 'w') as file: yield file.write('new')\nnext(work())",
    "forked child": CHILD.format("pass", "fork"),
    "spawned child": CHILD.format("pass", "spawn"),
}
FAILING = {
    "exception": "file = fs.open(path, 'w'); file.write('new'); 1 / 0",
    "Ctrl-C": "file = fs.open(path, 'w'); file.write('new'); raise KeyboardInterrupt",
    "exit in a function": "def main(): file = fs.open(path, 'w'); file.write('new'); sys.exit(3)\nmain()",
    "exit in a handler": "file = fs.open(path, 'w')\ntry: file.write('new'); 1 / 0\nexcept Exception: file.close(); sys.exit(1)",
    "dropped by the exception": "pickle.dump([bytes(1 << 20), lambda: 0], fs.open(path, 'wb'))",
    "dropped in a slow cleanup": "file = fs.open(path, 'w')\ntry: file.write('new'); 1 / 0\nfinally: del file; time.sleep(1.5)",
    "daemon thread in its block": "written = threading.Event()\ndef work():\n with fs.open(path, 'wb') as file: file.write(b'n'); written.set(); time.sleep(600)\nthreading.Thread(target=work, daemon=True).start(); written.wait()",
    "forked child": CHILD.format("1 / 0", "fork"),
    "local of a forked child": "def work(): file = fs.open(path, 'w'); file.write('new'); 1 / 0\nin_child('fork', work)",
    "path deleted": "file = fs.open(path, 'w'); file.write('new'); fs.client.delete(path)",
}


@pytest.fixture
def path(folder):
    return f"{folder}/x"


@pytest.fixture
def run(path, tmp_path):
    def run(code):
        (tmp_path / "program.py").write_text(PRELUDE + code)
        command = [sys.executable, tmp_path / "program.py", path]
        return subprocess.run(command, capture_output=True, text=True, timeout=120)

    return run


def content(client, path):
    data = client.open(path).read()
    if data.startswith(b"PK"):
        return zipfile.ZipFile(io.BytesIO(data)).read("a")
    return gzip.decompress(data) if data.startswith(b"\x1f\x8b") else data


def put(client, path, data):
    with client.open(path, "wb") as file:
        file.write(data)


def assert_published_only_if_new(client, path, run, code):
    ended = run(code)
    assert (ended.returncode, ended.stderr) == (0, "")
    assert content(client, path) == b"new"
    put(client, path, b"old")
    ended = run(code)
    assert ended.returncode == 1 and f"citius: {path} was never closed" in ended.stderr, ended.stderr
    assert content(client, path) == b"old"
    put(client, path, b"the path is free")


@pytest.mark.parametrize("code", DROPPED.values(), ids=DROPPED)
def test_dropped_file_is_published_at_once_but_replaces_none(client, path, run, code):
    assert_published_only_if_new(client, path, run, code + "\nassert fs.exists(path)")


@pytest.mark.parametrize("code", LEFT_OPEN.values(), ids=LEFT_OPEN)
def test_open_file_is_published_at_the_end_but_replaces_none(client, path, run, code):
    assert_published_only_if_new(client, path, run, code)


@pytest.mark.parametrize("code", FAILING.values(), ids=FAILING)
def test_failing_program_publishes_nothing(client, folder, path, run, code):
    ended = run(code)
    assert ended.returncode == -signal.SIGINT or (ended.returncode > 0 and f"citius: {path} " in ended.stderr)
    assert client.list(folder) == []
    put(client, path, b"the path is free")


def test_unclosed_append_is_published_and_an_edit_is_not(client, path, run):
    append = "fs.open(path, 'a').write('a'); file = fs.open(path, 'a'); file.write('b')"
    assert [run(append).returncode for _ in range(2)] == [0, 0]
    assert run("file = fs.open(path, 'r+b'); file.read()").returncode == 0
    assert run("fs.open(path, 'r+b').write(b'x')").returncode == 1
    assert content(client, path) == b"abab"


def test_forked_child_leaves_the_file_to_its_parent(client, path, run):
    ended = run("""
file = fs.open(path, "wb")
file.write(b"n")
import warnings; warnings.filterwarnings("ignore", ".*multi-threaded")
if not os.fork():
    sys.exit()
assert os.wait()[1] == 0 and not fs.exists(path)
file.write(b"ew")
""")
    assert (ended.returncode, ended.stderr) == (0, "")
    assert content(client, path) == b"new"


@pytest.mark.parametrize(
    "then", ["fs.pipe_file(path, b'again')", "while not fs.exists(path): time.sleep(0.05)"], ids=["retries", "goes on"]
)
def test_program_that_survives_the_exception_frees_the_path(client, path, run, then):
    ended = run(f"try: pickle.dump([bytes(1 << 20), lambda: 0], fs.open(path, 'wb'))\nexcept Exception: pass\n{then}")
    assert (ended.returncode, ended.stderr) == (0, "")
    assert (content(client, path) == b"again") == ("again" in then)


def test_file_without_bytes_does_not_fail_the_exit(client, path, run):
    put(client, path, b"old")
    ended = run("fs.open(path, 'wb')")
    assert ended.returncode == 0 and "never closed" in ended.stderr
    assert content(client, path) == b"old"


@pytest.mark.parametrize(
    "code",
    [
        "fsspec.filesystem('zip', fo=fs.open(path, 'wb'), mode='w').pipe_file('a', b'part'); gc.collect()",
        "import pyarrow.parquet as pq, pyarrow; t = pyarrow.table({'a': [1]}); pq.ParquetWriter(path, t.schema, filesystem=fs).write_table(t)",
    ],
    ids=["zip", "parquet"],
)
def test_finalizer_of_a_library_replaces_no_file(client, path, run, code):
    """They call `__exit__` and `close`, which once counted as a deliberate close."""
    put(client, path, b"old")
    assert run(code).returncode == 1
    assert content(client, path) == b"old"
