#!/usr/bin/env python3
"""Measures Citius beside its bucket and its peers, and writes its parts of perf/figures.md and of the README.

    CITIUS_BIN=target/release/citius python3 perf/python/figures.py [--only PART...] [--juicefs PROGRAM] [--rclone PROGRAM]

folder     listings, reads and writes, beside the bucket and other mounts. Needs FUSE and 10 GiB of free disk.
transfers  the width and the CPU of large transfers over HTTPS. Needs FUSE, openssl, and the packages citius and awscrt.
table      Spark scans a table of small files. Needs Maven, a JDK, and libcitius.so beside the program.

Run it with boto3, as root on an idle machine. The page describes the method. The rest of the page stays as it is.
"""

import argparse
import datetime
import enum
import importlib.util
import multiprocessing
import os
import random
import re
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import figures_page
import figures_table
import figures_transfers
from boto3.s3.transfer import TransferConfig
from figures_page import BUCKET, CITIUS, PEERS, Row, Sample, Text, with_part
from measuring import FILE_BYTES, MIB, STORE_DELAY, in_turns, parse_options, seconds, write_in_order
from servers import CONNECTION_BYTES_PER_SECOND, PROJECT, Bucket, delayed, seaweedfs
from writes import THREADS, Sources, by_citius, mounted, run

ROUNDS_MIN = 3
PACKAGES = {"folder": [], "transfers": ["citius", "awscrt"], "table": []}
RANGES_IN_FLIGHT, RANGE_BYTES = 12, 16 * MIB
FILES_PER_DIRECTORY = 100
UPLOAD_TIMEOUT, SILENCE = 600, 0.5
# The longest that a scan trusts metadata in Citius. The other mounts that share a bucket always trust it for as long.
METADATA_AGE = "30s"
JUICEFS_VOLUME = "juicefs"


class Promise(enum.Enum):
    """The value is the title of a section of the page."""

    READS = "Reads"
    STORED = "Writes that are in the bucket when `close` returns"
    SPOOLED = "Writes that are on the local disk when `close` returns"


# The options with which a mount keeps a promise. A mount without such a mode is left out. GeeseFS holds unsent changes
# only in its memory, and rclone waits for an upload only if it has no cache.
MODES = {
    CITIUS: {Promise.READS: "", Promise.STORED: "", Promise.SPOOLED: "--write-back"},
    "JuiceFS": {Promise.READS: "", Promise.STORED: "", Promise.SPOOLED: "--writeback"},
    "GeeseFS": {Promise.READS: "", Promise.STORED: "--fsync-on-close"},
    "rclone": {
        # Without the second option, it sends a request for the time of each listed file.
        Promise.READS: "--vfs-cache-mode=full --use-server-modtime",
        Promise.STORED: "--vfs-cache-mode=off",
        Promise.SPOOLED: "--vfs-cache-mode=full",
    },
}


class Data:
    """The inputs of the workloads, in a local folder."""

    def __init__(self, folder: Path, scale: float):
        def scaled(count: int) -> int:
            return max(2, round(count * scale))

        def files(directory: str, count: int, length: int) -> list[str]:
            names = [f"{directory}/{number // FILES_PER_DIRECTORY:03}/{number:06}" for number in range(scaled(count))]
            for name in names:
                (self.top / name).parent.mkdir(parents=True, exist_ok=True)
                (self.top / name).write_bytes(os.urandom(length))
            return names

        self.top = folder / "data"
        self.listed = files("listed", 5000, 0)
        self.ordered = files("ordered", 300, FILE_BYTES)
        self.shuffled = files("shuffled", 1000, FILE_BYTES)
        random.Random(1).shuffle(self.shuffled)
        self.large, self.large_mib = self.top / "large", scaled(512)
        write_in_order(self.large, self.large_mib)
        self.sources, self.written_files = Sources(folder, scaled(200)), scaled(400)
        self.names = [*self.listed, *self.ordered, *self.shuffled, self.large.name]


class Folder:
    """The workloads' calls on a mount."""

    def __init__(self, top: Path):
        self.top = top

    def list(self, directory: str) -> int:
        return len([os.stat(f"{top}/{name}") for top, _, names in os.walk(self.top / directory) for name in names])

    def read(self, name: str) -> int:
        return len((self.top / name).read_bytes())

    def read_large(self, name: str, _length: int) -> int:
        with open(self.top / name, "rb", buffering=0) as file:
            return sum(iter(partial(file.readinto, bytearray(MIB)), 0))

    def mkdir(self, name: str) -> None:
        (self.top / name).mkdir()

    def write(self, name: str, content: bytes) -> None:
        (self.top / name).write_bytes(content)

    def write_large(self, name: str, data: Data) -> None:
        write_in_order(self.top / name, data.large_mib)

    def unpack(self, directory: str, sources: Sources) -> None:
        run(f"tar xf {sources.archive} --no-same-owner", self.top / directory)


