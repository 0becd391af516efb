#!/usr/bin/env python3
"""Measures each operation through each interface, beside the bucket's usual client. CITIUS_BIN names the program.

    perf/python/matrix.py [--interfaces fsspec,command] [--operations "read,copy all"] [--seed 1] [--trace]

Needs the packages citius and s3fs. The interface `command` also needs s5cmd, `folder` FUSE and rclone, and `hadoop` and `java`
a JDK and the jar that CITIUS_JAR names. `c` needs the package awscrt and libcitius.so, and `object_store` citius-perf; both
files are expected beside the program. The bucket is a stand-in. Each measurement gets files of its own, and checks its result.
"""

import argparse
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from matrix_clients import LINE, OFFSETS, RANGE_BYTES
from measuring import children, usage
from memory_bucket import MemoryBucket, Request, served
from servers import PROJECT, citius_local
from spark_jobs import libraries
from writes import mounted

SCALES = 1, 10
COLD_RATIO_MIN, CACHED_RATIO_MIN, GROWTH_MAX = 0.9, 2, 12
# New objects show in Citius after this time.
FRESHNESS_SECONDS = 1.1
Files = dict[str, int]


@dataclass(frozen=True)
class Row:
    """An operation on a tree of `count` files. At a larger scale there are more, or the one file of a single call is longer."""

    operation: str
    is_bulk: bool
    count: int = 10
    file_bytes: int = 100_000
    per_directory: int | None = 10

    @property
    def name(self) -> str:
        return self.operation + " all" * (self.is_bulk and self.operation not in ("list", "glob", "walk"))


ROWS = [
    Row("list", True, 200, 10, None),
    *(Row(operation, True, 100, 10) for operation in ("glob", "walk")),
    *(Row("ranges", is_bulk, file_bytes=1_000_000) for is_bulk in (False, True)),
    Row("append", False),
    *(
        Row(operation, is_bulk)
        for operation in ("stat", "read", "write", "copy", "rename", "delete", "load", "pin")
        for is_bulk in (False, True)
    ),
]
# The number that a program must answer, from the files of its call.
SEEN: dict[str, Callable[[Files], int]] = {
    **dict.fromkeys(["stat", "read"], lambda files: sum(files.values())),
    **dict.fromkeys(["list", "walk"], len),
    "glob": lambda files: sum(Path(name).name.startswith("a") for name in files),
    "ranges": lambda files: len(files) * len(OFFSETS) * RANGE_BYTES,
}


class Tree(NamedTuple):
    top: str
    target: str
    files: Files
    called: Files
    made_at: float

    def after(self, operation: str) -> Files:
        """The objects that the bucket must have in the end."""
        others = {name: size for name, size in self.files.items() if name not in self.called}
        new = {name.replace(self.target, f"{self.target}-new"): size for name, size in self.called.items()}
        longer = {name: size + len(LINE) for name, size in self.called.items()}
        changed = {"write": self.called | new, "copy": self.called | new, "rename": new, "delete": {}, "append": longer}
        return others | changed.get(operation, self.called)


class Sample(NamedTuple):
    seconds: float
    cpu_seconds: float
    memory_mib: int
    requests: int
    in_a_row: int


class Cell(NamedTuple):
    name: str
    baseline: Sample
    cold: Sample
    cached: Sample

    def __str__(self) -> str:
        def column(field: str, scale: int = 1) -> str:
            return " / ".join(f"{getattr(sample, field) * scale:.0f}" for sample in self[1:])

        ratios = [f"{self.baseline.seconds / sample.seconds:.2f}x" for sample in (self.cold, self.cached)]
        columns = [column("seconds", 1000), column("cpu_seconds", 1000), *map(column, Sample._fields[2:])]
        return f"| {' | '.join([self.name, *ratios, *columns])} |"


class Program(NamedTuple):
    process: subprocess.Popen[str]
    # Its servers, whose CPU and memory count too.
    pids: list[int]


def in_a_row(requests: list[Request]) -> int:
    """The length of the longest chain in which each request began after the previous one had ended."""
    count, end = 0, 0.0
    for request in sorted(requests, key=lambda request: request.ended):
        if request.began >= end:
            count, end = count + 1, request.ended
    return count


