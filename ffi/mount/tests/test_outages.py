"""The table "When a part is away" of docs/guarantees.md, for the mount, the Python package and the S3 endpoint.

The jar has it in `FallbackTests`. Each test has a cluster of its own, with a read-only mount and default settings.
"""

import contextlib
import errno
import multiprocessing
import os
import signal
import time
from dataclasses import replace

import boto3
import botocore.config
import pytest
import servers
from conftest import raises, stopped, wait_until
from test_write_back import files, kill_with_queue

import citius

# Enough files that each of the two workers owns some.
NAMES = [f"{number:02}" for number in range(12)]
SAMPLES = [f"samples/{number % 3}/{number}" for number in range(300)]
TIMEOUT = 8
CONTENT_TYPE = "text/csv"


class Mount:
    def __init__(self, path):
        self.path = path

    def read(self, name):
        return (self.path / "lake" / name).read_bytes()

    def list(self, name):
        return sorted(os.listdir(self.path / "lake" / name))

    def write(self):
        (self.path / "own/new").write_bytes(b"new")


class Package:
    def __init__(self, address, token):
        self.client = citius.connect(address, token, timeout=TIMEOUT)

    def read(self, name):
        with self.client.open(f"/lake/{name}") as file:
            return file.read()

    def list(self, name):
        return [os.path.basename(entry.path) for entry in self.client.list(f"/lake/{name}")]

    def write(self, name="new"):
        with self.client.open(f"/own/{name}", "wb") as file:
            file.write(b"new")


class Endpoint:
    def __init__(self, variables):
        self.s3 = boto3.client(
            "s3",
            endpoint_url=variables["AWS_ENDPOINT_URL"],
            aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
            region_name="us-east-1",
            config=botocore.config.Config(retries={"total_max_attempts": 1}),
        )

    def read(self, name):
        return self.s3.get_object(Bucket="lake", Key=name)["Body"].read()

    def list(self, name):
        found = self.s3.list_objects_v2(Bucket="lake", Prefix=f"{name}/", Delimiter="/")["Contents"]
        return [entry["Key"].removeprefix(f"{name}/") for entry in found]


class Lake:
    """A master, two workers and a bucket with `pinned/` and `cold/`. Proxies can cut off the master and the bucket."""

    def __init__(self, stack, cluster, direct, folder):
        self.cluster = cluster
        self.cut_master, self.cut_bucket = multiprocessing.Value("b"), multiprocessing.Value("b")
        self.requests = multiprocessing.Value("q")
        master = replace(direct, endpoint=f"http://{cluster.json('cluster')['endpoints']['rpc']}")
        self.address = stack.enter_context(servers.delayed(master, 0, hangs=self.cut_master)).endpoint[7:]
        self.workers = []
        for flags in [["--s3-listen=127.0.0.1:0"], []]:
            (home := folder / f"worker-{len(self.workers)}").mkdir()
            flags += ["--shards=1", "--hugepage-pool=false"]
            worker = servers.citius_worker(cluster, home, 64, *flags, master=self.address)
            self.workers.append(stack.enter_context(worker))
        self.bucket_proxy = stack.enter_context(contextlib.ExitStack())
        bucket = self.bucket_proxy.enter_context(
            servers.delayed(direct, 0, hangs=self.cut_bucket, requests=self.requests)
        )
        cluster.mount("/lake", replace(bucket, name=f"{bucket.name}/outages"), sync_interval="1s")
        cluster.run("mount", "set", "/lake", "--read-only", "--option=stale_if_error=1h")
        cluster.run("pin", "/lake/pinned")
        self.token = (cluster.home / "token").read_text().strip()


def bucket_of(direct):
    keys = {"aws_access_key_id": direct.key, "aws_secret_access_key": direct.secret, "region_name": direct.region}
    return boto3.resource("s3", endpoint_url=direct.endpoint, **keys).Bucket(direct.name)


@pytest.fixture(scope="module")
def objects(tmp_path_factory):
    with servers.seaweedfs(tmp_path_factory.mktemp("s3")) as direct:
        bucket = bucket_of(direct)
        for name in [f"{directory}/{name}" for directory in ["pinned", "cold"] for name in NAMES] + SAMPLES:
            bucket.put_object(Key=f"outages/{name}", Body=name.encode(), ContentType=CONTENT_TYPE)
        yield direct


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setenv("CITIUS_HOME", "")
    with servers.citius_master(tmp_path) as master:
        yield master


@pytest.fixture
def directory():
    return "/"


@pytest.fixture
def lake(cluster, objects, tmp_path):
    with contextlib.ExitStack() as stack:
        yield Lake(stack, cluster, objects, tmp_path)
    assert not any("panicked" in log.read_text() for log in tmp_path.glob("worker-*/citius.log"))


@pytest.fixture
def readers(lake, fuse):
    mount = fuse(f"--master={lake.address}", f"--timeout={TIMEOUT}s")
    wait_until(lambda: any(interface["urls"] for interface in lake.cluster.json("cluster")["interfaces"]))
    readers = [Mount(mount.path), Package(lake.address, lake.token), Endpoint(lake.cluster.json("s3", "env"))]
    assert_reads(readers, "pinned")
    return readers


def assert_reads(readers, directory):
    for reader in readers:
        assert reader.list(directory) == NAMES, reader
        for name in [f"{directory}/{name}" for name in NAMES]:
            assert reader.read(name) == name.encode(), reader


