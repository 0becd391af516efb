#!/usr/bin/env python3
"""Compares the POSIX mounts of two builds, in alternating rounds. Needs root.

Each build has a cluster and a bucket of its own. mount.py explains "first", "again" and "plain". Writes are `must-cache`.
"""

import argparse
import os
import random
import subprocess
from contextlib import ExitStack
from pathlib import Path

from mount import FILE_BYTES, MIB, Rig, drop_caches, ratio, read_in_order, seconds, write_files, write_in_order

SMALL_FILES, LISTED_FILES, LARGE_MIB, RANDOM_READS = 300, 1000, 128, 1000
NAMES = random.Random(1).sample(range(SMALL_FILES), SMALL_FILES)
OFFSETS = random.Random(1).choices(range(0, LARGE_MIB * MIB, 4096), k=RANDOM_READS)


def start(stack: ExitStack, program: str) -> dict[str, Path]:
    os.environ["CITIUS_BIN"] = program
    rig = Rig(stack, argparse.Namespace(sync_interval=None), 1024)
    for name, count, length in ("small", SMALL_FILES, FILE_BYTES), ("listed", LISTED_FILES, 0):
        (rig.tmpfs / name).mkdir()
        write_files(rig.tmpfs / name, count, length)
    write_in_order(open, rig.tmpfs / "large", LARGE_MIB)
    rig.upload()
    flags = {"passthrough": [], "plain": [], "writing": ["--write-type=must-cache"]}
    return {name: rig.mount(name, *flags[name]) for name in flags}


def read_small(top: Path) -> None:
    for name in NAMES:
        with open(f"{top}/small/0/{name}", "rb") as file:
            file.read()


def find(top: Path) -> None:
    subprocess.run(["find", top / "listed", "-ls"], stdout=subprocess.DEVNULL, check=True)


def read_at_random(top: Path) -> None:
    with open(top / "large", "rb", buffering=0) as file:
        for offset in OFFSETS:
            os.pread(file.fileno(), 4096, offset)


def write_small(top: Path) -> None:
    for number in range(20):
        (top / f"written-{number}").write_bytes(b"x" * 4096)


MEASUREMENTS = [
    (f"{SMALL_FILES} files of 100 KB", read_small, "passthrough"),
    (f"`find -ls` of {LISTED_FILES:,} files", find, "passthrough"),
    ("reads of 1 MiB, passthrough", read_in_order, "passthrough"),
    ("reads of 1 MiB, plain", read_in_order, "plain"),
    ("random 4 KiB, plain", read_at_random, "plain"),
    ("20 files of 4 KiB written", write_small, "writing"),
    ("32 MiB written", lambda top: write_in_order(open, top / "written", 32), "writing"),
]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before", help="the program to compare with")
    parser.add_argument("after", help="the program whose speed is shown")
    parser.add_argument("--rounds", type=int, default=41, metavar="N", help="default: %(default)s")
    options = parser.parse_args()
    print("| measurement | speed (range); median times after and before |\n|---|---|")
    with ExitStack() as stack:
        builds = [start(stack, options.after), start(stack, options.before)]
        for title, work, mount in MEASUREMENTS:
            passes = [""] if mount == "writing" else [", first", ", again"]
            times: dict[Path, list] = {build[mount]: [] for build in builds}
            [work(top) for top in times]
            for number in range(options.rounds):
                for top in reversed(times) if number % 2 else times:
                    if mount != "writing":
                        drop_caches()
                    times[top].append([seconds(work, top) for _ in passes])
            for index, name in enumerate(passes):
                ratio(title + name, [(after[index], before[index]) for after, before in zip(*times.values())])


if __name__ == "__main__":
    main()
