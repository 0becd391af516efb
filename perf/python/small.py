#!/usr/bin/env python3
"""Measures small operations from Python beside another build, in one run, interleaved.

    perf/python/small.py --build OLD/python OLD/citius --build NEW/python NEW/citius [--rounds 5]

A build is a Python that has its package, and its program. Stats and reads go to 2,000 cached files of 100 KB in turn: in a bucket,
and in a folder with the default sync interval. Writes are files of 4 KiB, into that folder.
"""

import argparse
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from servers import citius_local, seaweedfs

FILES, FILE_BYTES, WRITTEN_BYTES, THREADS = 2000, 100_000, 4096, 16


def rate(work) -> float:
    began = time.perf_counter()
    work()
    return FILES / (time.perf_counter() - began)


def measure(kind: str, directory: str) -> float:
    """Runs in the Python of a build, and returns files a second."""
    import citius

    client, paths = citius.connect(), [f"{directory}/{number}" for number in range(FILES)]

    def read(path):
        with client.open(path) as file:
            assert len(file.read()) == FILE_BYTES

    def write(path):
        with client.open(path, "wb") as file:
            file.write(bytes(WRITTEN_BYTES))

    if kind == "write":
        client.mkdir(directory)
        with ThreadPoolExecutor(THREADS) as threads:
            return rate(lambda: list(threads.map(write, paths)))
    call, passes = (client.stat, 20) if kind == "stat" else (read, 6)
    return statistics.median([rate(lambda: list(map(call, paths))) for _ in range(passes)][1:])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", nargs=2, action="append", required=True, metavar=("PYTHON", "PROGRAM"))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", default="", metavar="REGEX", help="the rows to measure")
    arguments = parser.parse_args()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        for name, length in [("files", FILE_BYTES), ("small", WRITTEN_BYTES)]:
            (folder / "data" / name).mkdir(parents=True)
            for number in range(FILES):
                (folder / "data" / name / str(number)).write_bytes(os.urandom(length))
        bucket, builds = stack.enter_context(seaweedfs(folder)), []
        for python, os.environ["CITIUS_BIN"] in arguments.build:
            server = stack.enter_context(
                citius_local(Path(tempfile.mkdtemp(dir=folder)), 1024, f"--mount=/folder={folder}/data")
            )
            server.mount("/s3", bucket)
            if not builds:
                server.run("cp", "--recursive", f"file:{folder}/data/files", "/s3")
            server.run("load", "/s3/files", "/folder/files")
            builds.append((python, server))
        os.sync()

        def run(build, *words) -> str:
            return subprocess.check_output(
                [build[0], __file__, *words], env=os.environ | {"CITIUS_HOME": str(build[1].home)}, text=True
            )

        def once(build, kind: str, mount: str) -> float:
            directory = f"{mount}/{'files' if kind in ('stat', 'read') else time.time_ns()}"
            if kind == "cp -r":
                return rate(lambda: build[1].run("cp", "--recursive", f"file:{folder}/data/small", directory))
            return float(run(build, "measure", kind, directory))

        print("| operation | files a second, by build | last to first, median | range |\n|---|---|--:|---|")
        reads = [(kind, mount) for kind in ("stat", "read") for mount in ("/s3", "/folder")]
        for kind, mount in [*reads, ("write", "/folder"), ("cp -r", "/folder"), ("cp -r", "/s3")]:
            if not re.search(arguments.only, f"{kind} {mount}"):
                continue
            rounds = [[once(build, kind, mount) for build in builds] for _ in range(arguments.rounds)]
            rates, ratios = (
                "; ".join(f"{statistics.median(side):,.0f}" for side in zip(*rounds)),
                [it[-1] / it[0] for it in rounds],
            )
            print(
                f"| {kind} {mount} | {rates} | {statistics.median(ratios):.2f} | {min(ratios):.2f} to {max(ratios):.2f} |",
                flush=True,
            )


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["measure", kind, directory]:
            print(measure(kind, directory))
        case _:
            main()
