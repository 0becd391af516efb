"""Embedded databases and indexes, which keep files open, map them, and sync them in ways of their own."""

import contextlib
import errno
import fcntl
import mmap
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from conftest import Mount, on_a_folder, raises, shell

SQL_SHELL = """import sqlite3, sys
database = sqlite3.connect("db", isolation_level=None, timeout=0)
for line in sys.stdin:
    try:
        print(database.execute(line).fetchall(), flush=True)
    except sqlite3.Error as error:
        print(error, flush=True)
database.close()"""


def python(script, folder):
    return subprocess.check_output([sys.executable, "-c", script], cwd=folder, text=True)


@contextlib.contextmanager
def sqlite(folder: Path) -> Iterator[Callable[[str], str]]:
    """A process with one connection, as a function that returns the rows or the error of a statement."""
    command = [sys.executable, "-c", SQL_SHELL]
    with subprocess.Popen(command, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def execute(statement: str) -> str:
            print(statement, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        yield execute
    assert process.returncode == 0


@pytest.mark.parametrize("promise", ["--write-type=cache-through", "--write-back"])
def test_sqlite_in_wal_mode_serves_one_host_at_a_time(fuse: Callable[..., Mount], there: Mount, promise: str) -> None:
    here = fuse(promise)
    shell("touch db; sync db", here.path)
    with sqlite(there.path) as second:
        with sqlite(here.path) as first:
            assert [first("pragma journal_mode=wal"), first("create table t (n)")] == ["[('wal',)]", "[]"]
            assert second("insert into t values (0)") == "database is locked"
            with sqlite(here.path) as neighbour:
                assert [first("insert into t values (1)"), neighbour("insert into t values (2)")] == ["[]", "[]"]
            assert second("select n from t") == "database is locked"
            assert first("insert into t values (3)") == "[]"
        assert second("insert into t values (4)") == "[]"
    with sqlite(here.path) as last:
        assert last("select n from t") == "[(1,), (2,), (3,), (4,)]"


@on_a_folder
def test_a_file_that_is_shared_memory_is_locked_for_other_hosts_until_its_last_lock_ends(
    here: Mount, there: Mount
) -> None:
    (here / "f").write_bytes(bytes(8))
    with open(here / "f", "r+b") as ours, open(there / "f", "r+b") as theirs, mmap.mmap(ours.fileno(), 8) as memory:
        fcntl.lockf(ours, fcntl.LOCK_SH, 1, 0)
        fcntl.lockf(ours, fcntl.LOCK_EX, 1, 1)
        memory[0] = 1
        fcntl.lockf(ours, fcntl.LOCK_UN, 1, 1)
        here.kill_server()
        fcntl.lockf(ours, fcntl.LOCK_SH, 1, 2)
        with raises(errno.EAGAIN):
            fcntl.lockf(theirs, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, 0)
        fcntl.lockf(ours, fcntl.LOCK_UN)
        fcntl.lockf(theirs, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, 0)


@on_a_folder
def test_one_of_two_hosts_that_set_up_shared_memory_at_once_gives_way(here: Mount, there: Mount) -> None:
    def set_up(mount: Mount) -> None:
        with open(mount / "memory", "r+b") as memory:
            fcntl.lockf(memory, fcntl.LOCK_EX | fcntl.LOCK_NB, 1)
            memory.truncate(3)
            fcntl.lockf(memory, fcntl.LOCK_SH | fcntl.LOCK_NB, 1)

    for name in "data", "memory":
        (here / name).write_text("x")
    with open(here / "data", "r+b") as ours, open(there / "data", "r+b") as theirs:
        for file in ours, theirs:
            fcntl.lockf(file, fcntl.LOCK_SH, 1)
        with raises(errno.EAGAIN):
            set_up(there)
        set_up(here)
        fcntl.lockf(ours, fcntl.LOCK_UN)
        for attempt in lambda: set_up(there), lambda: fcntl.lockf(theirs, fcntl.LOCK_EX, 1):
            with raises(errno.ENOLCK):
                attempt()
        fcntl.lockf(theirs, fcntl.LOCK_UN)
        fcntl.lockf(theirs, fcntl.LOCK_EX, 1)


@on_a_folder
def test_an_lmdb_reader_sees_each_commit_of_a_writer_on_its_mount(here, stored, cluster, directory):
    """The reader of a large, cached database was passed through, and went back and forth between two old states."""
    add = """import lmdb
with lmdb.open("db", map_size=1 << 26) as database, database.begin(write=True) as change:
    for _ in range({}):
        change.put(b"%d" % change.stat()["entries"], bytes(10_000))"""
    count = """import lmdb, sys
database = lmdb.open("db", readonly=True, map_size=1 << 26)
for _ in sys.stdin:
    with database.begin() as view:
        print(sum(value == bytes(10_000) for _, value in view.cursor()), flush=True)"""
    python(add.format(1000), stored())
    cluster.run("load", directory)
    with subprocess.Popen(
        [sys.executable, "-c", count], cwd=here.path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as reader:
        for expected in 1000, 1005, 1010:
            print(file=reader.stdin, flush=True)
            assert reader.stdout.readline() == f"{expected}\n"
            python(add.format(5), here.path)
    assert (
        python("import lmdb; print(lmdb.open('db', readonly=True, lock=False).stat()['entries'])", stored()) == "1015\n"
    )


def test_another_host_searches_a_faiss_index_with_lists_on_disk_as_soon_as_it_is_built(here, there):
    vectors = "import faiss, numpy; vectors = numpy.random.default_rng(1).random((2000, 16), dtype='float32')\n"
    build = """index = faiss.index_factory(16, "IVF8,Flat"); index.train(vectors); index.add(vectors)
lists, sources = faiss.OnDiskInvertedLists(index.nlist, index.code_size, "lists.ivfdata"), faiss.InvertedListsPtrVector()
sources.push_back(index.invlists); lists.merge_from_multiple(sources.data(), 1)
index.replace_invlists(lists); faiss.write_index(index, "index")"""
    search = "print(*faiss.read_index('index').search(vectors[::400], 1)[1].ravel())"
    python(vectors + build, here.path)
    assert python(vectors + search, there.path) == "0 400 800 1200 1600\n"


def test_rocksdb_keeps_its_synced_puts_and_makes_a_checkpoint(here, there, stored):
    write = """import os, rocksdict
database, synced = rocksdict.Rdict("db"), rocksdict.WriteOptions(); synced.sync = True
for number in range(20):
    database.put(number, str(number), synced)
    if number == 9:
        rocksdict.Checkpoint(database).create_checkpoint("checkpoint")
os._exit(0)"""
    read = "import rocksdict; print(*[len(list(rocksdict.Rdict(name).keys())) for name in ['checkpoint', 'db']])"
    python(write, here.path)
    assert python(read, there.path) == python(read, stored()) == "10 20\n"
