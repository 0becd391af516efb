"""Runs commands and the examples of the guides, and waits for their effects."""

import json
import os
import re
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[3]
DEPLOY = PROJECT / "control/deploy"
CITIUS = Path(os.environ["CITIUS_BIN"])
TIMEOUT_SECONDS = 240
POLL_INTERVAL_SECONDS = 0.2


def run(*command, status=0, **options):
    """Returns the output. A command that is expected to fail also returns its errors; `status=None` accepts any end."""
    options.setdefault("input", "")
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, **options)
    assert status in (None, done.returncode), f"{command} ended with {done.returncode}:\n{done.stdout}{done.stderr}"
    return (done.stdout if status == 0 else done.stdout + done.stderr).strip()


@contextmanager
def background(*command, **options):
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, **options) as process:
        try:
            yield process
        finally:
            process.terminate()
            process.wait(TIMEOUT_SECONDS)


def wait_until(condition, process=None):
    """Returns the first true result of `condition`. Fails as soon as `process` ends."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (result := condition()):
        assert process is None or process.poll() is None, f"{process.args} has ended"
        assert time.monotonic() < deadline, f"still false after {TIMEOUT_SECONDS} s"
        time.sleep(POLL_INTERVAL_SECONDS)
    return result


def examples(guide, heading):
    """The blocks of code in one section of a guide."""
    text = (PROJECT / f"docs/deploy/{guide}.md").read_text()
    section = text.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^```\w*\n(.*?)^```", section, re.MULTILINE | re.DOTALL)


@contextmanager
def local_with_runner(folder, runner, **options):
    """Yields a client of a `citius local` that offers a runner, and kills the server at the end."""
    home = folder / "local"
    flags = ["--home", home, "--memory=256MiB", "--shards=1", "--keep-memory=0", "--runner", runner]
    with background(CITIUS, "local", *flags, **options) as server:
        wait_until((home / "endpoint").exists, server)
        yield Client("127.0.0.1", (home / "client-token").read_text(), folder)
        server.kill()
    (home / "endpoint").unlink()


class Client:
    """The command line, on a host that is not part of the cluster."""

    def __init__(self, master, token, folder):
        self.folder = folder
        (folder / "token").write_text(token)
        self.command = [CITIUS, "--master", f"{master}:7700", "--token-file", folder / "token"]

    def __call__(self, *arguments):
        return run(*self.command, *arguments)

    def workers(self):
        return [worker for worker in json.loads(self("--json", "cluster"))["workers"] if worker["live"]]

    def wait_for_workers(self, count):
        return wait_until(lambda: len(workers := self.workers()) == count and workers)

    def cached_bytes(self, path):
        return json.loads(self("--json", "stat", path))["cached_bytes"]

    def check_round_trip(self, root, name):
        """Writes and reads a file that is large enough to go through a worker. `root` is the folder mounted at /."""
        source, copy = self.folder / "source", self.folder / f"{name}.copy"
        source.write_bytes(os.urandom(1 << 20))
        self("cp", f"file:{source}", f"/{name}")
        self("cp", f"/{name}", f"file:{copy}")
        run("cmp", source, copy)
        run("cmp", source, root / name)
        assert self.cached_bytes(f"/{name}") == 1 << 20