class Objects:
    """The same calls straight to the bucket, as a program that is written for S3 would make them."""

    def __init__(self, bucket: Bucket):
        self.boto3, self.bucket = bucket.client(RANGES_IN_FLIGHT), bucket.name

    def sizes(self, directory: str) -> list[int]:
        pages = self.boto3.get_paginator("list_objects_v2").paginate(Bucket=self.bucket, Prefix=f"{directory}/")
        return [found["Size"] for page in pages for found in page.get("Contents", [])]

    def list(self, directory: str) -> int:
        return len(self.sizes(directory))

    def read(self, name: str, **arguments: str) -> int:
        return len(self.boto3.get_object(Bucket=self.bucket, Key=name, **arguments)["Body"].read())

    def read_large(self, name: str, length: int) -> int:
        ranges = [f"bytes={start}-{start + RANGE_BYTES - 1}" for start in range(0, length, RANGE_BYTES)]
        return sum(in_threads(lambda part: self.read(name, Range=part), ranges, RANGES_IN_FLIGHT))

    def mkdir(self, name: str) -> None:
        """A bucket needs no directories."""

    def write(self, name: str, content: bytes) -> None:
        self.boto3.put_object(Bucket=self.bucket, Key=name, Body=content)

    def write_large(self, name: str, data: Data) -> None:
        # With awscrt installed, boto3 may otherwise hand the upload to that library.
        config = TransferConfig(preferred_transfer_client="classic")
        self.boto3.upload_file(str(data.large), self.bucket, name, Config=config)

    def unpack(self, directory: str, sources: Sources) -> None:
        for name, content in sources.files.items():
            self.write(f"{directory}/{name}", content)


Side = Folder | Objects


@dataclass(frozen=True)
class Workload:
    promise: Promise
    title: str
    amount: int
    unit: str
    # Gets a side, and for a write its new directory. A read returns the bytes or files that it has found.
    work: Callable
    # The result of a read, or the bytes that a write adds to the bucket.
    expected: int

    def rows(self) -> list[Row]:
        states = [", uncached", ", again"] if self.promise is Promise.READS else [""]
        return [Row(self.promise.value, self.title + state, self.unit) for state in states]


def in_threads(action: Callable, items, threads: int = THREADS) -> list:
    with ThreadPoolExecutor(threads) as pool:
        return list(pool.map(action, items))


def reads(data: Data) -> list[Workload]:
    listed, ordered, shuffled, mib = len(data.listed), len(data.ordered), len(data.shuffled), data.large_mib
    read = partial(Workload, Promise.READS)
    return [
        read(f"List {listed:,} files with their sizes", listed, "files", lambda side: side.list("listed"), listed),
        read(
            f"Read {ordered:,} files of 100 KB in order",
            ordered,
            "files",
            lambda side: sum(map(side.read, data.ordered)),
            ordered * FILE_BYTES,
        ),
        read(
            f"Read {shuffled:,} shuffled files of 100 KB in {THREADS} threads",
            shuffled,
            "files",
            lambda side: sum(in_threads(side.read, data.shuffled)),
            shuffled * FILE_BYTES,
        ),
        read(f"Read a file of {mib} MiB", mib, "MiB", lambda side: side.read_large("large", mib * MIB), mib * MIB),
    ]


def writes(data: Data, promise: Promise) -> list[Workload]:
    sources, count, mib, content = data.sources.files, data.written_files, data.large_mib, os.urandom(FILE_BYTES)
    write = partial(Workload, promise)
    return [
        write(
            f"Unpack {len(sources):,} source files",
            len(sources),
            "files",
            lambda side, top: side.unpack(top, data.sources),
            sum(map(len, sources.values())),
        ),
        write(
            f"Write {count:,} files of 100 KB in {THREADS} threads",
            count,
            "files",
            lambda side, top: in_threads(lambda number: side.write(f"{top}/{number}", content), range(count)),
            count * FILE_BYTES,
        ),
        write(
            f"Write a file of {mib} MiB", mib, "MiB", lambda side, top: side.write_large(f"{top}/f", data), mib * MIB
        ),
    ]


