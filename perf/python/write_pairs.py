#!/usr/bin/env python3
"""Compares how two builds write small files through a mount, with the bucket 20 ms away. Needs root and boto3.

The builds take turns. Each sample has a new cluster, which is killed afterwards, so that its uploads slow down no other.
"""

import argparse
import os
import signal
import statistics
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from mount import FILE_BYTES
from s3 import children
from servers import Bucket, citius_local, delayed, seaweedfs
from writes import MEMORY_MIB, THREAD_FILES, THREADS, Sources, mounted, run

DELAY = 0.02
ARCHIVE_FILES, FEW_ARCHIVE_FILES = 2000, 200
PRIVATE_FILES = 1000


def unpack(sources: Sources, copies: int, top: Path) -> int:
    for copy in range(copies):
        run(f"mkdir {copy} && tar xf {sources.archive} --no-same-owner -C {copy}", top)
    run("sync .", top)
    return copies * len(sources.files)


def write_from_threads(top: Path) -> int:
    content = os.urandom(FILE_BYTES)
    with ThreadPoolExecutor(THREADS) as threads:
        return len(list(threads.map(lambda number: (top / str(number)).write_bytes(content), range(THREAD_FILES))))


def write_private_files(top: Path) -> int:
    for number in range(PRIVATE_FILES):
        with open(top / str(number), "wb", opener=partial(os.open, mode=0o600)) as file:
            file.write(bytes(100))
    run("sync .", top)
    return PRIVATE_FILES


def files_per_second(program: str, flag: str, bucket: Bucket, work) -> float:
    os.environ["CITIUS_BIN"] = program
    with tempfile.TemporaryDirectory() as name, citius_local(Path(name), MEMORY_MIB, "--hugepage-pool=false") as citius:
        citius.mount("/far", bucket, sync_interval=None)
        citius.run("mkdir", directory := f"/far/{Path(name).name}")
        command = [program, "--quiet", "fuse", f"--path={directory}", f"--spool-dir={name}", flag, f"{name}/mount"]
        os.sync()
        with mounted(command, Path(name, "mount"), bucket) as top:
            began = time.perf_counter()
            rate = work(top) / (time.perf_counter() - began)
            # An unmount would wait for the uploads.
            for supervisor in children(os.getpid()):
                if Path(f"/proc/{supervisor}/cmdline").read_text().split("\0")[:-1] == command:
                    [os.kill(pid, signal.SIGKILL) for pid in [supervisor, *children(supervisor)]]
            subprocess.run(["umount", "--lazy", "--no-canonicalize", top], check=True)
    return rate


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before", type=os.path.abspath, help="the citius program to compare with")
    parser.add_argument("after", type=os.path.abspath, help="the citius program to measure")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", default="", help="run only the rows that contain this text")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, seaweedfs(Path(name)) as near, delayed(near, DELAY) as bucket:
        many, few = Sources(Path(name, "many"), ARCHIVE_FILES), Sources(Path(name, "few"), FEW_ARCHIVE_FILES)
        rows = [
            ("--write-back", "untar of 20,000 files, until `sync` returns", partial(unpack, many, 10)),
            ("--write-type=async-through", "8 threads, files of 100 KB", write_from_threads),
            ("--write-type=async-through", "untar of 2,000 files", partial(unpack, many, 1)),
            ("--write-type=cache-through", "8 threads, files of 100 KB", write_from_threads),
            ("--write-type=cache-through", "untar of 200 files", partial(unpack, few, 1)),
            ("--write-type=cache-through", "1,000 private files of 100 bytes", write_private_files),
        ]
        print("| mount | workload | before, files/s | after, files/s | ratio |\n|---|---|--:|--:|--:|")
        for flag, workload, work in (row for row in rows if options.only in f"{row[0]} {row[1]}"):
            sample = partial(files_per_second, flag=flag, bucket=bucket, work=work)
            pairs = [(sample(options.before), sample(options.after)) for _ in range(options.rounds)]
            before, after = map(statistics.median, zip(*pairs))
            print(f"| `{flag}` | {workload} | {before:,.0f} | {after:,.0f} | {after / before:.2f}x |", flush=True)


if __name__ == "__main__":
    main()
