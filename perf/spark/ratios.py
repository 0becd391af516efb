#!/usr/bin/env python3
"""Measures Spark on Citius beside Spark without it, in one run, interleaved.

    cargo build --release -p citius -p citius-c
    CITIUS_BIN=target/release/citius perf/spark/ratios.py [--rounds 21] [--mib 2048]

spark.scan  sums over 3 of the 20 columns of a Parquet table, with Spark 4 in local mode: through S3A from SeaweedFS, through
            Citius with the same objects in its cache, and from a local folder in the page cache. A scan is the whole query,
            from listing the files to the result. Warm-up rounds let Java compile the code.
"""

import argparse
import math
import re
import statistics
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "python"))
from servers import citius_local, seaweedfs
from spark_jobs import SPARK_4, submit

GOALS = {"s3a": 3.0, "file": 0.9}


def report(printed: str, warm_up: int) -> None:
    scans = [line.split() for line in printed.splitlines() if re.match(r"\d+ (citius|s3a|file) ", line)]
    seconds: dict[str, list[float]] = {"citius": [], "s3a": [], "file": []}
    for number, scheme, time, *sums in scans:
        assert all(math.isclose(float(a), float(b), rel_tol=1e-12) for a, b in zip(sums, scans[0][3:])), (
            "the sums differ"
        )
        if int(number) >= warm_up:
            seconds[scheme].append(float(time))
    print("| spark.scan | median | fastest | slowest | speed of Citius, median of the rounds | goal |")
    print("|---|---|---|---|---|---|")
    for scheme, times in seconds.items():
        ratio = statistics.median(other / citius for other, citius in zip(times, seconds["citius"]))
        comparison = f"{ratio:.2f} | {GOALS[scheme]}" if scheme in GOALS else "|"
        print(
            f"| {scheme} | {statistics.median(times):.3f} s | {min(times):.3f} s | {max(times):.3f} s | {comparison} |"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=21)
    parser.add_argument("--warm-up", type=int, default=12, help="rounds before those that count")
    parser.add_argument("--mib", type=int, default=2048, help="size of the table")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        with seaweedfs(folder) as bucket, citius_local(folder, max(2 * arguments.mib, 512)) as citius:
            citius.mount("/s3", bucket)
            tables = [(folder / "table").as_uri(), f"s3a://{bucket.name}/table", "citius:///s3/table"]
            sizes = [str(arguments.mib), str(arguments.warm_up + arguments.rounds)]
            report(submit(folder, Path(citius.program), bucket, SPARK_4, "Scan", sizes + tables), arguments.warm_up)


if __name__ == "__main__":
    main()
