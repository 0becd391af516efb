"""A chain of 20 lineage jobs over an under-store of 10 MB/s: must-cache against cache-through, and recovery against its bound.

    CITIUS_BIN=target/release/citius python3 perf/python/lineage.py [--megabytes 32] [--bound 2]

Each job copies its input. The store is SeaweedFS behind the write cap of a mount. Exits with 1 if a goal is missed.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from servers import Citius, citius_local, seaweedfs

JOBS = 20
SPEEDUP_MIN = 5
RATE = "10MB"


def output_of(citius: Citius, *arguments: str) -> bytes:
    return subprocess.check_output([citius.program, *arguments])


def records(citius: Citius) -> list[dict]:
    return [json.loads(line) for line in output_of(citius, "--json", "lineage", "ls").splitlines()]


def chain(citius: Citius, name: str, write_type: str, *options: str) -> float:
    """Returns its seconds. Without options the commands run directly, so the baseline pays nothing for lineage."""
    paths = ["/slow/source", *(f"/slow/{name}-{step}" for step in range(1, JOBS + 1))]
    citius.run("load", paths[0])
    started = time.monotonic()
    for source, target in zip(paths, paths[1:]):
        record = ["lineage", "create", "-i", source, "-o", target, *options, "--", citius.program] if options else []
        citius.run(*record, "cp", "--write-type", write_type, source, target)
    return time.monotonic() - started


def recover(citius: Citius, path: str, content: bytes) -> tuple[float, int]:
    """Returns the seconds until the file is read, and the number of reruns."""
    started = time.monotonic()
    if output_of(citius, "cat", path) != content:
        sys.exit(f"{path} has other bytes")
    return time.monotonic() - started, sum(record["runs"] - 1 for record in records(citius)[-JOBS:])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=32, help="size of each file")
    parser.add_argument("--bound", type=int, default=2, help="the tight bound on recovery, in seconds")
    arguments = parser.parse_args()
    content = os.urandom(arguments.megabytes * 1_000_000)
    with tempfile.TemporaryDirectory() as temporary, seaweedfs(folder := Path(temporary)) as bucket:

        def server():
            """It is killed at the end of its block, which loses all memory."""
            (folder / "home/endpoint").unlink(missing_ok=True)
            return citius_local(folder, 256 + 2 * JOBS * arguments.megabytes, "--runner=local")

        with server() as citius:
            citius.mount("/slow", bucket, write_bytes_per_second=RATE)
            (folder / "source").write_bytes(content)
            citius.run("cp", f"file:{folder}/source", "/slow/source")
            baseline = chain(citius, "through", "cache-through")
        print("| chain | seconds | speedup | worst estimate, s | its recovery, s | reruns |\n|---|---|---|---|---|---|")
        print(f"| cache-through, no lineage | {baseline:.1f} | 1.0x | | | |")
        is_met = True
        for bound, speedup_min in [(60, SPEEDUP_MIN), (arguments.bound, 0)]:
            with server() as citius:
                seconds = chain(citius, f"bound{bound}", "must-cache", f"--recovery-bound={bound}s")
                worst = max(records(citius)[-JOBS:], key=lambda record: record["recovery_ms"])
            with server() as citius:
                recovery, reruns = recover(citius, worst["outputs"][0], content)
                citius.run("rm", *(record["outputs"][0] for record in records(citius)[-JOBS:]))
            speedup, estimate = baseline / seconds, worst["recovery_ms"] / 1000
            print(
                f"| must-cache, bound {bound} s | {seconds:.1f} | {speedup:.1f}x | {estimate:.1f} | {recovery:.1f} | {reruns} |"
            )
            is_met &= speedup >= speedup_min and recovery <= bound
    sys.exit(0 if is_met else 1)


if __name__ == "__main__":
    main()