def has_stood_still(counter):
    before = counter.value
    time.sleep(1)
    return counter.value == before


@contextlib.contextmanager
def killed(pid):
    os.kill(pid, signal.SIGKILL)
    yield


@contextlib.contextmanager
def cut_off(switch):
    switch.value = True
    try:
        yield
    finally:
        switch.value = False


@pytest.mark.parametrize("how", ["killed", "paused", "cut off"])
def test_without_masters_all_files_are_read_and_writes_fail(lake, readers, fuse, how):
    lake.cluster.run("mkdir", "/own")
    pid = lake.cluster.pid
    with {"killed": killed(pid), "paused": stopped(pid), "cut off": cut_off(lake.cut_master)}[how]:
        # No worker has the headers of an object that nobody has read.
        assert readers[2].s3.head_object(Bucket="lake", Key="cold/00")["ContentType"] == CONTENT_TYPE
        assert_reads(readers, "cold")
        assert_reads(readers, "pinned")
        with pytest.raises(OSError, match="no master answers"):
            readers[1].write()
        with pytest.raises(OSError):
            readers[0].write()
        new_readers = [Package(lake.address, lake.token), Mount(fuse(f"--master={lake.address}").path)]
        assert_reads(new_readers, "cold")
    if how != "killed":
        # The creates that have timed out may reach the master now, and hold their name for a moment.
        readers[1].write("later")


def test_without_masters_a_mount_that_never_changes_is_not_asked_about_each_file(lake, readers):
    lake.cluster.run("mount", "set", "/lake", "--sync-interval=never")
    lake.cluster.run("pin", "/lake/samples")

    def requests_of(names):
        before = lake.requests.value
        for name in names:
            assert readers[0].read(name) == name.encode()
        return lake.requests.value - before

    with killed(lake.cluster.pid):
        # The first reads earn listings. Those run in the background, and each file is asked about until they arrive.
        requests_of(SAMPLES[:60])
        wait_until(lambda: has_stood_still(lake.requests))
        assert requests_of(SAMPLES[60:]) < len(SAMPLES) / 3


def test_without_masters_a_queue_in_the_spool_does_not_keep_a_new_mount_from_reading(lake, objects, fuse, tmp_path):
    (spool := tmp_path / "spool").mkdir()
    lake.cluster.mount("/queued", replace(objects, name=f"{objects.name}/queued"))
    written = kill_with_queue(lake.cluster, fuse("--write-back", "--spool-dir", spool, root="/queued"))
    assert_reads([Package(lake.address, lake.token)], "pinned")
    with stopped(lake.cluster.pid):
        mount = fuse(f"--master={lake.address}", "--timeout=1h", "--spool-dir", spool)
        assert_reads([Mount(mount.path)], "pinned")
    assert "cannot be sent now: no master answers" in mount.log.read_text()
    assert files(fuse("--spool-dir", spool, root="/queued").path) == written


def test_without_masters_the_last_chmod_holds_and_a_replaced_file_is_stale(lake, readers, objects, fuse):
    bucket_of(objects).put_object(Key="shared/large", Body=bytes(40 << 20))
    lake.cluster.mount("/shared", replace(objects, name=f"{objects.name}/shared"), fallback="true")
    shared = readers[0].path / "shared"
    (shared / "script").write_text("#!/bin/sh")
    with open(shared / "large", "rb", buffering=0) as large:
        large.read(10)
        (shared / "script").chmod(0o755)
        with killed(lake.cluster.pid):
            assert os.access(fuse(f"--master={lake.address}") / "shared/script", os.X_OK)
            bucket_of(objects).put_object(Key="shared/large", Body=b"short")
            with raises(errno.ESTALE):
                large.read()


@pytest.mark.parametrize("how", ["killed", "cut off"])
def test_without_the_bucket_cached_files_are_read_and_no_other_is_called_missing(lake, readers, how):
    with cut_off(lake.cut_bucket) if how == "cut off" else contextlib.nullcontext(lake.bucket_proxy.close()):
        wait_until(
            lambda: assert_reads(readers, "pinned") or "is away" in str(lake.cluster.json("cluster")["warnings"])
        )
        assert_reads(readers, "pinned")
        for reader in readers[:2]:
            with pytest.raises(OSError) as caught:
                reader.read("cold/00")
            assert not isinstance(caught.value, FileNotFoundError)


def test_without_the_bucket_the_endpoint_does_without_headers_and_has_them_again_afterwards(lake, readers):
    lake.cluster.run("mount", "set", "/lake", "--sync-interval=never")
    # The master has dropped its metadata of the changed mount.
    assert readers[1].list("cold") == readers[1].list("pinned") == NAMES

    def content_type(name):
        return readers[2].s3.head_object(Bucket="lake", Key=name)["ContentType"]

    with cut_off(lake.cut_bucket):
        assert content_type("cold/00") != CONTENT_TYPE
        assert content_type("pinned/00") == CONTENT_TYPE
    wait_until(lambda: content_type("cold/01") == CONTENT_TYPE)


@pytest.mark.parametrize("how", [killed, stopped])
def test_without_one_worker_all_files_are_read(lake, readers, how):
    with how(lake.workers[1]):
        assert_reads(readers, "pinned")
        assert_reads(readers, "cold")
