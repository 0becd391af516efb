#!/usr/bin/env python3
"""Compares the POSIX mounts of two builds, in alternating rounds. Needs root.

Each build has a cluster and a bucket of its own. mount.py explains "first", "again" and "plain". Writes are `must-cache`.
"""

import argparse
import os
import random
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from mount import (
    FILE_BYTES,
    MIB,
    Rig,
    drop_caches,
    list_tree,
    ratio,
    read_at,
    read_files,
    read_in_order,
    seconds,
    write_files,
    write_in_order,
)

SMALL_FILES, LISTED_FILES, LARGE_MIB, RANDOM_READS = 300, 1000, 128, 1000
NAMES = [f"small/0/{number}" for number in random.Random(1).sample(range(SMALL_FILES), SMALL_FILES)]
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


def write_small(top: Path) -> None:
    for number in range(20):
        (top / f"written-{number}").write_bytes(b"x" * 4096)


MEASUREMENTS = [
    (f"{SMALL_FILES} files of 100 KB", partial(read_files, NAMES), "passthrough"),
    (f"`find -ls` of {LISTED_FILES:,} files", lambda top: list_tree(top / "listed"), "passthrough"),
    ("reads of 1 MiB, passthrough", read_in_order, "passthrough"),
    ("reads of 1 MiB, plain", read_in_order, "plain"),
    ("random 4 KiB, plain", partial(read_at, OFFSETS), "plain"),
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
