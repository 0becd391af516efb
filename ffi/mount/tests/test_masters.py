"""A mount while the masters of its cluster change. Each test has a cluster of its own."""

import contextlib
import os
import signal
import subprocess
import time
from pathlib import Path

import pytest
import servers
from conftest import TIMEOUT, wait_until

UID = 420_000
# After its last call, a mount goes on polling for the recalls of its leases for less than this many seconds.
IDLE_AFTER = 5
ESTABLISHED = "01"


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setenv("CITIUS_HOME", "")
    with servers.citius_master(tmp_path) as citius:
        yield citius


@pytest.fixture
def directory():
    return "/"


def open_connections(pid):
    """The inodes of the TCP sockets of a process that neither side has closed."""
    descriptors = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            descriptors.add(os.readlink(descriptor))
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return {row[9] for row in rows if row[3] == ESTABLISHED and f"socket:[{row[9]}]" in descriptors}


def list_as_user(folder):
    return subprocess.check_output(["/bin/ls", folder], user=UID, cwd="/", text=True, timeout=TIMEOUT).split()


def test_an_idle_mount_learns_of_masters_that_join(cluster, fuse, tmp_path_factory):
    """An idle mount once knew only the first master, and hung after that master had died."""
    cluster.run("user", "add", str(UID))
    mount = fuse("--multi-user")
    assert list_as_user(mount.path) == []
    server = mount.server()
    time.sleep(IDLE_AFTER)
    earlier = open_connections(server)
    joining = [f"--join={(cluster.home / 'endpoint').read_text().strip()}", f"--token-file={cluster.home}/token"]
    with servers.citius_master(tmp_path_factory.mktemp("second"), *joining) as second:
        wait_until(lambda: open_connections(server) - earlier)
        with servers.citius_master(tmp_path_factory.mktemp("third"), *joining):
            os.kill(cluster.pid, signal.SIGKILL)
            second.run("mkdir", "/new")
            assert list_as_user(mount / "new") == []
            assert (mount / "new").is_dir()
            mount.supervisor.terminate()
            mount.supervisor.wait(TIMEOUT)
