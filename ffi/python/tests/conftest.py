"""Starts `citius local` once for all tests, on a free port and with a temporary home. CITIUS_BIN names the program."""

import os
import subprocess
import time

import pytest

import citius

START_TIMEOUT = 60


class Server:
    """A `citius local` process."""

    def __init__(self, directory):
        self.home = directory / "home"
        self.log = directory / "log"
        # Beside mounts, the default root would refuse the names that tests write to.
        self.root = directory / "root"
        self.root.mkdir()
        # The folder of a second mount, at /other and again at /alias.
        self.other = directory / "other"
        self.other.mkdir()
        self.process = None

    def start(self, address="127.0.0.1:0", *flags):
        arguments = [
            "--listen",
            address,
            "--memory",
            "512MiB",
            "--shards",
            "1",
            "--keep-memory",
            "0",
            "--home",
            self.home,
        ]
        # Beside a fixed port, these would take their default ports.
        arguments += ["--data-listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0", "--mount", f"/other={self.other}"]
        arguments += ["--mount", f"/alias={self.other}", "--root", self.root]
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                [os.environ["CITIUS_BIN"], "local", "--runner=local", *arguments, *flags],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        deadline = time.monotonic() + START_TIMEOUT
        while not self._is_ready():
            assert self.process.poll() is None, f"citius ended before it was ready:\n{self.log.read_text()}"
            assert time.monotonic() < deadline, f"citius is not ready after {START_TIMEOUT} s:\n{self.log.read_text()}"
            time.sleep(0.01)

    def _is_ready(self):
        # A killed process leaves its endpoint behind. The next one removes it before it writes its id to the lock file.
        lock = self.home / "lock"
        is_locked = lock.exists() and lock.read_text().strip() == str(self.process.pid)
        return is_locked and (self.home / "endpoint").exists()

    @property
    def address(self):
        return (self.home / "endpoint").read_text().strip()

    @property
    def token(self):
        return (self.home / "token").read_text().strip()

    def stop(self):
        self.process.terminate()
        self.process.wait(START_TIMEOUT)

    def kill(self):
        self.process.kill()
        self.process.wait()


@pytest.fixture(scope="session")
def server(tmp_path_factory):
    server = Server(tmp_path_factory.mktemp("citius"))
    server.start()
    for name in ["CITIUS_MASTER", "CITIUS_TOKEN_FILE"]:
        os.environ.pop(name, None)
    os.environ["CITIUS_HOME"] = str(server.home)
    yield server
    server.stop()


@pytest.fixture(scope="session")
def client(server):
    return citius.connect()


@pytest.fixture
def folder(client, request):
    """A directory for one test."""
    path = f"/tests/{request.module.__name__}/{abs(hash(request.node.name))}"
    client.mkdir(path, parents=True)
    yield path
    client.delete(path, recursive=True)