class Rig:
    def __init__(self, stack: ExitStack, options: argparse.Namespace):
        self.stack, self.options, self.trees = stack, options, 0
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.store = MemoryBucket(options.delay)
        self.bucket = stack.enter_context(served(self.store))
        self.citius = stack.enter_context(citius_local(self.folder, 1024, "--hugepage-pool=false"))
        self.citius.mount(f"/{self.bucket.name}", self.bucket, sync_interval=None)
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]
        os.environ.update(AWS_ACCESS_KEY_ID=self.bucket.key, AWS_SECRET_ACCESS_KEY=self.bucket.secret)
        os.environ.update(AWS_REGION=self.bucket.region, AWS_EC2_METADATA_DISABLED="true")

    def start(self, command: list[str], pids: list[int], **variables: str) -> Program:
        pipe, environment = subprocess.PIPE, os.environ | variables
        process = self.stack.enter_context(
            subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=environment)
        )
        return Program(process, [process.pid, *pids])

    def programs(self, interface: str) -> tuple[Program, Program]:
        """The usual client of the bucket, and the program that goes through Citius."""
        python = [sys.executable, str(PROJECT / "perf/python/matrix_clients.py")]
        name, endpoint, server = self.bucket.name, self.bucket.endpoint, [self.citius.pid]
        match interface:
            case "fsspec":
                return self.start([*python, "s3fs", name, endpoint], []), self.start(
                    [*python, "fsspec", f"/{name}"], server
                )
            case "endpoint":
                printed = subprocess.check_output([self.citius.program, "s3", "env", "--json"])
                variables = {key.upper(): value for key, value in json.loads(printed).items()}
                own = self.start([*python, "s3fs", name, variables["AWS_ENDPOINT_URL"]], server, **variables)
                return self.start([*python, "s3fs", name, endpoint], []), own
            case "command":
                usual = self.start([*python, "s5cmd", f"s3://{name}", endpoint], [])
                return usual, self.start([*python, "citius", f"/{name}"], server)
            case "c":
                usual = self.start([*python, "awscrt", f"/{name}", endpoint], [])
                return usual, self.start([*python, "c", f"/{name}"], server)
            case "object_store":
                rust = [str(Path(self.citius.program).with_name("citius-perf")), "matrix", name]
                return self.start([*rust, endpoint], []), self.start(rust, server)
            case "folder":
                # With these settings a close stores the file, as it does in Citius.
                rclone = [
                    "rclone",
                    "mount",
                    "--quiet",
                    "--config=",
                    f":s3,provider=Other,list_version=2,env_auth,force_path_style:{name}",
                ]
                rclone += [
                    f"--s3-endpoint={endpoint}",
                    "--s3-no-check-bucket",
                    "--use-server-modtime",
                    "--dir-cache-time=1s",
                ]
                fuse = [self.citius.program, "--quiet", "fuse", f"--path=/{name}"]
                return self.in_folder([*python, "rclone"], rclone, []), self.in_folder(
                    [*python, "folder"], fuse, server
                )
        jars = [f"{libraries(pom)}/*" for pom in ("ffi/java/hadoop.xml", "ffi/java/tests/s3a-newest.xml")]
        java = ["java", "--enable-native-access=ALL-UNNAMED", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]
        java += [":".join([os.environ["CITIUS_JAR"], *jars]), str(PROJECT / "perf/java/Matrix.java")]
        s3a = [*java, "hadoop", f"s3a://{name}", f"fs.s3a.endpoint={endpoint}", "fs.s3a.path.style.access=true"]
        s3a += [f"fs.s3a.endpoint.region={self.bucket.region}", f"fs.s3a.buffer.dir={self.folder}"]
        own_way = {
            "hadoop": [*s3a, "fs.s3a.impl=org.citius.hadoop.CitiusFileSystem"],
            "java": [*java, "nio", f"citius:///{name}"],
        }
        return self.start(s3a, []), self.start(own_way[interface], server)

    def in_folder(self, program: list[str], mount: list[str], pids: list[int]) -> Program:
        top, before = self.folder / f"mount-{len(pids)}", children(os.getpid())
        self.stack.enter_context(mounted([*mount, str(top)], top, self.bucket))
        mounts = children(os.getpid()) - before
        return self.start([*program, str(top)], [*pids, *mounts])

    def plant(self, row: Row, scale: int) -> Tree:
        """Puts a tree into the bucket. Equal rows get equal names and sizes."""
        self.trees += 1
        top, chance, files = f"{self.trees}", random.Random(f"{self.options.seed} {row} {scale}"), {}
        for number in range(row.count * scale):
            directory = f"/{number // row.per_directory}" if row.per_directory else ""
            name = f"{top}/tree{directory}/{chance.choice('ab')}{chance.getrandbits(40):010x}"
            files[name] = round(row.file_bytes * chance.uniform(0.7, 1.3)) * (1 if row.is_bulk or number else scale)
        self.store.fill((name, bytes(size)) for name, size in files.items())
        target = f"{top}/tree" if row.is_bulk else next(iter(files))
        return Tree(top, target, files, files if row.is_bulk else {target: files[target]}, time.monotonic())

    def measure(self, program: Program, operation: str, tree: Tree) -> Sample | None:
        """Returns None if the program lacks the operation. Requests count until the bucket is quiet."""
        assert program.process.stdin and program.process.stdout
        with tempfile.TemporaryDirectory(dir=self.folder) as local:
            for name, size in tree.called.items() if operation == "write" else ():
                Path(local, name).parent.mkdir(parents=True, exist_ok=True)
                Path(local, name).write_bytes(bytes(size))
            self.store.answered.clear()
            (cpu_before, _), began = usage(*program.pids), time.monotonic()
            print(
                operation, tree.target, f"{local}/{tree.target}", *tree.called, file=program.process.stdin, flush=True
            )
            seen, ended = program.process.stdout.readline().strip(), time.monotonic()
        self.wait_until_quiet()
        (cpu_after, resident), requests = usage(*program.pids), list(self.store.answered)
        if operation == "pin" and seen != "-":
            self.citius.run("unpin", f"/{self.bucket.name}/{tree.target}")
        stored = {name: size for name, size in self.store.take(f"{tree.top}/").items() if not name.endswith("/")}
        if seen == "-":
            return None
        assert seen and stored == tree.after(operation), f"{operation} has failed"
        assert operation not in SEEN or int(seen) == SEEN[operation](tree.called), f"{operation} has seen {seen}"
        for request in sorted(requests) if self.options.trace else ():
            print(f"{(request.began - began) * 1000:7.0f} ms  {request.line}")
        print(end="\n" * self.options.trace)
        awaited = [request for request in requests if request.ended <= ended]
        return Sample(ended - began, cpu_after - cpu_before, resident >> 20, len(requests), in_a_row(awaited))

    def wait_until_quiet(self) -> None:
        count = -1
        while count != (count := self.store.requests.value):
            time.sleep(2 * self.options.delay)

    def cell(self, name: str, programs: tuple[Program, Program], row: Row, scale: int) -> Cell | None:
        usual, cold, cached = (self.plant(row, scale) for _ in range(3))
        # Without Citius, a program that wants the files nearby reads them.
        baseline = self.measure(programs[0], "read" if row.operation in ("load", "pin") else row.operation, usual)
        time.sleep(max(0, cached.made_at + FRESHNESS_SECONDS - time.monotonic()))
        if not (baseline and (first := self.measure(programs[1], row.operation, cold))):
            self.store.take(f"{cold.top}/"), self.store.take(f"{cached.top}/")
            return None
        self.citius.run("load", f"/{self.bucket.name}/{cached.top}")
        self.wait_until_quiet()
        second = self.measure(programs[1], row.operation, cached)
        return second and Cell(name, baseline, first, second)


