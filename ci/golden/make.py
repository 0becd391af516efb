"""Saves the state that a release of Citius stores: python3 ci/golden/make.py BINARY ci/golden/RELEASE.json

It needs FUSE. CONTRIBUTING.md says when to run it, and ci/system/quick/golden.rs checks it.
"""

import base64
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path

from bucket import Bucket

TIMEOUT_S = 120
# The name never resolves. Requests reach the bucket through HTTP_PROXY, so the saved mounts name no port.
OPTIONS = {
    "aws_endpoint": "http://bucket.invalid",
    "aws_allow_http": "true",
    "aws_region": "us-east-1",
    "aws_access_key_id": "EXAMPLEKEY",
    "aws_secret_access_key": "example-secret",
}
# The state names its servers, and a restored master calls the old one. No test listens on this loopback address.
ADDRESS = "127.0.0.99:0"
SAVED = re.compile(r"(home|tier|spool|tokens|backup)\b(?!/(audit|endpoint|lock|raft-until|runs|settings))")
# Logs and drafts are mostly zeros, which are not saved.
PIECE = re.compile(rb"[^\0]+(?:\0{1,32}[^\0]+)*")


def run(line: str, content: str = "") -> str:
    command = ["citius", *line.split()]
    return subprocess.run(command, input=content, stdout=subprocess.PIPE, text=True, check=True).stdout


def write(path: str, flags: str = "", zeros: int = 0) -> None:
    """Each file contains its own path."""
    run(f"cp {flags} file:/dev/stdin {path}", "\0" * zeros + path)


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError
        time.sleep(0.05)


@contextmanager
def started(line: str) -> Iterator[None]:
    """Runs a server, and then kills it with its children, so that they flush nothing."""
    with subprocess.Popen(["citius", *line.split()]) as process:
        try:
            yield
        finally:
            lists = Path(f"/proc/{process.pid}/task").glob("*/children")
            for pid in [process.pid, *(int(child) for file in lists for child in file.read_text().split())]:
                os.kill(pid, signal.SIGKILL)


@contextmanager
def cluster() -> Iterator[None]:
    endpoint = Path("home/endpoint")
    endpoint.unlink(missing_ok=True)
    sizes = "--memory 128MiB --shards 1 --tier ssd=tier:1GiB --keep-memory 0"
    with started(f"local --listen {ADDRESS} --data-listen {ADDRESS} --host-name golden --runner local {sizes}"):
        wait_until(endpoint.exists)
        yield


@contextmanager
def mounted(flags: str) -> Iterator[Path]:
    folder = Path("mounted")
    try:
        with started(f"fuse {folder} {flags}"):
            wait_until(folder.is_mount)
            yield folder
    finally:
        subprocess.run(["fusermount3", "-uz", folder], check=True)


def fill(part: str) -> None:
    """Adds a mount, a user and one of everything else, all named after `part`."""
    run(f"mount add /{part} s3://golden/{part} " + " ".join(f"--option {k}={v}" for k, v in OPTIONS.items()))
    run(f"user add {part} --groups team")
    token = Path(f"tokens/{part}")
    token.write_text(run(f"token add {part}"))
    run(f"s3 key add {part}-key")

    run(f"mkdir /{part}/private")
    run(f"chown {part}:team /{part}/private")
    run(f"chmod 750 /{part}/private")
    write(f"/{part}/private/shared", f"--token-file {token}")
    run(f"setfacl -m user:{part}:r,other::- /{part}/private/shared")
    with mounted(f"--path /{part}/private --token-file {token}") as folder:
        with open(os.open(folder / "labelled", os.O_CREAT | os.O_WRONLY, 0o600), "w") as file:
            file.write(f"/{part}/private/labelled")
        os.utime(folder / "shared", (1_000_000_000, 1_000_000_000))
        os.setxattr(folder / "shared", "user.colour", b"blue")
        (folder / "link").symlink_to("labelled")

    write(f"/{part}/input")
    run(f"lineage create -i /{part}/input -o /{part}/output -- citius cp --write-type must-cache {{input}} {{output}}")
    run(f"pin /{part}/input")
    run(f"quota set /{part}/private 1GiB")
    run(f"ttl set /{part}/output 365d")
    run(f"persist /{part}")
    write(f"/{part}/pending", "--write-type async-through")


def fill_tier() -> None:
    """Pushes a file out of memory with a larger one, whose deletion erases it from the disk again."""
    write("/log/cached")
    with open("filler", "wb") as filler:
        filler.truncate(384 << 20)
    run("cp filler /in-the-home/filler")
    run("load /in-the-home/filler")
    run("load /in-the-home/filler")
    wait_until(lambda: "ssd" in run("stat /log/cached"))
    run("rm /in-the-home/filler")
    wait_until(lambda: sum(file.stat().st_size for file in Path("tier").rglob("*")) < 1 << 20)


def make() -> None:
    for name in "tokens", "tier", "spool":
        os.mkdir(name)
    with cluster():
        fill("snapshot")
    # A recovery writes a snapshot, which otherwise takes 32 MiB of log.
    run("masters recover")
    with cluster():
        run("masters finish-recovery")
        fill("log")
        run("mkdir /in-the-home")
        write("/in-the-home/file")
        fill_tier()
        # The journal has a file for each block of this size, and shared segments for smaller ones.
        write("/log/pending-large", "--write-type async-through", zeros=256 << 10)
        run("masters backup backup")
        with mounted("--path /in-the-home --write-back --spool-dir spool") as folder:
            (folder / "queued/directory").mkdir(parents=True)
            (folder / "queued/directory/file").write_text("queued")
    if not any(Path("spool").glob("*/queue")):
        sys.exit("the mount has sent its queue before it was killed: run this again")


def describe(path: Path) -> dict[str, object]:
    mode: dict[str, object] = {"mode": path.stat().st_mode & 0o777}
    if path.is_dir():
        return mode
    content = path.read_bytes()
    pieces = {piece.start(): base64.b64encode(piece[0]).decode() for piece in PIECE.finditer(content)}
    return {**mode, "length": len(content), "pieces": pieces}


def main(make: Callable[[Bucket], None], saved: re.Pattern[str]) -> None:
    binary, result = (Path(argument).resolve() for argument in sys.argv[1:])
    bucket = Bucket()
    threading.Thread(target=bucket.serve_forever, daemon=True).start()
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        os.mkdir("bin")
        os.symlink(binary, "bin/citius")
        programs = f"{folder}/bin:{os.environ['PATH']}"
        os.environ.clear()
        os.environ.update(
            PATH=programs,
            CITIUS_HOME="home",
            CITIUS_HUGEPAGE_POOL="false",
            HTTP_PROXY=f"http://127.0.0.1:{bucket.server_port}",
        )
        make(bucket)
        state = {
            "made_s": int(time.time()),
            "objects": {key: asdict(found) for key, found in sorted(bucket.objects.items())},
            "files": {str(path): describe(path) for path in sorted(Path().rglob("*")) if saved.match(str(path))},
        }
    result.write_text(json.dumps(state, indent=1) + "\n")


if __name__ == "__main__":
    main(lambda _: make(), SAVED)
