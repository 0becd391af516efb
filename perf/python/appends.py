#!/usr/bin/env python3
"""Opens a large file on an `async-through` mount, appends a line and closes it, many times. CITIUS_BIN names the program.

    perf/python/appends.py [--mib 100] [--appends 10000]

Reports the bytes that are sent to a bucket 20 ms away until the last line is there, and the time beside synced appends on a local disk.
"""

import argparse
import multiprocessing
import os
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from servers import citius_local, delayed, seaweedfs

MIB = 1 << 20


def append(path: Path, line: bytes) -> float:
    began = time.perf_counter()
    with open(path, "ab", buffering=0) as file:
        file.write(line)
        os.fsync(file)
    return time.perf_counter() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mib", type=int, default=100)
    parser.add_argument("--appends", type=int, default=10_000)
    arguments = parser.parse_args()
    with ExitStack() as stack:
        folder, sent = Path(stack.enter_context(tempfile.TemporaryDirectory())), multiprocessing.Value("q")
        bucket = stack.enter_context(delayed(stack.enter_context(seaweedfs(folder)), 0.02, sent=sent))
        citius = stack.enter_context(citius_local(folder, 1024))
        citius.mount("/s3", bucket, sync_interval=None)
        (folder / "log").write_bytes(os.urandom(arguments.mib * MIB))
        citius.run("cp", f"file:{folder}/log", "/s3/log")
        citius.run(
            "fuse",
            folder / "mount",
            "--path=/s3",
            "--write-type=async-through",
            "--background",
            f"--log-file={folder}/fuse.log",
        )
        stack.callback(subprocess.run, ["umount", "--lazy", folder / "mount"])
        os.sync()
        sent.value = 0
        pairs = [
            [append(folder / name, b"%99d\n" % number) for name in ("log", "mount/log")]
            for number in range(arguments.appends)
        ]
        citius.run("persist", "/s3")
        citius.run("free", "/s3")
        assert subprocess.check_output([citius.program, "cat", "/s3/log"]) == (folder / "log").read_bytes()
        disk_ms, mount_ms = (sum(seconds) * 1000 / len(pairs) for seconds in zip(*pairs))
        print(
            f"{sent.value / MIB:.0f} MiB sent to the store; {mount_ms:.2f} ms for each append, {disk_ms:.2f} ms on the local disk"
        )


if __name__ == "__main__":
    main()