def measure_column(rig: Rig, interface: str, rows: list[Row]) -> tuple[list[Cell], list[str]]:
    """Returns the cells, and the goals that they miss."""
    programs, cells, misses = rig.programs(interface), [], []
    # Programs load their code and connect, and Citius probes the store.
    for operation in "write", "rename", "append", "read":
        rig.cell("", programs, Row(operation, operation in ("write", "read")), 1)
    for row in rows:
        names = [f"{interface}: {row.name}, {scale}x" for scale in SCALES]
        found = [cell for name, scale in zip(names, SCALES) if (cell := rig.cell(name, programs, row, scale))]
        for cell in found:
            print(cell, flush=True)
            misses += [f"{cell.name}: cold"] * (cell.baseline.seconds < COLD_RATIO_MIN * cell.cold.seconds)
            # An answer that has asked the store is as fast as the rule of freshness allows.
            must_be_fast = row.operation in SEEN and not cell.cached.in_a_row
            misses += [f"{cell.name}: cached"] * (
                must_be_fast and cell.baseline.seconds < CACHED_RATIO_MIN * cell.cached.seconds
            )
        if found and found[-1].cold.seconds > GROWTH_MAX * found[0].cold.seconds:
            misses.append(f"{found[-1].name}: growth")
        cells += found
    return cells, misses


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--interfaces", default="fsspec,endpoint,command,folder,hadoop,java,c,object_store", help="default: %(default)s"
    )
    parser.add_argument("--operations", default=",".join(row.name for row in ROWS), help="default: %(default)s")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--delay", type=float, default=0.05, help="of the bucket, in seconds; default: %(default)s")
    parser.add_argument("--trace", action="store_true", help="print each request to the bucket")
    options = parser.parse_args()
    rows, cells, misses = [row for row in ROWS if row.name in options.operations.split(",")], [], []
    header = "| cell | cold | cached | ms | CPU, ms | memory, MiB | requests | in a row |\n|---" + "|--:" * 7 + "|"
    print(f"Ratios are speeds. Three figures are those of the baseline / Citius, cold / Citius, cached.\n\n{header}")
    for interface in options.interfaces.split(","):
        with ExitStack() as stack:
            column, missed = measure_column(Rig(stack, options), interface, rows)
        cells += column
        misses += missed
    worst = sorted(cells, key=lambda cell: cell.baseline.seconds / cell.cold.seconds)[:10]
    print("\nThe worst cold cells:\n", header, *worst, f"\n{len(misses)} missed goals: {'; '.join(misses)}", sep="\n")


if __name__ == "__main__":
    main()
