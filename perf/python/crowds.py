#!/usr/bin/env python3
"""Measures what crowds cost: cold reads in flight for their process, and idle clients for a master. CITIUS_BIN names the program.

    perf/python/crowds.py [--reads 2000] [--clients 10000] [--rounds 3]

Needs the package `citius` and fsspec. The bucket does not answer while the cold reads are in flight. Each idle client has a lease.
"""

import argparse
import asyncio
import multiprocessing
import os
import resource
import signal
import statistics
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import citius
import fsspec
from servers import citius_local, citius_master, delayed, seaweedfs

FILE_BYTES, IDLE_SECONDS = 4096, 30


async def cached_read_seconds(files) -> float:
    seconds = []
    for _ in range(2000):
        began = time.perf_counter()
        await files._cat_file("/s3/cached")
        seconds.append(time.perf_counter() - began)
    return statistics.median(seconds)


async def read_beside_cold_reads(proxy: int) -> None:
    files = fsspec.filesystem("citius", asynchronous=True)
    paths, alone = await files._ls("/s3/cold", detail=False), await cached_read_seconds(files)
    os.kill(proxy, signal.SIGSTOP)
    reads = [asyncio.create_task(files._cat_file(path)) for path in paths]
    await asyncio.sleep(1)
    beside, threads = await cached_read_seconds(files), len(os.listdir("/proc/self/task"))
    in_flight = sum(not read.done() for read in reads)
    os.kill(proxy, signal.SIGCONT)
    assert set(await asyncio.gather(*reads)) == {bytes(FILE_BYTES)}
    print(f"| {in_flight} | {threads} | {alone * 1e6:.0f} | {beside * 1e6:.0f} | {beside / alone:.2f} |", flush=True)


def usage(home: Path) -> tuple[float, int]:
    """CPU seconds and resident bytes of a server."""
    fields = Path(f"/proc/{(home / 'lock').read_text().strip()}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK"), int(fields[21]) * resource.getpagesize()


def measure_idle_clients(home: Path, count: int) -> None:
    bytes_before, clients = usage(home)[1], []
    for _ in range(count):
        clients.append(citius.connect())
        clients[-1].stat("/s3/cached")
    seconds_before = usage(home)[0]
    time.sleep(IDLE_SECONDS)
    seconds, resident = usage(home)
    load, kb_each = (seconds - seconds_before) / IDLE_SECONDS, (resident - bytes_before) / count / 1000
    print(f"\n{count} idle clients: {load:.1%} of a core, {kb_each:.1f} KB each")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--reads", type=int, default=2000)
    parser.add_argument("--clients", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        bucket = stack.enter_context(seaweedfs(folder))
        with delayed(bucket, 0) as proxied, citius_local(folder, 256) as server:
            server.mount("/s3", proxied)
            paths = ["/s3/cached", *(f"/s3/cold/{number}" for number in range(arguments.reads))]
            fsspec.filesystem("citius").pipe(dict.fromkeys(paths, bytes(FILE_BYTES)))
            print(
                "| cold reads in flight | threads | cached read alone, µs | beside them, µs | ratio |\n|--:|--:|--:|--:|--:|"
            )
            for _ in range(arguments.rounds):
                server.run("free", "/s3/cold")
                asyncio.run(read_beside_cold_reads(multiprocessing.active_children()[0].pid))
        with citius_master(Path(tempfile.mkdtemp(dir=folder))) as master:
            master.mount("/s3", bucket)
            measure_idle_clients(master.home, arguments.clients)


if __name__ == "__main__":
    main()
