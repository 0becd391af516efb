"""Saves the state of Citius 0.1.0: python3 ci/golden/make_0_1_0.py BINARY ci/golden/9591e6a1.json

It has the home after a crash and after an orderly stop, and a backup, each with every kind of pending change.
"""

import re
import shutil
import subprocess
from pathlib import Path

from bucket import Bucket
from make import ADDRESS, OPTIONS, TIMEOUT_S, cluster, fill, main, mounted, run, wait_until, write

SAVED = re.compile(r"(crashed|stopped|tokens|backup)\b(?!/(audit|endpoint|lock|raft-until|runs|settings))")


def defer_changes() -> None:
    """The bucket refuses all of these, because of the word `pending`."""
    with mounted("--path /log --write-type async-through") as folder:
        (folder / "pending-removed").unlink()
        (folder / "pending-directory").mkdir()
        (folder / "pending-empty").mkdir()
        (folder / "pending-source").rename(folder / "pending-directory/renamed")
        # As in the rotation of a log, the old name gets new content before the bucket has made the rename.
        (folder / "pending-rotated").rename(folder / "pending-rotated.1")
    for name in "pending-rotated", "pending-replaced", "pending-directory/file":
        write(f"/log/{name}", "--force --write-type async-through")


def make(bucket: Bucket) -> None:
    # The next master waits this long for each upload and delete that was under way.
    OPTIONS["request_timeout"] = "5s"
    for name in "removed", "replaced", "source", "rotated":
        bucket.put(f"log/pending-{name}", f"stored as {name}", {})
    for name in "tokens", "tier":
        Path(name).mkdir()
    with cluster():
        fill("snapshot")
    run("masters recover")
    with cluster():
        run("masters finish-recovery")
        fill("log")
        run("mkdir /in-the-home")
        write("/in-the-home/file")
        write("/log/pending-large", "--write-type async-through", zeros=256 << 10)
        defer_changes()
        run("masters backup backup")
    shutil.copytree("home", "crashed")
    endpoint = Path("home/endpoint")
    endpoint.unlink()
    flags = f"--listen {ADDRESS} --data-listen {ADDRESS} --host-name golden --memory 128MiB --shards 1 --keep-memory 0"
    with subprocess.Popen(["citius", "local", "--stop-timeout=1s", *flags.split()]) as process:
        wait_until(endpoint.exists)
        process.terminate()
        process.wait(TIMEOUT_S)
    shutil.copytree("home", "stopped")


if __name__ == "__main__":
    main(make, SAVED)