class Round:
    """A new bucket with the data. SeaweedFS would not free the space of earlier rounds in time."""

    def __init__(self, stack: ExitStack, programs: dict[str, str], data: Data):
        self.programs, self.requests = programs, multiprocessing.Value("q")
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        near = stack.enter_context(seaweedfs(self.folder))
        self.far = stack.enter_context(delayed(near, STORE_DELAY, CONNECTION_BYTES_PER_SECOND, requests=self.requests))
        self.near = Objects(near)
        # No ACLs, as in every new bucket at Amazon. With them, each copy takes a request more.
        ownership = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
        self.near.boto3.put_bucket_ownership_controls(Bucket=near.name, OwnershipControls=ownership)
        in_threads(lambda name: self.near.write(name, (data.top / name).read_bytes()), data.names)
        if "JuiceFS" in programs:
            self.import_into_juicefs(near, data)

    def import_into_juicefs(self, near: Bucket, data: Data) -> None:
        """JuiceFS reads only its own format."""
        store = ["--storage=minio", f"--bucket={near.endpoint}/{near.name}"]
        subprocess.run(
            [self.programs["JuiceFS"], "--quiet", "format", *store, self.database(), JUICEFS_VOLUME],
            env=os.environ | {"ACCESS_KEY": near.key, "SECRET_KEY": near.secret},
            check=True,
        )
        with self.mount("JuiceFS", Promise.STORED, near) as top:
            run(f"cp -r {data.top}/. .", top)

    def database(self) -> str:
        return f"sqlite3://{self.folder}/juicefs.db"

    @contextmanager
    def mount(self, name: str, promise: Promise, bucket: Bucket) -> Iterator[Path]:
        """A new mount, with an empty cache."""
        program, flags = self.programs[name], MODES[name][promise].split()
        with tempfile.TemporaryDirectory(dir=self.folder) as scratch, open(f"{scratch}/log", "w") as log:
            top, cache = Path(scratch, "mount"), Path(scratch, "cache")
            cache.mkdir()
            peers = {
                "JuiceFS": [
                    *["--quiet", "mount", "--no-syslog", "--no-usage-report", "--backup-meta=0", *flags],
                    *[f"--cache-dir={cache}", "--free-space-ratio=0.01", f"--bucket={bucket.endpoint}/{bucket.name}"],
                    self.database(),
                ],
                "GeeseFS": [
                    *["-f", f"--cache={cache}", f"--stat-cache-ttl={METADATA_AGE}", *flags],
                    *[f"--endpoint={bucket.endpoint}", f"--region={bucket.region}", bucket.name],
                ],
                "rclone": [
                    *["mount", "--quiet", f"--cache-dir={cache}", f"--dir-cache-time={METADATA_AGE}", *flags],
                    f":s3,provider=SeaweedFS,env_auth,endpoint='{bucket.endpoint}':{bucket.name}",
                ],
            }
            if name == CITIUS:
                mount = by_citius(Path(scratch), bucket, f"--spool-dir={cache}", *flags)
            else:
                mount = mounted([program, *peers[name], str(top)], top, bucket, stderr=log)
            try:
                with mount as top:
                    yield top
            except Exception, SystemExit:
                sys.stderr.write(Path(log.name).read_text())
                raise

    def measure(self, workload: Workload, name: str) -> list[Sample]:
        """One sample for each row of the workload."""
        with ExitStack() as stack:
            if name == BUCKET:
                side = Objects(self.far)
            else:
                side = Folder(stack.enter_context(self.mount(name, workload.promise, self.far)))
            # This side must not pay for the pages that the last one has left to the kernel.
            os.sync()
            if workload.promise is Promise.READS:
                return [self.read(workload, name, side) for _ in workload.rows()]
            return [self.write(workload, name, side)]

    def read(self, workload: Workload, name: str, side: Side) -> Sample:
        before, began = self.requests.value, time.perf_counter()
        found = workload.work(side)
        sample = Sample(workload.amount / (time.perf_counter() - began), self.requests.value - before)
        if found != workload.expected:
            sys.exit(f"{workload.title}: {name} gave {found} instead of {workload.expected}")
        return sample

    def write(self, workload: Workload, name: str, side: Side) -> Sample:
        """Also checks that the bucket has the bytes: at once if that is the promise, and otherwise in the end."""

        def stored_bytes() -> int:
            return sum(self.near.sizes(JUICEFS_VOLUME if name == "JuiceFS" else directory))

        side.mkdir(directory := f"written-{os.urandom(4).hex()}")
        wanted, before = stored_bytes() + workload.expected, self.requests.value
        taken = seconds(workload.work, side, directory)
        deadline = time.monotonic() + (UPLOAD_TIMEOUT if workload.promise is Promise.SPOOLED else 0)
        while stored_bytes() < wanted:
            if time.monotonic() > deadline:
                sys.exit(f"{workload.title}: the bucket lacks bytes that {name} has promised")
            time.sleep(0.5)
        # The mount may still send requests that belong to these files.
        seen = None
        while seen != (seen := self.requests.value):
            time.sleep(SILENCE)
        return Sample(workload.amount / taken, self.requests.value - before)


