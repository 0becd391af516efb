#!/usr/bin/env python3
"""Measures the file storage classes of LMCache, SGLang and vLLM in a scratch directory, against tmpfs.

One mount stores a batch of new pages, one page at a time. Another mount then loads each page for the first time, which
includes the lookup of its name and the open. A ratio of 1 means as fast as tmpfs. It needs the packages of
`ci/test kv-caches`. CITIUS_BIN names the program."""

import argparse
import contextlib
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import numpy
from kv_storage import BATCH_PAGES, STORAGES, Storage, new_keys
from servers import Citius, citius_local

ROUNDS = 11
MEMORY_MIB = 2048
# The default page sizes do not reach this size, because tmpfs does not evict either.
SCRATCH_SIZE = "1GiB"


@contextlib.contextmanager
def mounted(cluster: Citius, path: Path) -> Iterator[Path]:
    mount = subprocess.Popen([cluster.program, "--quiet", "fuse", path, "--path", "/kv"])
    try:
        while not os.path.ismount(path):
            if mount.poll() is not None:
                sys.exit(f"could not mount {path}")
            time.sleep(0.01)
        yield path
    finally:
        mount.terminate()
        mount.wait()


def seconds_per_page(writer: Storage, reader: Storage) -> tuple[float, float]:
    """Stores and loads one batch."""
    keys = new_keys()
    writer.fill(keys)
    began = time.monotonic()
    writer.store(keys)
    stored = time.monotonic()
    pages = reader.load(keys)
    loaded = time.monotonic()
    assert len(pages) == BATCH_PAGES and all(map(numpy.array_equal, pages, writer.pages))
    return (stored - began) / BATCH_PAGES, (loaded - stored) / BATCH_PAGES


def measure(storage: type[Storage], page_bytes: int, scratch_size: str) -> numpy.ndarray:
    """Returns median seconds from a new cluster. The rows are store and load; the columns are Citius and tmpfs."""
    with contextlib.ExitStack() as stack:
        top = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        cluster = stack.enter_context(citius_local(top, MEMORY_MIB))
        cluster.run("mount", "add", "/kv", "scratch:", "--size", scratch_size)
        mounts = [stack.enter_context(mounted(cluster, top / name)) for name in ["writer", "reader"]]
        pairs = [
            [stack.enter_context(contextlib.closing(storage(folder, page_bytes))) for folder in folders]
            for folders in [mounts, [top / "tmpfs"] * 2]
        ]
        return numpy.median([[seconds_per_page(*pair) for pair in pairs] for _ in range(ROUNDS)], axis=0).T


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--classes", nargs="+", choices=STORAGES, default=list(STORAGES), help="storage classes")
    parser.add_argument("--page-kib", nargs="+", type=int, default=[256, 2048], help="page sizes, multiples of 4")
    parser.add_argument("--scratch-size", default=SCRATCH_SIZE, help="a small size, such as 64MiB, adds evictions")
    arguments = parser.parse_args()
    print("| class | page, KiB | store, µs | on tmpfs | ratio | load, µs | on tmpfs | ratio |")
    print("|---|--:|--:|--:|--:|--:|--:|--:|")
    for name in arguments.classes:
        for page_kib in arguments.page_kib:
            medians = measure(STORAGES[name], page_kib << 10, arguments.scratch_size)
            cells = [f"{citius * 1e6:.0f} | {tmpfs * 1e6:.0f} | {tmpfs / citius:.2f}" for citius, tmpfs in medians]
            print(f"| {name} | {page_kib} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
