#!/usr/bin/env python3
"""Measures the CPU time that a shard spends during each cached read of 4 KiB over TCP, beside loads and writes.

It needs the Python package. The reader runs on the shard's core with real-time priority, because the kernel brings the CPU time
of a running thread up to date only with each tick. Needs root.
"""

import argparse
import os
import subprocess
import tempfile
import time
from pathlib import Path

import citius
from mount import MIB, QUIET_INTERVAL, write_in_order
from servers import citius_local

SECONDS, LOADED_MIB, WRITERS = 8, 256, 3


def measure(folder: Path, engine: str) -> list[float]:
    (folder / "data").mkdir()
    for name, mib in ("small", 1), ("written", 64), ("large", LOADED_MIB):
        write_in_order(open, folder / "data" / name, mib)
    os.sync()
    time.sleep(QUIET_INTERVAL)
    with citius_local(
        folder, 1024, f"--mount=/data={folder}/data", "--shards=1", "--host-name=elsewhere", f"--io-engine={engine}"
    ) as local:
        threads = [
            name.parent
            for name in Path(f"/proc/{local.pid}/task").glob("*/comm")
            if name.read_text().startswith("citius-shard")
        ]
        shard = min(threads, key=lambda thread: int(thread.name))
        clock = os.open(shard / "schedstat", os.O_RDONLY)
        reader = citius.Client().open_reader("/data/small")
        reader.read_into(bytearray(MIB), 0)
        commands = ["$0 -q free /data/large; $0 -q load /data/large"]
        commands += [
            f"$0 -q cp --write-type=must-cache file:{folder}/data/written /{number}; $0 -q rm /{number}"
            for number in range(WRITERS)
        ]
        loops = [
            ["bash", "-ec", f"while ((SECONDS < {SECONDS})); do {command}; done", local.program] for command in commands
        ]
        others = [subprocess.Popen(loop, stdout=subprocess.DEVNULL) for loop in loops]
        cores = os.sched_getaffinity(0)
        os.sched_setaffinity(0, os.sched_getaffinity(int(shard.name)))
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
        spent_ms = []
        while all(other.poll() is None for other in others):
            before = int(os.pread(clock, 64, 0).split()[0])
            reader.read_into(bytearray(4096), 0)
            spent_ms.append((int(os.pread(clock, 64, 0).split()[0]) - before) / 1e6)
            time.sleep(0.0002)
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
        os.sched_setaffinity(0, cores)
        assert not any([other.wait() for other in others])
    return sorted(spent_ms)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", nargs="+", help="the builds to measure")
    programs = parser.parse_args().programs
    print("| build | engine | reads | p99, ms | p99.9 | most | over 2 ms |\n|---|---|--:|--:|--:|--:|--:|")
    for engine in "io_uring", "epoll":
        for program in programs:
            os.environ["CITIUS_BIN"] = program
            with tempfile.TemporaryDirectory() as folder:
                spent_ms = measure(Path(folder), engine)
            figures = " | ".join(f"{spent_ms[int((len(spent_ms) - 1) * part)]:.1f}" for part in (0.99, 0.999, 1))
            print(
                f"| {Path(program).name} | {engine} | {len(spent_ms)} | {figures} | {sum(ms > 2 for ms in spent_ms)} |",
                flush=True,
            )


if __name__ == "__main__":
    main()
