#!/usr/bin/env python3
"""Measures the first read through the mounts of two builds, with the open, in alternating rounds. Needs root.

Each build has a cluster of its own, on one bucket. The parts `cold` and `parquet` need the Python package
of the second build, and pyarrow.
"""

import argparse
import math
import multiprocessing
import os
import random
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import numpy
import safetensors.numpy
from mount import (
    FILE_BYTES,
    MIB,
    QUIET_INTERVAL,
    STORE_DELAY,
    ratio,
    read_files,
    read_in_order,
    row,
    seconds,
    write_files,
    write_in_order,
)
from servers import Bucket, citius_local, citius_worker, delayed, seaweedfs

TENSOR_MIB, SHARD_MIB, RECORD_THREADS, SMALL_FILES = 16, 256, 16, 2000


class Build:
    """A cluster with a bucket at /s3. One of its workers is on this host."""

    def __init__(self, stack: ExitStack, name: str, program: str, bucket: Bucket, memory_mib: int, hosts: int = 1):
        os.environ["CITIUS_BIN"] = program
        self.name = name
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.citius = stack.enter_context(citius_local(self.folder, memory_mib, "--hugepage-pool=false"))
        for host in (f"host-{number}" for number in range(1, hosts)):
            (self.folder / host).mkdir()
            stack.enter_context(citius_worker(self.citius, self.folder / host, memory_mib, f"--host-name={host}"))
        self.citius.mount("/s3", bucket)

    @contextmanager
    def mounted(self) -> Iterator[Path]:
        """A new mount, which has seen no file."""
        top = self.folder / "mount"
        with subprocess.Popen(
            [self.citius.program, f"--home={self.citius.home}", "--quiet", "fuse", "--path=/s3", top]
        ) as self.supervisor:
            try:
                while not top.is_mount():
                    assert self.supervisor.poll() is None
                    time.sleep(0.01)
                yield top
            finally:
                self.supervisor.terminate()


class Run:
    """The clusters of both builds, and the files of their bucket on tmpfs."""

    def __init__(
        self,
        stack: ExitStack,
        options: argparse.Namespace,
        write: Callable[[Path], object],
        hosts: int = 1,
        delay: float = 0,
        bytes_per_second: float = math.inf,
    ):
        folder, self.tmpfs = [
            Path(stack.enter_context(tempfile.TemporaryDirectory(dir=top))) for top in (None, "/dev/shm")
        ]
        self.rounds = options.rounds
        self.fetches = multiprocessing.Value("q")
        bucket = stack.enter_context(seaweedfs(folder))
        if delay:
            bucket = stack.enter_context(delayed(bucket, delay, bytes_per_second, fetches=self.fetches))
        self.bucket = bucket
        self.builds = [
            Build(stack, name, getattr(options, name), bucket, 3 * options.mib, hosts) for name in ("after", "before")
        ]
        self.written = write(self.tmpfs)
        self.builds[0].citius.run("cp", "--recursive", f"file:{self.tmpfs}/.", "/s3")
        os.sync()

    def alternate(self, measure: Callable[[Build], object]) -> dict[str, list]:
        results: dict[str, list] = {build.name: [] for build in self.builds}
        for number in range(self.rounds):
            for build in reversed(self.builds) if number % 2 else self.builds:
                results[build.name].append(measure(build))
        return results

    def compare_cold(self, title: str, work: Callable[[Path], object], baseline: Callable[[], object]) -> None:
        """Times `work` on a mount of each build, and `baseline`, all with empty caches."""

        def cold(*call: object) -> float:
            for build in self.builds:
                build.citius.run("free", "/s3")
            return seconds(*call)

        def measure(build: Build) -> tuple[float, float]:
            with build.mounted() as top:
                own = cold(work, top)
            return own, cold(baseline)

        for name, rounds in self.alternate(measure).items():
            ratio(f"cold, {title}: {name}", rounds)


