"""One cluster for each test process, with a folder at /folder and a slow bucket at /s3. CITIUS_BIN names the program."""

import contextlib
import itertools
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import boto3
import pytest

sys.path.append(str(Path(__file__).resolve().parents[3] / "perf/python"))
import servers  # noqa: E402

TIMEOUT = 60
STORE_DELAY = 0.002
NUMBERS = itertools.count()
SHARED_CLUSTERS = []


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not (result := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.005)
    return result


def shell(script, folder):
    return subprocess.check_output(["bash", "-euo", "pipefail", "-c", script], cwd=folder, text=True)


def is_mounted(path):
    return f" {path} " in Path("/proc/self/mountinfo").read_text()


@contextlib.contextmanager
def raises(number):
    with pytest.raises(OSError) as caught:
        yield
    assert caught.value.errno == number, caught.value


@contextlib.contextmanager
def stopped(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        os.waitid(os.P_PID, pid, os.WSTOPPED) if pid in children(os.getpid()) else None
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@contextlib.contextmanager
def immutable(path: Path) -> Iterator[None]:
    """Not even root can change the entries of this directory meanwhile."""
    subprocess.run(["chattr", "+i", path], check=True)
    try:
        yield
    finally:
        subprocess.run(["chattr", "-i", path], check=True)


def children(pid):
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


@dataclass
class Mount:
    """A `citius fuse`. Each stands for a host."""

    path: Path
    supervisor: subprocess.Popen
    log: Path

    def __truediv__(self, name):
        return self.path / name

    def server(self):
        os.statvfs(self.path)
        return children(self.supervisor.pid)[0]

    def kill_server(self):
        server = self.server()
        os.kill(server, signal.SIGKILL)
        wait_until(lambda: server not in children(self.supervisor.pid))

    def upgrade(self):
        server = self.server()
        self.supervisor.send_signal(signal.SIGHUP)
        wait_until(lambda: server not in children(self.supervisor.pid))


def folder_cluster(top, *flags):
    (top / "folder").mkdir()
    for name in ["CITIUS_MASTER", "CITIUS_TOKEN_FILE"]:
        os.environ.pop(name, None)
    os.umask(0o022)
    return servers.citius_local(
        top, 512, "--shards=1", "--hugepage-pool=false", f"--mount=/folder={top}/folder", *flags
    )


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    with folder_cluster(tmp_path_factory.mktemp("cluster")) as citius:
        SHARED_CLUSTERS.append(citius)
        yield citius


@pytest.fixture(autouse=True)
def without_earlier_users():
    """Removes the users that a test has added. With users, a cluster makes no real links, and keeps more files private."""
    yield
    for shared in SHARED_CLUSTERS:
        listed = subprocess.check_output([shared.program, "--home", shared.home, "--json", "user", "ls"])
        for name in {json.loads(line)["name"] for line in listed.splitlines()} - {"admin", "client"}:
            shared.run("user", "rm", name)


@pytest.fixture(scope="session")
def bucket(cluster, tmp_path_factory):
    with servers.seaweedfs(tmp_path_factory.mktemp("s3")) as direct, servers.delayed(direct, STORE_DELAY) as slow:
        cluster.mount("/s3", slow, sync_interval=None)
        keys = {"aws_access_key_id": direct.key, "aws_secret_access_key": direct.secret, "region_name": direct.region}
        bucket = boto3.resource("s3", endpoint_url=direct.endpoint, **keys).Bucket(direct.name)
        bucket.direct = direct
        yield bucket


@pytest.fixture(params=["folder", "s3"])
def store(request):
    return request.param


@pytest.fixture
def directory(cluster, store, request):
    """A new directory of the namespace."""
    if store == "s3":
        request.getfixturevalue("bucket")
    path = f"/{store}/{next(NUMBERS)}"
    cluster.run("mkdir", path)
    return path


@pytest.fixture
def stored(cluster, store, directory, request, tmp_path):
    """Returns a local folder with what the under-store has, without the help of Citius."""

    def fetch():
        if store == "folder":
            return cluster.home.parent / directory[1:]
        copy, prefix = tmp_path / f"stored-{next(NUMBERS)}", directory.removeprefix("/s3/") + "/"
        copy.mkdir()
        for found in request.getfixturevalue("bucket").objects.filter(Prefix=prefix):
            path = copy / found.key.removeprefix(prefix)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.mkdir(exist_ok=True) if found.key.endswith("/") else path.write_bytes(found.get()["Body"].read())
        return copy

    return fetch


@pytest.fixture
def public():
    """A folder on tmpfs that all users can reach."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as top:
        os.chmod(top, 0o755)
        yield Path(top)


@pytest.fixture
def fuse(cluster, directory, tmp_path, public):
    """Mounts the directory, with flags."""
    mounts = []

    def start(*flags, program=cluster.program, root=directory):
        path = (public if {"--allow-other", "--multi-user"} & set(flags) else tmp_path) / f"mount-{next(NUMBERS)}"
        with open(tmp_path / f"{path.name}.log", "w") as log:
            supervisor = subprocess.Popen([program, "fuse", path, "--path", root, *flags], stderr=log)
        mounts.append(Mount(path, supervisor, Path(log.name)))
        wait_until(lambda: is_mounted(path) or supervisor.poll() is not None)
        assert supervisor.poll() is None
        return mounts[-1]

    yield start
    for mount in mounts:
        # The second one discards the files that a failed test has left open.
        wait_until(lambda: mount.supervisor.send_signal(signal.SIGINT) or mount.supervisor.poll() is not None)
        print(mount.log.read_text())
    assert not any(is_mounted(mount.path) or "panicked" in mount.log.read_text() for mount in mounts)


@pytest.fixture
def here(fuse):
    return fuse()


@pytest.fixture
def there(fuse):
    return fuse()


on_a_folder = pytest.mark.parametrize("store", ["folder"])


@pytest.fixture
def other(cluster, bucket, tmp_path):
    """Another cluster, without mounts."""
    (tmp_path / "other").mkdir()
    with servers.citius_local(tmp_path / "other", 128, "--shards=1", "--hugepage-pool=false") as citius:
        os.environ["CITIUS_HOME"] = str(cluster.home)
        yield citius
