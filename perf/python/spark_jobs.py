"""Runs the jobs of perf/spark. The native library of `cargo build -p citius-c` must lie beside the program."""

import os
import subprocess
import sys
from pathlib import Path

from servers import PROJECT, Bucket

# The libraries of a release of Spark, and those of its S3A.
SPARK_3 = "ffi/java/tests/spark3.xml", "ffi/java/tests/s3a-oldest.xml"
SPARK_4 = "ffi/java/tests/spark4.xml", "perf/spark/s3a.xml"


def libraries(pom: str) -> Path:
    line = subprocess.check_output([PROJECT / "ci/servers/install", PROJECT / pom], text=True)
    return Path(line.split(maxsplit=2)[2].strip(), "jars")


def submit(
    folder: Path, program: Path, bucket: Bucket, release: tuple[str, ...], main: str, arguments: list[str]
) -> str:
    """Builds and runs the class `main`, and returns what it prints."""
    with start(folder, program, bucket, release, main, arguments, stderr=subprocess.PIPE) as job:
        printed, errors = job.communicate()
    return printed if job.returncode == 0 else sys.exit(errors)


def start(
    folder: Path, program: Path, bucket: Bucket, release: tuple[str, ...], main: str, arguments: list[str], **streams
) -> subprocess.Popen[str]:
    """Builds and starts the class `main`, with a pipe from its output. `release` can end with further libraries."""
    spark, *others = map(libraries, release)
    jar, job, classes = folder / "citius.jar", folder / "job.jar", folder / "classes"
    subprocess.run([PROJECT / "ffi/java/build", "--built", program.parent, jar], check=True)
    subprocess.run(
        ["javac", "--release=17", "-proc:none", "-cp", spark / "*", "-d", classes, PROJECT / f"perf/spark/{main}.java"],
        check=True,
    )
    subprocess.run(["jar", "--create", "--file", job, f"--main-class={main}", "-C", classes, "."], check=True)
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
        "SPARK_DIST_CLASSPATH": ":".join([str(jar), *(f"{other}/*" for other in others)]),
        "JDK_JAVA_OPTIONS": f"-Xms4g -Xmx4g {os.environ.get('JDK_JAVA_OPTIONS', '')}",
    }
    if release[0] == SPARK_3[0]:
        # Spark 3 fails on Java 25.
        java17 = subprocess.check_output([PROJECT / "ci/servers/install", "java17"], text=True).split()[2]
        environment["PATH"] = f"{java17}/bin:{environment['PATH']}"
    command = [PROJECT / "ffi/java/tests/bin/spark-submit", "--master=local[*]", *flags, job, *arguments]
    return subprocess.Popen(command, cwd=folder, env=environment, text=True, stdout=subprocess.PIPE, **streams)