def sides_of(promise: Promise, programs: dict[str, str]) -> list[str]:
    return [name for name in programs if promise in MODES[name]] + [BUCKET] * (promise is not Promise.SPOOLED)


def measure(programs: dict[str, str], data: Data, rounds: int) -> figures_page.Results:
    results = defaultdict(lambda: defaultdict(list))
    workloads = reads(data) + writes(data, Promise.STORED) + writes(data, Promise.SPOOLED)
    for number in range(rounds):
        with ExitStack() as stack:
            current = Round(stack, programs, data)
            for workload in workloads:
                for name in in_turns(sides_of(workload.promise, programs), number):
                    for row, sample in zip(workload.rows(), current.measure(workload, name)):
                        results[row][name].append(sample)
                        print(f"round {number + 1}: {row.title}: {name}: {sample.speed:,.0f} {row.unit}/s", flush=True)
    return results


def circumstances() -> str:
    commit = subprocess.check_output(["git", "describe", "--always", "--dirty", "--exclude=*"], cwd=PROJECT, text=True)
    processor = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return (
        f"Measured on {datetime.date.today()} with a `{Path(os.environ['CITIUS_BIN']).parent.name}` build of commit "
        f"{commit.strip()}, on {len(os.sched_getaffinity(0))} cores ({processor[1] if processor else os.uname().machine}), "
        f"Linux {os.uname().release.split('-')[0]}, {'as' if os.geteuid() == 0 else 'without'} root."
    )


def folder_part(options: argparse.Namespace, output: Path, measured: str) -> Text:
    def version(program: str) -> str:
        printed = subprocess.run([program, "--version"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        return re.search(r"\d+\.\d+\S*", printed.stdout)[0]

    programs = {CITIUS: os.environ["CITIUS_BIN"]}
    programs |= {name: program for name in PEERS if (program := getattr(options, name))}
    described = figures_page.Run(
        measured=measured,
        bucket=f"adds {STORE_DELAY * 1000:.0f} ms to each response and limits a connection to "
        f"{CONNECTION_BYTES_PER_SECOND / 1e6:.0f} MB/s",
        metadata_age=METADATA_AGE,
        rounds=options.rounds,
        versions={name: version(program) for name, program in programs.items()},
        modes={name: {promise.value: flags for promise, flags in MODES[name].items()} for name in programs},
    )
    with tempfile.TemporaryDirectory() as folder:
        results = measure(programs, Data(Path(folder), options.scale), options.rounds)
    (output / "perf/figures.svg").write_text(figures_page.chart(results))
    return figures_page.folder_text(results, described)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in PEERS:
        parser.add_argument(f"--{name.lower()}", dest=name, metavar="PROGRAM", help=f"also measure {name}")
    parser.add_argument("--rounds", type=int, default=ROUNDS_MIN, help="at least %(default)s, unless with --output")
    parser.add_argument("--scale", type=float, default=1, help="multiplies all sizes; try the command with 0.02")
    parser.add_argument("--stretch", type=float, default=8, help="slows the link of `transfers`; default: %(default)s")
    parser.add_argument("--output", type=Path, metavar="DIR", help="write copies of the pages below this folder")
    options = parse_options(parser, list(PACKAGES))
    # These fail now, and not after a measurement.
    if options.rounds < (1 if options.output else ROUNDS_MIN):
        parser.error(f"a median needs at least {ROUNDS_MIN} rounds")
    if missing := [name for part in options.only for name in PACKAGES[part] if not importlib.util.find_spec(name)]:
        parser.error(f"these packages are missing: {', '.join(missing)}")
    if "table" in options.only and not Path(os.environ["CITIUS_BIN"]).with_name("libcitius.so").exists():
        parser.error("the part `table` needs libcitius.so beside the program: build citius-c")
    output, measured = options.output or PROJECT, circumstances()
    (output / "perf").mkdir(parents=True, exist_ok=True)
    pages = {name: (PROJECT / name).read_text() for name in ("perf/figures.md", "README.md")}
    parts = {
        "folder": partial(folder_part, options, output),
        "transfers": partial(figures_transfers.part, options.scale, options.stretch, options.rounds),
        "table": partial(figures_table.part, options.scale, options.rounds),
    }
    for part in options.only:
        text = parts[part](measured)
        for name, content in zip(pages, [text.section, text.headline]):
            pages[name] = with_part(pages[name], part, content)
            (output / name).write_text(pages[name])


if __name__ == "__main__":
    main()
