#!/usr/bin/env python3
"""Measures everyday work on a bucket that is far away, with default settings, beside other ways to it. CITIUS_BIN names the program.

    citius-perf distant [--only read,walk] [--rclone PROGRAM] [--peer NAME=COMMAND]

The bucket is SeaweedFS behind a proxy that adds 20 ms to each response, limits a connection to 90 MB/s and counts requests. Needs the
packages citius, boto3 and pyarrow, and root; the part `spark` also Java and `cargo build --release -p citius-c`.
A side whose reads are slow stops after --seconds, and its speed is that of this part.
"""

import argparse
import json
import multiprocessing
import os
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import citius
import writes
from mount import FILE_BYTES, MIB, QUIET_INTERVAL, STORE_DELAY, seconds, write_in_order
from s3 import client
from servers import CONNECTION_BYTES_PER_SECOND, START_TIMEOUT, citius_local, delayed, seaweedfs
from spark_jobs import SPARK_3, submit

RANGES_IN_FLIGHT, RANGE_BYTES, WRITTEN_FILES = 12, 16 * MIB, 1000
REMOTE_READER = """
import citius, socket, sys, time
socket.sethostname(sys.argv[1])
with citius.connect().open("/far/large/0") as file:
    buffer, began = bytearray(1 << 20), time.perf_counter()
    while file.readinto(buffer):
        pass
print(time.perf_counter() - began)
"""


class Rig:
    """The bucket, a copy on tmpfs, and a cluster that has the bucket at /far."""

    def __init__(self, stack: ExitStack, options: argparse.Namespace):
        self.options, self.requests, self.copies = options, multiprocessing.Value("q"), multiprocessing.Value("q")
        self.folder, self.tmpfs = [
            Path(stack.enter_context(tempfile.TemporaryDirectory(dir=top))) for top in (None, "/dev/shm")
        ]
        self.near = stack.enter_context(seaweedfs(self.folder))
        self.bucket = stack.enter_context(
            delayed(self.near, STORE_DELAY, CONNECTION_BYTES_PER_SECOND, requests=self.requests, copies=self.copies)
        )
        self.boto3, self.stack = client(self.bucket, RANGES_IN_FLIGHT), stack.enter_context(ExitStack())
        # No ACLs, as in every new bucket at Amazon. With them, each copy takes a request more.
        ownership = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
        self.boto3.put_bucket_ownership_controls(Bucket=self.bucket.name, OwnershipControls=ownership)

    def restart(self, memory_mib: int = 2048) -> None:
        """Ends the cluster and all mounts, so that nothing is cached, and no background work is counted for the next side."""
        self.stack.close()
        self.scratch = Path(self.stack.enter_context(tempfile.TemporaryDirectory(dir=self.folder)))
        self.citius = self.stack.enter_context(citius_local(self.scratch, memory_mib, "--hugepage-pool=false"))
        self.citius.mount("/far", self.bucket, sync_interval=None)
        self.client = citius.connect()

    def upload(self, directory: str) -> None:
        self.restart()
        self.citius.mount("/near", self.near)
        self.citius.run("cp", "--recursive", f"file:{self.tmpfs}/{directory}", "/near/")
        os.sync()
        self.restart()

    def files(self, directory: str, count: int, length: int, directories: int = 1) -> list[str]:
        names = sorted(f"{directory}/{number % directories:03}/{number:06}" for number in range(count))
        for name in names:
            (self.tmpfs / name).parent.mkdir(parents=True, exist_ok=True)
            (self.tmpfs / name).write_bytes(os.urandom(length))
        self.upload(directory)
        return names

    def mounts(self) -> Iterable[tuple[str, Path]]:
        """Each file system in turn, freshly mounted."""
        bucket, commands = self.bucket, {"citius fuse": '"$CITIUS_BIN" --quiet fuse --path=/far "$DIR"'}
        if self.options.rclone:
            remote = ":s3,provider=Other,env_auth,endpoint='$AWS_ENDPOINT_URL':$BUCKET"
            commands["rclone mount"] = (
                f'{self.options.rclone} mount -q --vfs-cache-mode=full --cache-dir="$DIR.cache" "{remote}" "$DIR"'
            )
        for name, command in {**commands, **dict(peer.split("=", 1) for peer in self.options.peer)}.items():
            self.restart()
            (top := self.scratch / "mount").mkdir()
            variables = {
                "AWS_ENDPOINT_URL": bucket.endpoint,
                "AWS_ACCESS_KEY_ID": bucket.key,
                "AWS_SECRET_ACCESS_KEY": bucket.secret,
            }
            variables |= {"BUCKET": bucket.name, "DIR": str(top)}
            process = self.stack.enter_context(
                subprocess.Popen(f"exec {command}", shell=True, env=os.environ | variables)
            )
            self.stack.callback(process.terminate)
            deadline = time.monotonic() + START_TIMEOUT
            while not top.is_mount():
                assert process.poll() is None and time.monotonic() < deadline, f"{name} does not mount"
                time.sleep(0.05)
            yield name, top
        self.restart()
        yield "tmpfs", self.tmpfs

    def measure(self, workload: str, side: str, step: Callable, items: list, files_per_item: int = 1) -> None:
        before, began, done = self.requests.value, time.perf_counter(), 0
        for item in items:
            step(item)
            done += files_per_item
            if not side.startswith("citius") and time.perf_counter() - began > self.options.seconds:
                break
        row(
            workload,
            side,
            f"{done / (time.perf_counter() - began):,.0f} files/s",
            f"{self.requests.value - before:,} for {done:,} files",
        )

    def read(self, name: str) -> None:
        with self.client.open(f"/far/{name}") as file:
            file.read()

    def get(self, name: str, **arguments: str) -> None:
        self.boto3.get_object(Bucket=self.bucket.name, Key=name, **arguments)["Body"].read()


