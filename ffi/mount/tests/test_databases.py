"""Embedded databases and indexes, which keep files open, map them, and sync them in ways of their own."""

import subprocess
import sys

from conftest import on_a_folder


def python(script, folder):
    return subprocess.check_output([sys.executable, "-c", script], cwd=folder, text=True)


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
