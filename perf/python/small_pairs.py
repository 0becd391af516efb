#!/usr/bin/env python3
"""Compares how two builds serve small cached files, with default settings. Needs root and boto3.

Each build has a cluster with two mounts. The builds take turns, and each round has files that no mount has seen.
"""

import argparse
import multiprocessing
import os
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import boto3
import botocore.config
from servers import Bucket, citius_local, seaweedfs
from writes import mounted

FILES, PROCESSES = 512, 8
SETS = {"tiny": 4096, "small": 100_000}
PAGES = {"256 KiB": (256 << 10, 48), "2 MiB": (2 << 20, 12)}
# Leases and connections have ended after this long without a call.
SETTLE_SECONDS, IDLE_SECONDS = 60, 30
# Runs in a process of its own, because each build needs its own package.
PYTHON_READS = """
import citius, random, sys, time
client = citius.connect()
client.stat(sys.argv[1])
began = time.perf_counter()
names = [entry.path for entry in client.list(sys.argv[1])]
for name in random.sample(names, len(names)):
    with client.open(name) as file:
        assert len(file.read()) == 4096
print(1e6 * (time.perf_counter() - began) / len(names))
"""
NAMES = [str(number) for number in random.Random(1).sample(range(FILES), FILES)]


def read(top: str, length: int, name: str) -> None:
    file = os.open(f"{top}/{name}", os.O_RDONLY)
    assert len(os.read(file, os.fstat(file).st_size)) == length
    os.close(file)


def store(top: str, content: bytes, name: str) -> None:
    file = os.open(f"{top}/{name}.tmp", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    assert os.write(file, content) == len(content)
    os.close(file)
    os.rename(f"{top}/{name}.tmp", f"{top}/{name}")


def miss(top: str, name: str) -> None:
    assert not os.access(f"{top}/{name}.json", os.F_OK)


def micros(action: Callable, names: list[str], first: Callable = lambda: None, each: Callable = map) -> float:
    """The mean time for each name, which includes its share of `first`."""
    began = time.perf_counter()
    first()
    list(each(action, names))
    return 1e6 * (time.perf_counter() - began) / len(names)


def s3_client(endpoint: str, key: str, secret: str):
    config = botocore.config.Config(signature_version="s3v4", region_name="us-east-1")
    return boto3.client("s3", endpoint_url=endpoint, aws_access_key_id=key, aws_secret_access_key=secret, config=config)


class Build:
    def __init__(self, stack: ExitStack, program: str, package: str | None, bucket: Bucket):
        os.environ["CITIUS_BIN"] = program
        self.program, self.package = program, package
        top = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.citius = stack.enter_context(citius_local(top, 1024, "--hugepage-pool=false"))
        self.citius.mount("/lake", bucket, sync_interval=None)
        self.citius.run("mount", "add", "/kv", "scratch:", "--size=96MiB")
        commands = {top / name: [program, "--quiet", "fuse", f"--spool-dir={top}", top / name] for name in "ab"}
        self.here, self.there = [stack.enter_context(mounted(command, at, bucket)) for at, command in commands.items()]
        names = ["AWS_ENDPOINT_URL", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]
        self.s3 = s3_client(*map(self.citius.json("s3", "env").get, names))

    def cpu_micros(self, command: str) -> float:
        """The CPU time of this build's processes that run `command`."""
        pids = subprocess.check_output(["pgrep", "-f", f"^{self.program} .*{command} "]).split()
        # This is how Linux numbers the CPU clock of a process.
        return 1e6 * sum(time.clock_gettime(~int(pid) << 3 | 2) for pid in pids)

    def measure(self, turn: int, pool) -> Iterator[tuple[str, float]]:
        self.citius.run("load", f"/lake/{turn}")
        tiny, small = [f"{self.here}/lake/{turn}/{name}" for name in SETS]
        yield "first read of 4 KiB, listed", micros(partial(read, tiny, 4096), NAMES, partial(os.listdir, tiny))
        yield "missing name, listed", micros(partial(miss, tiny), NAMES)
        in_parallel = micros(partial(read, small, SETS["small"]), NAMES, partial(os.listdir, small), pool.map)
        yield f"first read of 100 KB, {PROCESSES} processes", in_parallel
        for title, (length, count) in PAGES.items():
            os.mkdir(f"{self.here}/{(pages := f'kv/{turn}-{length}')}")
            yield f"store {title}", micros(partial(store, f"{self.here}/{pages}", os.urandom(length)), NAMES[:count])
            yield f"load {title}", micros(partial(read, f"{self.there}/{pages}", length), NAMES[:count])
        url = self.s3.generate_presigned_url("get_object", {"Bucket": "lake", "Key": f"{turn}/tiny/0"})
        _, _, host, target = url.split("/", 3)
        connection = socket.create_connection(host.split(":"))

        # Python's HTTP client would take as long as the endpoint.
        def get(_: str) -> None:
            connection.sendall(f"GET /{target} HTTP/1.1\r\nhost: {host}\r\n\r\n".encode())
            response = connection.recv(1 << 16)
            assert response.startswith(b"HTTP/1.1 200")
            while not response.endswith(bytes(4096)):
                response += connection.recv(1 << 16)

        get("")
        yield "endpoint: repeated GET of 4 KiB", micros(get, NAMES)
        if self.package:
            variables = {**os.environ, "PYTHONPATH": self.package, "CITIUS_HOME": str(self.citius.home)}
            command = [sys.executable, "-c", PYTHON_READS, f"/lake/{turn}/tiny"]
            yield "Python: first read of 4 KiB, listed", float(subprocess.check_output(command, env=variables))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before", type=os.path.abspath, help="the citius program to compare with")
    parser.add_argument("after", type=os.path.abspath, help="the citius program to measure")
    parser.add_argument("--packages", nargs=2, default=[None] * 2, metavar="DIR", help="with their Python packages")
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args()
    with ExitStack() as stack:
        pool = stack.enter_context(multiprocessing.get_context("fork").Pool(PROCESSES))
        bucket = stack.enter_context(seaweedfs(Path(stack.enter_context(tempfile.TemporaryDirectory()))))
        put = partial(s3_client(bucket.endpoint, bucket.key, bucket.secret).put_object, Bucket=bucket.name)
        keys = [(turn, kind, name) for turn in range(options.rounds) for kind in SETS for name in NAMES]
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(lambda key: put(Key="/".join(map(str, key)), Body=bytes(SETS[key[1]])), keys))
        builds = [Build(stack, *build, bucket) for build in zip((options.before, options.after), options.packages)]
        times = defaultdict(lambda: {build: [] for build in builds})
        for turn in range(options.rounds):
            for build in builds[:: 1 if turn % 2 else -1]:
                for title, time_for_each in build.measure(turn, pool):
                    times[title][build].append(time_for_each)
        time.sleep(SETTLE_SECONDS)
        idle = {(command, build): build.cpu_micros(command) for command in ("fuse", "local") for build in builds}
        time.sleep(IDLE_SECONDS)
        for (command, build), before in idle.items():
            times[f"CPU for an idle second: `{command}`"][build].append(
                (build.cpu_micros(command) - before) / IDLE_SECONDS
            )
    print("| for each file | before, µs | after, µs | speed |\n|---|--:|--:|--:|")
    for title, samples in times.items():
        before, after = map(statistics.median, samples.values())
        print(f"| {title} | {before:,.0f} | {after:,.0f} | {before / after:.2f}x |")


if __name__ == "__main__":
    main()
