#!/usr/bin/env python3
"""Measures the memory that Citius takes as its work grows. Needs root, and the packages citius and fsspec.

    CITIUS_BIN=target/release/citius unshare --mount perf/python/footprint.py [--only idle names] [--scale 0.1]

idle     `citius local --fuse` without work.
names    a mount and a master that have walked a million names, with a sync interval of an hour.
sizes    cached files of several sizes.
reads    2,000 cold reads in flight in one process, while the bucket does not answer.
clients  a master with 10,000 idle clients, each with a lease.
volumes  100 volumes on a node, beside a `citius fuse` for each. The bucket is 20 ms away.
crowd    500 processes that start at once, and each read and write small files. The bucket is 20 ms away.
mkdirs   the same, but each process first makes its directory with `mkdir -p`, as 49 others do.
"""

import argparse
import asyncio
import multiprocessing
import os
import re
import resource
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, MutableSequence
from contextlib import ExitStack
from pathlib import Path

import citius
import csi
import fsspec
from measuring import (
    FILE_BYTES,
    MIB,
    QUIET_INTERVAL,
    STORE_DELAY,
    children,
    drop_caches,
    family,
    row,
    run_parts,
    seconds,
    usage,
)
from memory_bucket import MemoryBucket, served
from servers import Bucket, citius_local, citius_master, delayed, seaweedfs
from writes import mounted

NAMES, FLAT_NAMES, SETTLING_SECONDS = 1_000_000, 200_000, 7
SIZES, BYTES_OF_EACH_SIZE = [17_000, 50_000, 300_000, 1_100_000, 2_200_000, 8_500_000], 100_000_000
READS, READ_BYTES, CLIENTS, IDLE_SECONDS = 2000, 4096, 10_000, 30
CROWD, CROWD_FILES, CROWD_DIRECTORIES, CROWD_TURNS, CROWD_SECONDS_MAX = 500, 200, 10, 4, 600
VOLUMES, VOLUMES_PER_BASELINE = 100, 10


def scaled(count: int, options: argparse.Namespace) -> int:
    return max(2, round(count * options.scale))


def with_objects(stack: ExitStack, keys: list[str], length: int, delay: float = 0) -> tuple[Path, MemoryBucket, Bucket]:
    """A new folder, and a stand-in for a bucket: no real server takes so many objects quickly."""
    store, content = MemoryBucket(delay), bytes(length)
    store.fill((key, content) for key in keys)
    return Path(stack.enter_context(tempfile.TemporaryDirectory())), store, stack.enter_context(served(store, True))


def memory_of(pid: int, field: str) -> int:
    """Bytes of a process and its descendants. The file in which a mount saves its nodes counts too."""
    time.sleep(SETTLING_SECONDS)
    processes = [Path(f"/proc/{member}") for member in family(pid)]
    kib = sum(
        int(re.search(rf"^{field}: +(\d+)", (process / "smaps_rollup").read_text(), re.MULTILINE)[1])
        for process in processes
    )
    saved = [file.stat().st_blocks * 512 for file in (processes[0] / "fd").iterdir() if "memfd:" in os.readlink(file)]
    return (kib << 10) + sum(saved)


def idle(stack: ExitStack, _: argparse.Namespace) -> None:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    local = stack.enter_context(citius_local(folder, 4096, f"--fuse={folder}/mount", keep_memory="1s"))
    stack.callback(subprocess.run, ["umount", f"{folder}/mount"], check=True)
    os.listdir(f"{folder}/mount")
    sizes = [f"{field} {memory_of(local.pid, field) / MIB:.0f} MiB" for field in ("Pss", "Rss")]
    row("idle `citius local --fuse`", ", ".join(sizes))


def names(stack: ExitStack, options: argparse.Namespace) -> None:
    count, flat = scaled(NAMES, options), [f"flat/{number:08}.jpg" for number in range(scaled(FLAT_NAMES, options))]
    tree = [f"tree/{number // 1000:04}/{number:08}.jpg" for number in range(count)]
    folder, store, bucket = with_objects(stack, flat + tree, 100_000)
    local = stack.enter_context(citius_local(folder, 256, "--hugepage-pool=false"))
    local.mount("/s3", bucket)
    others, top = children(os.getpid()), folder / "mount"
    stack.enter_context(mounted([local.program, "--quiet", "fuse", "--path=/s3", top], top, bucket))
    [supervisor] = children(os.getpid()) - others
    before = memory_of(supervisor, "Anonymous")
    for walk in "first", "second":
        store.requests.value = 0
        taken = seconds(subprocess.run, ["find", top / "tree", "-ls"], stdout=subprocess.DEVNULL, check=True)
        row(f"{walk} walk", f"{taken:.0f} s, {store.requests.value} requests to the store")
        held = memory_of(supervisor, "Anonymous") - before
        drop_caches()
        left = memory_of(supervisor, "Anonymous") - before
        row("bytes for each name; after the kernel has forgotten them", f"{held / count:.0f}; {left / count:.0f}")
    row("the master's process", f"{memory_of(local.pid, 'Anonymous') / MIB:.0f} MiB")
    with os.scandir(top / "flat") as entries:
        row(f"the first of {len(flat):,} entries", f"{seconds(next, entries) * 1000:.0f} ms")
        assert len({entry.name for entry in entries}) == len(flat) - 1