def write_model(mib: int, top: Path) -> None:
    tensor = numpy.frombuffer(os.urandom(TENSOR_MIB * MIB), numpy.uint8)
    safetensors.numpy.save_file({str(number): tensor for number in range(mib // TENSOR_MIB)}, top / "large")


def load_model(top: Path) -> None:
    with safetensors.safe_open(top / "large", "numpy") as file:
        for name in file.keys():
            file.get_tensor(name)


def cached(stack: ExitStack, options: argparse.Namespace, hosts: int = 1) -> None:
    run = Run(stack, options, partial(write_model, options.mib), hosts)

    def measure(work: Callable, build: Build) -> tuple[float, float]:
        build.citius.run("free", "/s3/large")
        with build.mounted() as top:
            build.citius.run("load", "/s3/large")
            if hosts > 1:
                work(top)
                time.sleep(QUIET_INTERVAL)
            return seconds(work, top), seconds(work, run.tmpfs)

    for title, work in ("reads of 1 MiB", read_in_order), ("safetensors", load_model):
        for name, rounds in run.alternate(partial(measure, work)).items():
            ratio(
                f"{title}, {'first time' if hosts == 1 else f'second time on one of {hosts} hosts'}: {name} to tmpfs",
                rounds,
            )


def cold(stack: ExitStack, options: argparse.Namespace) -> None:
    import citius.safetensors

    run = Run(
        stack, options, partial(write_model, options.mib), delay=STORE_DELAY, bytes_per_second=options.store_speed
    )
    os.environ["CITIUS_HOME"] = str(run.builds[0].citius.home)

    def read_with_package() -> None:
        reader = citius.Client().open_reader("/s3/large")
        buffer = bytearray(MIB)
        for offset in range(0, reader.size(), MIB):
            reader.read_into(buffer, offset)

    def load_with_package() -> None:
        for tensor in citius.safetensors.load("/s3/large", citius.Client(), framework="numpy").values():
            tensor.copy()

    run.compare_cold("reads of 1 MiB to the Python package", read_in_order, read_with_package)
    run.compare_cold("safetensors to the Python package", load_model, load_with_package)


def parquet(stack: ExitStack, options: argparse.Namespace) -> None:
    def write_table(top: Path) -> None:
        import pyarrow.compute
        import pyarrow.parquet

        (top / "table").mkdir()
        table = pyarrow.table({f"c{column}": pyarrow.compute.random(400_000) for column in range(20)})
        for number in range(8):
            pyarrow.parquet.write_table(table, top / f"table/{number}", row_group_size=50_000, use_dictionary=False)

    run = Run(stack, options, write_table, delay=STORE_DELAY, bytes_per_second=options.store_speed)
    # It starts threads, so it is imported after the proxy has forked.
    import pyarrow.fs
    import pyarrow.parquet

    def scan(top: Path | str, system=None) -> None:
        pyarrow.parquet.read_table(f"{top}/table", columns=["c2", "c9", "c15"], filesystem=system)

    bucket = run.bucket
    s3 = pyarrow.fs.S3FileSystem(
        endpoint_override=bucket.endpoint, access_key=bucket.key, secret_key=bucket.secret, region=bucket.region
    )
    run.compare_cold("3 of 20 Parquet columns to pyarrow on the bucket", scan, partial(scan, bucket.name, s3))


def records(stack: ExitStack, options: argparse.Namespace) -> None:
    run = Run(stack, options, lambda top: write_in_order(open, top / "shard", SHARD_MIB), delay=STORE_DELAY)
    offsets = range(0, SHARD_MIB * MIB, FILE_BYTES)

    def measure(build: Build) -> tuple[int, float]:
        build.citius.run("free", "/s3/shard")
        run.fetches.value = 0
        with build.mounted() as top, open(top / "shard", "rb") as file, ThreadPoolExecutor(RECORD_THREADS) as threads:
            took = seconds(
                lambda: list(
                    threads.map(partial(os.pread, file.fileno(), FILE_BYTES), random.sample(offsets, len(offsets)))
                )
            )
        return run.fetches.value, took

    for name, rounds in run.alternate(measure).items():
        requests, took = map(statistics.median, zip(*rounds))
        row(
            f"shuffled records of 100 KB, a cold shard of {SHARD_MIB} MiB: {name}",
            f"{requests:.0f} requests, {took:.1f} s",
        )


def small(stack: ExitStack, options: argparse.Namespace) -> None:
    run = Run(stack, options, lambda top: write_files(top, SMALL_FILES, FILE_BYTES))
    names = random.sample(run.written, SMALL_FILES)
    for build in run.builds:
        build.citius.run("load", "/s3")
    time.sleep(QUIET_INTERVAL)

    def measure(build: Build) -> list[float]:
        with build.mounted() as top:
            by_name = seconds(read_files, names, top)
        with build.mounted() as top:
            return [by_name, seconds(lambda: (list(os.walk(top)), read_files(names, top)))]

    results = run.alternate(measure)
    for index, how in enumerate(["by name", "after a listing"]):
        rounds = [(after[index], before[index]) for after, before in zip(results["after"], results["before"])]
        ratio(f"{SMALL_FILES:,} cached files of 100 KB, first pass, {how}: after to before", rounds)


def main() -> None:
    parts = {"cached": cached, "hosts": partial(cached, hosts=4), "cold": cold, "records": records, "small": small}
    parts["parquet"] = parquet
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before", help="the program to compare with")
    parser.add_argument("after", help="the program to measure")
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts), help="the parts to run; default: all")
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="default: %(default)s")
    parser.add_argument(
        "--mib", type=int, default=1024, metavar="N", help="size of the large file; default: %(default)s"
    )
    parser.add_argument(
        "--store-speed", type=float, default=math.inf, metavar="N", help="bytes a second for each request of cold parts"
    )
    options = parser.parse_args()
    print("| measurement | speed (range); median times |\n|---|---|")
    for name in options.only:
        with ExitStack() as stack:
            parts[name](stack, options)


if __name__ == "__main__":
    main()