def row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def read(rig: Rig) -> None:
    names = rig.files("small", rig.options.small_files, FILE_BYTES)
    for order, items in ("in order", names), ("shuffled", random.Random(1).sample(names, len(names))):
        workload = f"cold files of 100 KB, {order}"
        for side, top in rig.mounts():
            rig.measure(workload, side, lambda name: (top / name).read_bytes(), items)
        rig.measure(workload, "boto3", rig.get, items)
        rig.measure(workload, "citius", rig.read, items)
    rig.measure("the same, cached", "citius", rig.read, items)
    before = rig.requests.value
    time.sleep(60)
    row("a pause of a minute", "citius", "", str(rig.requests.value - before))
    rig.measure("the same, a minute later", "citius", rig.read, items)


def walk(rig: Rig) -> None:
    def by_citius(path: str) -> None:
        [by_citius(entry.path) for entry in rig.client.list(path) if entry.is_directory]

    count = len(rig.files("tree", rig.options.listed_files, 1, rig.options.listed_files // 100))
    for side, top in rig.mounts():
        for state in "cold", "again":
            rig.measure(f"walk, {state}", side, lambda path: list(os.walk(path)), [top / "tree"], count)
    rig.measure(
        "walk, cold",
        "boto3",
        list,
        [rig.boto3.get_paginator("list_objects_v2").paginate(Bucket=rig.bucket.name, Prefix="tree/")],
        count,
    )
    for state in "cold", "again":
        rig.measure(f"walk, {state}", "citius", by_citius, ["/far/tree"], count)


def write(rig: Rig) -> None:
    def by_citius(write_type: str, name: str) -> None:
        with rig.client.open(f"/far/{write_type}/{name}", "wb", write_type=write_type) as file:
            file.write(content)

    # The first write into a bucket waits for its volumes.
    rig.files("first", 1, MIB)
    workload, content, names = "write of 4 KiB", os.urandom(4096), [f"{number:03}" for number in range(WRITTEN_FILES)]
    for side, top in rig.mounts():
        (top / side).mkdir()
        rig.measure(workload, side, lambda name: (top / side / name).write_bytes(content), names)
    rig.measure(
        workload,
        "boto3",
        lambda name: rig.boto3.put_object(Bucket=rig.bucket.name, Key=f"boto3/{name}", Body=content),
        names,
    )
    for write_type in "cache-through", "async-through":
        rig.citius.run("mkdir", f"/far/{write_type}")
        rig.measure(workload, f"citius, {write_type}", partial(by_citius, write_type), names)


def trees(rig: Rig) -> None:
    rig.files("before-trees", 1, MIB)
    rig.stack.close()
    writes.compare(rig.bucket, rig.requests, rig.options)


def rename(rig: Rig) -> None:
    def move(source: str, target: str) -> None:
        rig.client.rename(f"/far/{source}", f"/far/{target}")

    names = rig.files("renamed", 200, FILE_BYTES)
    [rig.read(name) for name in names]
    rig.measure("first rename, which probes the store", "citius", lambda name: move(name, f"{name}.new"), names[:1])
    rig.measure("rename of a file", "citius", lambda name: move(name, f"{name}.new"), names[1:21])
    rig.measure("rename of a directory", "citius", partial(move, "renamed/000"), ["renamed/new"], len(names))
    names = [entry.path.removeprefix("/far/") for entry in rig.client.list("/far/renamed/new")]
    rig.measure("reading what was renamed", "citius", rig.read, names)
    rig.measure("delete", "citius", lambda name: rig.client.delete(f"/far/{name}"), names[:20])


def spark(rig: Rig) -> None:
    rig.files("before-spark", 1, MIB)
    sides = {"S3A": f"s3a://{rig.bucket.name}/by-s3a false", "citius": "citius:///far/copied false"}
    for side, arguments in {**sides, "citius, upload at commit": "citius:///far/uploaded true"}.items():
        rig.restart()
        requests, copies = rig.requests.value, rig.copies.value
        taken = float(
            submit(rig.scratch, Path(rig.citius.program), rig.bucket, SPARK_3, "Write", arguments.split()).split()[-1]
        )
        counts = f"{rig.requests.value - requests}, with {rig.copies.value - copies} copies"
        row("Spark writes 8 files", side, f"{taken * 1000:,.0f} ms", counts)
        if side != "S3A":
            parts = [
                entry.path.removeprefix("/far/")
                for entry in rig.client.list(arguments.split()[0].removeprefix("citius://"))
            ]
            rig.measure("reading its output", side, rig.read, parts)


def events(rig: Rig) -> None:
    """SeaweedFS has no events in the format of S3, so this script sends them."""

    def until_seen(length: int) -> None:
        event = {"eventName": "ObjectCreated:Put", "s3": {"object": {"key": name}}}
        urllib.request.urlopen(url, json.dumps({"Records": [event]}).encode()).close()
        assert rig.client.stat(f"/far/{name}").size == length

    (name,), lags = rig.files("events", 1, 1), []
    rig.citius.run("mount", "rm", "/far")
    rig.citius.mount("/far", rig.bucket, sync_interval="1h")
    url = rig.citius.json("mount", "webhook", "/far")["url"]
    for length in range(2, 22):
        rig.read(name)
        rig.boto3.put_object(Bucket=rig.bucket.name, Key=name, Body=bytes(length))
        lags.append(seconds(partial(until_seen, length)))
    row("from an event to the new version, slowest of 20", "citius", f"{max(lags) * 1000:.0f} ms", "")
    before = rig.requests.value
    time.sleep(60)
    row("an idle minute with a sync interval of an hour", "citius", "", str(rig.requests.value - before))


def sequential(rig: Rig) -> None:
    def by_citius(host: str) -> float:
        rig.restart()
        return float(subprocess.check_output(["unshare", "--uts", sys.executable, "-c", REMOTE_READER, host]))

    def by_boto3() -> float:
        ranges = [f"bytes={start}-{start + RANGE_BYTES - 1}" for start in range(0, mib * MIB, RANGE_BYTES)]
        with ThreadPoolExecutor(RANGES_IN_FLIGHT) as threads:
            return seconds(lambda: list(threads.map(lambda part: rig.get("large/0", Range=part), ranges)))

    (rig.tmpfs / "large").mkdir()
    write_in_order(open, rig.tmpfs / "large/0", mib := rig.options.large_mib)
    rig.upload("large")
    sides = {
        "citius, on its host": partial(by_citius, os.uname().nodename),
        "citius, on another": partial(by_citius, "other"),
    }
    medians(
        rig,
        "cold sequential read",
        {**sides, f"boto3, {RANGES_IN_FLIGHT} ranges": by_boto3},
        lambda taken: f"{mib / taken:,.0f} MiB/s",
    )


def medians(rig: Rig, workload: str, sides: dict[str, Callable[[], float]], show: Callable[[float], str]) -> None:
    def once(side: Callable[[], float]) -> tuple[float, int]:
        before = rig.requests.value
        return side(), rig.requests.value - before

    for name, samples in zip(sides, zip(*[list(map(once, sides.values())) for _ in range(rig.options.rounds)])):
        taken, requests = statistics.median_low(samples)
        row(workload, name, show(taken), str(requests))


def scan(rig: Rig) -> None:
    # They start threads, so they are imported after the proxy has forked.
    import pyarrow.compute
    import pyarrow.fs
    import pyarrow.parquet
    from citius.filesystem import CitiusFileSystem

    def timed(top: str, system) -> float:
        return seconds(
            lambda: pyarrow.parquet.read_table(f"{top}/table", columns=["c2", "c9", "c15"], filesystem=system)
        )

    def cold() -> float:
        rig.citius.run("free", "/far/table")
        time.sleep(QUIET_INTERVAL)
        return timed("/far", own)

    (rig.tmpfs / "table").mkdir()
    table = pyarrow.table({f"c{column}": pyarrow.compute.random(400_000) for column in range(20)})
    for number in range(8):
        pyarrow.parquet.write_table(
            table, rig.tmpfs / f"table/{number}.parquet", row_group_size=50_000, use_dictionary=False
        )
    rig.upload("table")
    bucket, own = rig.bucket, CitiusFileSystem(skip_instance_cache=True)
    s3 = pyarrow.fs.S3FileSystem(
        endpoint_override=bucket.endpoint, access_key=bucket.key, secret_key=bucket.secret, region=bucket.region
    )
    sides = {
        "citius, cold": cold,
        "straight from S3": partial(timed, bucket.name, s3),
        "citius, cached": partial(timed, "/far", own),
    }
    medians(
        rig,
        "pyarrow scans 3 of 20 columns",
        {**sides, "tmpfs": partial(timed, str(rig.tmpfs), None)},
        lambda taken: f"{taken * 1000:.0f} ms",
    )


def epochs(rig: Rig) -> None:
    """Hits do not depend on the distance, so the bucket is near."""
    names, order = rig.files("epochs", 640 * MIB // 256_000, 256_000), random.Random(1)
    for percent in 20, 50, 80:
        rig.restart(640 * percent // 100)
        rig.citius.mount("/near", rig.near, sync_interval=None)
        fetched = []
        for _ in range(3):
            [rig.client.open(f"/near/{name}").read() for name in order.sample(names, len(names))]
            time.sleep(QUIET_INTERVAL)
            fetched.append(rig.citius.json("cluster")["totals"]["fetched_bytes"] / 256_000)
        hits = [f"{1 - (after - before) / len(names):.0%}" for before, after in zip(fetched, fetched[1:])]
        row(f"shuffled epochs, {percent}% fit", "citius", f"{' and '.join(hits)} hits in the second and third", "")


def sizes(rig: Rig) -> None:
    for length in 17_000, 50_000, 300_000, 1_100_000, 2_200_000, 8_500_000:
        names = rig.files(f"size-{length}", 100_000_000 // length, length)
        [rig.read(name) for name in names]
        time.sleep(QUIET_INTERVAL)
        used = rig.citius.json("cluster")["tiers"][0]["used_bytes"]
        row(f"memory for files of {length // 1000:,} KB", "citius", f"{used / length / len(names):.2f}x their size", "")


def main() -> None:
    parts = {
        part.__name__: part
        for part in [read, walk, write, trees, rename, spark, sequential, scan, epochs, sizes, events]
    }
    parser = argparse.ArgumentParser(
        "citius-perf distant", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", default=",".join(parts), metavar="PARTS", help="default: %(default)s")
    parser.add_argument("--rclone", metavar="PROGRAM", help="also measure `rclone mount --vfs-cache-mode full`")
    about = "also measure a command that shows $BUCKET of $AWS_ENDPOINT_URL at $DIR until it gets SIGTERM"
    parser.add_argument("--peer", action="append", default=[], metavar="NAME=COMMAND", help=about)
    parser.add_argument("--before", metavar="PROGRAM", help="also measure the mounts of this build in the part `trees`")
    for name, default in {
        "rounds": 3,
        "source-files": 2000,
        "seconds": 4,
        "small-files": 5000,
        "listed-files": 20_000,
        "large-mib": 1024,
    }.items():
        parser.add_argument(f"--{name}", type=int, default=default, metavar="N", help="default: %(default)s")
    options = parser.parse_args()
    chosen = [parts.get(name) or parser.error(f"there is no part {name}") for name in options.only.split(",")]
    if not all("=" in peer for peer in options.peer):
        parser.error("--peer takes NAME=COMMAND")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print("| workload | by | result | requests |\n|---|---|--:|--:|", flush=True)
    with ExitStack() as stack:
        rig = Rig(stack, options)
        for part in chosen:
            part(rig)


if __name__ == "__main__":
    main()
