"""Compares `citius bench` with fio on one POSIX mount, in alternating rounds. Needs root and fio.

python3 perf/python/bench_beside_fio.py target/release/citius
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROUNDS = 5
# The workload of `citius bench`, fio's name for it, the size of a read, and the number of threads.
SETTINGS = [("large", "read", 1 << 20, 1), ("large", "read", 1 << 20, 2), ("random", "randread", 64 << 10, 1)]
SETTINGS += [("random", "randread", 4 << 10, 1), ("random", "randread", 4 << 10, 2)]
FILE_BYTES = 256 << 20


def output(*command) -> str:
    return subprocess.run([str(word) for word in command], check=True, stdout=subprocess.PIPE, text=True).stdout


def of_bench(citius: str, mount: Path, workload: str, size: int, threads: int) -> float:
    flags = f"--no-store --time=2s --bytes={FILE_BYTES} --workload={workload} --size={size} --concurrency={threads}"
    warm = json.loads(output(citius, "--json", "bench", "--folder", mount, *flags.split()).splitlines()[-1])
    assert warm["cache"] == "warm", warm
    return warm["per_second"]


def of_fio(mount: Path, pattern: str, size: int, threads: int) -> float:
    part = FILE_BYTES // threads if pattern == "read" else 0
    flags = f"--name=fio --rw={pattern} --bs={size} --numjobs={threads} --size={part or FILE_BYTES} --thread"
    flags += f" --offset_increment={part} --runtime=2 --ramp_time=1 --time_based --invalidate=0 --fadvise_hint=0"
    flags += " --norandommap --gtod_reduce=1 --ioengine=psync --group_reporting --output-format=json"
    return json.loads(output("fio", f"--filename={mount}/file", *flags.split()))["jobs"][0]["read"]["iops"]


def compare(citius: str, mount: Path) -> None:
    (mount / "file").write_bytes(os.urandom(FILE_BYTES))
    for workload, pattern, size, threads in SETTINGS:
        rounds = [
            (of_bench(citius, mount, workload, size, threads), of_fio(mount, pattern, size, threads))
            for _ in range(ROUNDS)
        ]
        bench, fio = map(statistics.median, zip(*rounds, strict=True))
        print(f"| {workload} | {size >> 10} KiB | {threads} | {bench:,.0f} | {fio:,.0f} | {bench / fio:.2f}x |")


def main(citius: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        home, mount = Path(folder, "home"), Path(folder, "mount")
        mount.mkdir()
        os.environ["CITIUS_HOME"] = str(home)
        flags = ["--listen=127.0.0.1:0", "--memory=1GiB", "--keep-memory=0", "--fuse", mount]
        with subprocess.Popen([citius, "--quiet", "local", *flags]) as server:
            try:
                while not mount.is_mount() and server.poll() is None:
                    time.sleep(0.1)
                compare(citius, mount)
            finally:
                server.terminate()


if __name__ == "__main__":
    main(sys.argv[1])
