#!/usr/bin/env python3
"""Measures Spark on Citius beside Spark without it, in one run, interleaved.

    cargo build --release -p citius -p citius-java
    CITIUS_BIN=target/release/citius perf/spark/ratios.py [--rounds 21] [--mib 2048]

spark.scan  sums over 3 of the 20 columns of a Parquet table, with Spark 4 in local mode: through S3A from SeaweedFS, through
            Citius with the same objects in its cache, and from a local folder in the page cache. A scan is the whole query,
            from listing the files to the result. Warm-up rounds let Java compile the code.
"""

import argparse
import math
import os
import re
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "python"))
from servers import PROJECT, Bucket, citius_local, seaweedfs

GOALS = {"s3a": 3.0, "file": 0.9}


def libraries(pom: str) -> Path:
    line = subprocess.check_output([PROJECT / "ci/servers/install", PROJECT / pom], text=True)
    return Path(line.split(maxsplit=2)[2].strip(), "jars")


def submit(folder: Path, program: Path, bucket: Bucket, arguments: list[str]) -> str:
    """Builds and runs Scan.java, and returns what it prints."""
    spark, s3a = libraries("ffi/java/tests/spark4.xml"), libraries("perf/spark/s3a.xml")
    jar, job, classes = folder / "citius-hadoop.jar", folder / "scan.jar", folder / "classes"
    subprocess.run([PROJECT / "ffi/java/build", "--built", program.parent, jar], check=True)
    subprocess.run(["javac", "-proc:none", "-cp", spark / "*", "-d", classes, PROJECT / "perf/spark/Scan.java"], check=True)
    subprocess.run(["jar", "--create", "--file", job, "--main-class=Scan", "-C", classes, "."], check=True)
    settings = {
        "endpoint": bucket.endpoint,
        "endpoint.region": bucket.region,
        "access.key": bucket.key,
        "secret.key": bucket.secret,
        "path.style.access": "true",
        "buffer.dir": folder / "uploads",
    }
    flags = [f"--conf=spark.hadoop.fs.s3a.{name}={value}" for name, value in settings.items()]
    environment = {
        **os.environ,
        "CITIUS_BIN": str(program),
        "LIBRARIES": str(spark),
        "SPARK_DIST_CLASSPATH": f"{jar}:{s3a}/*",
        "JDK_JAVA_OPTIONS": f"-Xms4g -Xmx4g {os.environ.get('JDK_JAVA_OPTIONS', '')}",
    }
    command = [PROJECT / "ffi/java/tests/bin/spark-submit", "--master=local[*]", *flags, job, *arguments]
    result = subprocess.run(command, cwd=folder, env=environment, text=True, capture_output=True, check=False)
    return result.stdout if result.returncode == 0 else sys.exit(result.stderr)


def report(printed: str, warm_up: int) -> None:
    scans = [line.split() for line in printed.splitlines() if re.match(r"\d+ (citius|s3a|file) ", line)]
    seconds: dict[str, list[float]] = {"citius": [], "s3a": [], "file": []}
    for number, scheme, time, *sums in scans:
        assert all(math.isclose(float(a), float(b), rel_tol=1e-12) for a, b in zip(sums, scans[0][3:])), "the sums differ"
        if int(number) >= warm_up:
            seconds[scheme].append(float(time))
    print("| spark.scan | median | fastest | slowest | speed of Citius, median of the rounds | goal |")
    print("|---|---|---|---|---|---|")
    for scheme, times in seconds.items():
        ratio = statistics.median(other / citius for other, citius in zip(times, seconds["citius"]))
        comparison = f"{ratio:.2f} | {GOALS[scheme]}" if scheme in GOALS else "|"
        print(f"| {scheme} | {statistics.median(times):.3f} s | {min(times):.3f} s | {max(times):.3f} s | {comparison} |")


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
            report(submit(folder, Path(citius.program), bucket, sizes + tables), arguments.warm_up)


if __name__ == "__main__":
    main()