def sizes(stack: ExitStack, options: argparse.Namespace) -> None:
    for length in SIZES:
        keys = [str(number) for number in range(scaled(BYTES_OF_EACH_SIZE // length, options))]
        folder, _, bucket = with_objects(stack, keys, length)
        with citius_local(folder, 2048, "--hugepage-pool=false") as local:
            local.mount("/s3", bucket)
            client = citius.connect()
            [client.open(f"/s3/{key}").read() for key in keys]
            time.sleep(QUIET_INTERVAL)
            used = local.json("cluster")["tiers"][0]["used_bytes"]
        row(f"memory for files of {length // 1000:,} KB", f"{used / length / len(keys):.2f}x their size")


async def cached_read_seconds(files) -> float:
    seconds = []
    for _ in range(2000):
        began = time.perf_counter()
        await files._cat_file("/s3/cached")
        seconds.append(time.perf_counter() - began)
    return statistics.median(seconds)


async def read_beside_cold_reads(hangs) -> None:
    files = fsspec.filesystem("citius", asynchronous=True, skip_instance_cache=True)
    paths, alone = await files._ls("/s3/cold", detail=False), await cached_read_seconds(files)
    hangs.value = True
    tasks = [asyncio.create_task(files._cat_file(path)) for path in paths]
    await asyncio.sleep(1)
    beside, threads = await cached_read_seconds(files), len(os.listdir("/proc/self/task"))
    in_flight = sum(not task.done() for task in tasks)
    hangs.value = False
    assert set(await asyncio.gather(*tasks)) == {bytes(READ_BYTES)}
    result = f"{threads} threads; a cached read takes {beside * 1e6:.0f} µs, and {alone * 1e6:.0f} alone"
    row(f"{in_flight} cold reads in flight", result)


def reads(stack: ExitStack, options: argparse.Namespace) -> None:
    keys, hangs = [f"cold/{number}" for number in range(scaled(READS, options))], multiprocessing.Value("b")
    folder, _, bucket = with_objects(stack, ["cached", *keys], READ_BYTES)
    proxied = stack.enter_context(delayed(bucket, 0, hangs=hangs))
    stack.enter_context(citius_local(folder, 256)).mount("/s3", proxied)
    asyncio.run(read_beside_cold_reads(hangs))


def clients(stack: ExitStack, options: argparse.Namespace) -> None:
    folder, _, bucket = with_objects(stack, ["file"], 1)
    master = stack.enter_context(citius_master(folder))
    master.mount("/s3", bucket)
    count, bytes_before, connected = scaled(CLIENTS, options), usage(master.pid)[1], []
    for _ in range(count):
        connected.append(citius.connect())
        connected[-1].stat("/s3/file")
    cpu_before = usage(master.pid)[0]
    time.sleep(IDLE_SECONDS)
    cpu, resident = usage(master.pid)
    load, kb_each = (cpu - cpu_before) / IDLE_SECONDS, (resident - bytes_before) / count / 1000
    row(f"{count} idle clients", f"{load:.1%} of a core, {kb_each:.1f} KB each")


def crowd_member(
    number: int, makes_directory: bool, gate: tuple[int, int], longest: dict[str, MutableSequence[float]]
) -> None:
    """Waits until the pipe `gate` is closed. Notes the seconds of its longest call of each kind."""

    def timed[**P, T](call: Callable[P, T], *arguments: P.args, **named: P.kwargs) -> T:
        began = time.monotonic()
        result = call(*arguments, **named)
        longest[call.__name__][number] = max(longest[call.__name__][number], time.monotonic() - began)
        return result

    def write(path: str, content: bytes) -> None:
        with client.open(path, "wb") as file:
            file.write(content)

    os.close(gate[1])
    os.read(gate[0], 1)
    signal.alarm(CROWD_SECONDS_MAX)
    client, directory = timed(citius.connect), f"/s3/out/{number % CROWD_DIRECTORIES}"
    if makes_directory:
        timed(client.mkdir, directory, parents=True)
    for turn in range(CROWD_TURNS):
        assert timed(client.read_files, [f"/s3/in/{(number + 53 * turn) % CROWD_FILES}"]) == [bytes(FILE_BYTES)]
        timed(write, path := f"{directory}/{number}-{turn}", content := os.urandom(FILE_BYTES))
        assert timed(client.read_files, [path]) == [content]


def crowd(stack: ExitStack, options: argparse.Namespace, makes_directories: bool = False) -> None:
    keys = [f"in/{number}" for number in range(CROWD_FILES)]
    folder, store, bucket = with_objects(stack, keys, FILE_BYTES, STORE_DELAY)
    local = stack.enter_context(citius_local(folder, 1024, "--hugepage-pool=false"))
    local.mount("/s3", bucket, sync_interval=None)
    for number in range(0 if makes_directories else CROWD_DIRECTORIES):
        local.run("mkdir", "-p", f"/s3/out/{number}")
    count, forking, gate = scaled(CROWD, options), multiprocessing.get_context("fork"), os.pipe()
    kinds = ["connect", *["mkdir"] * makes_directories, "read_files", "write"]
    longest = {kind: forking.RawArray("d", count) for kind in kinds}
    members = [
        forking.Process(target=crowd_member, args=(n, makes_directories, gate, longest), daemon=True)
        for n in range(count)
    ]
    for member in members:
        member.start()
    began, store.requests.value = time.monotonic(), 0
    for end in gate:
        os.close(end)
    for member in members:
        member.join()
    taken, finished = time.monotonic() - began, sum(member.exitcode == 0 for member in members)
    row(
        f"{count} processes at once",
        f"{finished} finish in {taken:.1f} s; {store.requests.value} requests to the store",
    )
    for kind, times in longest.items():
        row(f"the longest `{kind}` of each", f"median {statistics.median(times):.1f} s, at most {max(times):.1f} s")
    pages = bucket.client().get_paginator("list_objects_v2").paginate(Bucket=bucket.name, Prefix="out/")
    stored = sum(entry["Size"] == FILE_BYTES for page in pages for entry in page.get("Contents", []))
    cpu, resident = usage(local.pid)
    row("their files in the bucket; the servers", f"{stored}; {cpu:.1f} CPU-seconds, {resident / MIB:.0f} MiB")
    assert (finished, stored) == (count, count * CROWD_TURNS), (folder / "citius.log").read_text()


def mkdirs(stack: ExitStack, options: argparse.Namespace) -> None:
    crowd(stack, options, makes_directories=True)


def private_mib(*pids):
    """Without the program's code and the worker's cache, which are shared."""
    return sum(int(re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) for pid in pids) / 1024


def time_until_listed(mount):
    began = time.monotonic()
    os.listdir(mount())
    return time.monotonic() - began


def volumes(stack, options):
    enter, count = stack.enter_context, scaled(VOLUMES, options)
    top = Path(enter(tempfile.TemporaryDirectory()))
    bucket, cluster = (
        enter(delayed(enter(seaweedfs(top)), STORE_DELAY)),
        enter(citius_local(top, 1024, "--shards=1")),
    )
    cluster.mount("/volumes", bucket, sync_interval=None)
    cluster.run("chmod", "755", "/volumes")
    keeper, driver = enter(csi.keeper(cluster.program, top / "state")), enter(csi.Driver(cluster, top))
    pids, supervisors, seconds = (
        [keeper.process.pid, driver.process.pid],
        [],
        {"create, mount, list": [], "citius fuse, list": []},
    )
    before = private_mib(*pids)

    def volume(name):
        driver.create(name, 1 << 30)
        return driver.publish(f"{name}@ml", path=f"/volumes/{name}")

    def baseline(name):
        supervisors.append(
            enter(subprocess.Popen([cluster.program, "--quiet", "fuse", top / name, f"--path=/volumes/{name}"]))
        )
        stack.callback(supervisors[-1].terminate)
        while not os.path.ismount(top / name) and supervisors[-1].poll() is None:
            time.sleep(0.002)
        return top / name

    for number in range(count):
        cluster.run("user", "add", f"v{number}@ml.svc", "--groups=ml.svc")
        seconds["create, mount, list"].append(time_until_listed(lambda: volume(f"v{number}")))
        if number % VOLUMES_PER_BASELINE == 0:
            seconds["citius fuse, list"].append(time_until_listed(lambda: baseline(f"v{number}")))
    for name, all_seconds in seconds.items():
        row(name, f"median {statistics.median(all_seconds):.3f} s, at most {max(all_seconds):.3f} s")
    others = [pid for it in supervisors for pid in family(it.pid)]
    row("driver and keeper; one `citius fuse`", f"{before:.1f} MiB; {private_mib(*others) / len(supervisors):.1f} MiB")
    row(f"{count} volumes add", f"{private_mib(*pids) - before:.1f} MiB")
    for size in 4 << 10, 400 << 10, 3 << 20:
        for target in driver.targets:
            (target / f"{size}").write_bytes(data := os.urandom(size))
            assert (target / f"{size}").read_bytes() == data
        time.sleep(3)
        row(f"3 s after each has written and read {size >> 10} KiB", f"{private_mib(*pids) - before:.1f} MiB")
    began = time.monotonic()
    driver.restart()
    [os.statvfs(target) for target in driver.targets]
    row("after a kill of the driver, all answer in", f"{time.monotonic() - began:.2f} s")


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=1, help="multiplies the numbers")
    parts = {part.__name__: part for part in [idle, names, sizes, reads, clients, volumes, crowd, mkdirs]}
    run_parts(parser, parts, "measurement", "result")
