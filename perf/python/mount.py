#!/usr/bin/env python3
"""Measures the POSIX mount beside tmpfs, in one run, interleaved. CITIUS_BIN names the program. Needs root, to drop the kernel's caches.

    perf/python/mount.py [--rounds 5] [--rclone PROGRAM]

The files lie in a bucket that is mounted with the default settings, and are in Citius' cache. "first" is a pass after the kernel has
dropped its pages and names, "again" the pass after that.
"""

import argparse
import mmap
import os
import random
import statistics
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from servers import citius_local, seaweedfs

MIB, LARGE_BYTES, FILES, FILE_BYTES = 1 << 20, 1 << 30, 5000, 100_000


def read_in_order(top: Path) -> None:
    buffer = bytearray(MIB)
    with open(top / "large", "rb", buffering=0) as file:
        while file.readinto(buffer):
            pass


def read_at_random(top: Path) -> None:
    with open(top / "large", "rb", buffering=0) as file:
        for offset in random.Random(1).choices(range(0, LARGE_BYTES, 4096), k=20_000):
            os.pread(file.fileno(), 4096, offset)


def map_and_touch(top: Path) -> None:
    with open(top / "large", "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as memory:
        memory[::4096]


def read_small_files(top: Path) -> None:
    for number in random.Random(1).sample(range(FILES), FILES):
        with open(f"{top}/small/{number}", "rb") as file:
            assert len(file.read()) == FILE_BYTES


def find(top: Path) -> None:
    subprocess.run(["find", top, "-ls"], stdout=subprocess.DEVNULL, check=True)


def two_passes(work, top: Path) -> list[float]:
    Path("/proc/sys/vm/drop_caches").write_text("3")
    seconds = []
    for _ in range(2):
        began = time.perf_counter()
        work(top)
        seconds.append(time.perf_counter() - began)
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--rclone", metavar="PROGRAM", help="also measure `rclone mount --vfs-cache-mode full`")
    arguments = parser.parse_args()
    with ExitStack() as stack:
        folder, tmpfs = [Path(stack.enter_context(tempfile.TemporaryDirectory(dir=top))) for top in (None, "/dev/shm")]
        (tmpfs / "small").mkdir()
        (tmpfs / "large").write_bytes(os.urandom(MIB) * (LARGE_BYTES // MIB))
        for number in range(FILES):
            (tmpfs / f"small/{number}").write_bytes(os.urandom(FILE_BYTES))
        bucket, citius = stack.enter_context(seaweedfs(folder)), stack.enter_context(citius_local(folder, 3072))
        citius.mount("/s3", bucket, sync_interval=None)
        citius.run("cp", "--recursive", f"file:{tmpfs}/.", "/s3")
        commands = {"citius": [citius.program, "fuse", "--path=/s3", "--background", f"--log-file={folder}/log"]}
        if arguments.rclone:
            remote = f":s3,provider=Other,endpoint='{bucket.endpoint}',access_key_id={bucket.key},secret_access_key={bucket.secret}:{bucket.name}"
            commands["rclone"] = [arguments.rclone, "mount", "-q", "--daemon", "--vfs-cache-mode=full", f"--cache-dir={folder}/cache", remote]
        for name, command in commands.items():
            (folder / name).mkdir()
            subprocess.run([*command, folder / name], check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", folder / name])
            read_in_order(folder / name)
            read_small_files(folder / name)
        os.sync()
        print("| workload | tmpfs, ms |", *(f"{name} to tmpfs (range) |" for name in commands))
        print("|---|--:|" + "---|" * len(commands))
        for work in read_in_order, read_at_random, map_and_touch, read_small_files, find:
            rounds = [[two_passes(work, top) for top in (tmpfs, *(folder / name for name in commands))] for _ in range(arguments.rounds)]
            for index, state in enumerate(["first", "again"]):
                baseline, *sides = [[seconds[index] for seconds in side] for side in zip(*rounds)]
                speeds = [[base / own for base, own in zip(baseline, side)] for side in sides]
                cells = (f"{statistics.median(it):.2f} ({min(it):.2f} to {max(it):.2f}) |" for it in speeds)
                print(f"| {work.__name__.replace('_', ' ')}, {state} | {statistics.median(baseline) * 1000:.0f} |", *cells, flush=True)


if __name__ == "__main__":
    main()
