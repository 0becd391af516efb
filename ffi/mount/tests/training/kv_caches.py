"""LMCache, SGLang and vLLM share pages between two mounts of a scratch directory. `ci/test kv-caches` runs it."""

from contextlib import closing

import numpy
import pytest
from conftest import NUMBERS, wait_until
from kv_storage import BATCH_PAGES, STORAGES, new_keys

SCRATCH_MIB = 64


@pytest.fixture
def directory(cluster):
    path = f"/kv-{next(NUMBERS)}"
    cluster.run("mount", "add", path, "scratch:", "--size", f"{SCRATCH_MIB}MiB")
    yield path
    # The directories of all tests would not fit into the worker's memory.
    cluster.run("mount", "rm", path)


@pytest.fixture
def page_kib():
    return 256


@pytest.fixture(params=STORAGES)
def engines(request, here, there, page_kib):
    """Two instances of one storage class, each on its own mount."""
    storage = STORAGES[request.param]
    with closing(storage(here.path, page_kib << 10)) as first, closing(storage(there.path, page_kib << 10)) as second:
        yield first, second


def store_pages(engine, keys):
    engine.fill(keys)
    engine.store(keys)


def assert_hits(engine, keys):
    engine.fill(keys)
    expected = engine.pages.copy()
    engine.pages.fill(0)
    assert all(map(engine.contains, keys))
    assert numpy.array_equal(engine.load(keys), expected)


def assert_misses(engine, keys):
    assert not any(map(engine.contains, keys))
    assert not engine.load(keys)


@pytest.mark.parametrize("page_kib", [256, 2048])
def test_each_host_loads_the_pages_of_the_other(engines):
    for writer, reader in [engines, reversed(engines)]:
        keys = new_keys()
        store_pages(writer, keys)
        assert_hits(reader, keys)


def test_a_page_is_a_miss_until_another_host_stores_it(engines):
    writer, reader = engines
    store_pages(writer, new_keys())
    keys = new_keys()
    assert_misses(reader, keys)
    store_pages(writer, keys)
    assert_hits(reader, keys)


def test_the_oldest_pages_are_evicted_and_can_be_stored_again(engines, page_kib):
    writer, reader = engines
    oldest, *newer = [new_keys() for _ in range(2 * SCRATCH_MIB * 1024 // page_kib // BATCH_PAGES)]
    store_pages(writer, oldest)
    # After this load, both mounts have cached the names that the eviction must remove.
    assert_hits(reader, oldest)
    for keys in newer:
        store_pages(writer, keys)
    for engine in engines:
        wait_until(lambda: not any(map(engine.contains, oldest)))
        assert_misses(engine, oldest)
        assert_hits(engine, newer[-1])
    store_pages(writer, oldest)
    assert_hits(reader, oldest)
