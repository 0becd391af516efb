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


@contextlib.contextmanager
def two_more_masters(cluster, tmp_path_factory):
    joining = [f"--join={(cluster.home / 'endpoint').read_text().strip()}", f"--token-file={cluster.home}/token"]
    with (
        servers.citius_master(tmp_path_factory.mktemp("second"), *joining) as second,
        servers.citius_master(tmp_path_factory.mktemp("third"), *joining),
    ):
        yield second


def wait_for_three_masters(find_files):
    wait_until(lambda: any(file.read_text().split()[1].count(",") == 2 for file in find_files()))


def test_the_next_server_of_a_mount_knows_the_masters_that_have_joined(cluster, fuse, tmp_path, tmp_path_factory):
    mount = fuse(f"--master={cluster.json('cluster')['endpoints']['rpc']}", f"--spool-dir={tmp_path}")
    with two_more_masters(cluster, tmp_path_factory) as second:
        wait_for_three_masters(lambda: tmp_path.glob("citius-drafts-*/masters"))
        os.kill(cluster.pid, signal.SIGKILL)
        mount.kill_server()
        second.run("mkdir", "/new")
        subprocess.run(["test", "-d", mount / "new"], check=True, timeout=TIMEOUT)
        mount.supervisor.terminate()
        assert mount.supervisor.wait(TIMEOUT) == 0 and not list(tmp_path.glob("citius-drafts-*"))


def test_a_worker_that_was_given_one_master_starts_again_without_it(cluster, tmp_path_factory):
    """Its S3 endpoint, its executor of jobs and its loader of pins have clients of their own."""
    folder, store = tmp_path_factory.mktemp("worker"), tmp_path_factory.mktemp("store")
    (store / "file").write_bytes(bytes(1 << 20))
    flags = ["--shards=1", "--s3-listen=127.0.0.1:0"]
    with two_more_masters(cluster, tmp_path_factory) as second:
        second.run("mount", "add", "/store", store)
        first_run, second_run = (servers.citius_worker(cluster, folder, 128, *flags) for _ in range(2))
        with first_run:
            wait_for_three_masters(lambda: folder.glob("home/masters"))
            second.run("pin", "/store")
        os.kill(cluster.pid, signal.SIGKILL)
        (folder / "home/endpoint").unlink()
        with second_run:
            wait_until(lambda: second.json("stat", "/store/file")["cached_bytes"] == 1 << 20)
