"""One cluster of two workers for each test process, with the buckets `folder` and `remote`, a slow S3 mount. CITIUS_BIN names the program."""

import contextlib
import http.client
import itertools
import os
import sys
import time
import urllib.parse
from dataclasses import dataclass
from pathlib import Path

import boto3
import botocore.auth
import botocore.awsrequest
import botocore.config
import botocore.credentials
import pytest

sys.path.append(str(Path(__file__).resolve().parents[3] / "perf/python"))
import servers  # noqa: E402

MIB, TIMEOUT, STORE_DELAY = 1 << 20, 60, 0.002
WORKER_FLAGS = ["--shards=1", "--hugepage-pool=false"]
NUMBERS = itertools.count()


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not (result := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return result


def error_of(call, *arguments, **options):
    """The code of S3's error; None after a success."""
    try:
        call(*arguments, **options)
    except botocore.exceptions.ClientError as error:
        return error.response["Error"]["Code"]


def connect(variables, verify=None, **config):
    """A client that does not retry."""
    config = botocore.config.Config(retries={"total_max_attempts": 1}, **config)
    keys = {name.lower(): variables[name] for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]}
    return boto3.client(
        "s3", "us-east-1", endpoint_url=variables["AWS_ENDPOINT_URL"], verify=verify, config=config, **keys
    )


@dataclass
class Place:
    """A new prefix in a bucket, as one endpoint serves it."""

    variables: dict
    bucket: str
    prefix: str

    def __post_init__(self):
        self.s3, self.path = connect(self.variables), f"/{self.bucket}/{self.prefix}"

    def at(self, name):
        return {"Bucket": self.bucket, "Key": self.prefix + name}

    def put(self, name, body=b"", **options):
        return self.s3.put_object(**self.at(name), Body=body, **options)

    def get(self, name, **options):
        return self.s3.get_object(**self.at(name), **options)["Body"].read()

    def head(self, name, **options):
        return self.s3.head_object(**self.at(name), **options)

    def delete(self, name, **options):
        return self.s3.delete_object(**self.at(name), **options)

    def names(self):
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=self.bucket, Prefix=self.prefix)
        return [it["Key"].removeprefix(self.prefix) for page in pages for it in page.get("Contents", [])]

    def begin(self, method, path, headers={}):
        """Sends the signed head of a request, and returns its connection."""
        url = self.variables["AWS_ENDPOINT_URL"]
        request = botocore.awsrequest.AWSRequest(
            method, url + path, {"x-amz-content-sha256": "UNSIGNED-PAYLOAD", **headers}
        )
        keys = botocore.credentials.Credentials(
            self.variables["AWS_ACCESS_KEY_ID"], self.variables["AWS_SECRET_ACCESS_KEY"]
        )
        botocore.auth.SigV4Auth(keys, "s3", "us-east-1").add_auth(request)
        connection = http.client.HTTPConnection(urllib.parse.urlsplit(url).netloc, timeout=TIMEOUT)
        connection.request(method, path, headers=dict(request.headers))
        return connection

    def send(self, method, name, body=b"", headers={}):
        connection = self.begin(method, self.path + name, {"content-length": f"{len(body)}", **headers})
        connection.send(body)
        return connection.getresponse()


@pytest.fixture(scope="session", autouse=True)
def clean_environment():
    for name in [name for name in os.environ if name.startswith(("AWS_", "CITIUS_MASTER", "CITIUS_TOKEN"))]:
        del os.environ[name]
    os.environ.update(
        AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull, AWS_EC2_METADATA_DISABLED="true"
    )


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    top = tmp_path_factory.mktemp("cluster")
    (top / "folder").mkdir()
    with servers.citius_local(top, 512, *WORKER_FLAGS, f"--mount=/folder={top}/folder") as citius:
        with servers.citius_worker(
            citius, tmp_path_factory.mktemp("worker"), 512, *WORKER_FLAGS, "--s3-listen=127.0.0.1:0"
        ):
            yield citius


@pytest.fixture(scope="session")
def endpoints(cluster):
    """The variables of `citius s3 env`, for each of the two workers."""
    variables = cluster.json("s3", "env", "--key=default")
    first, second = cluster.json("cluster")["interfaces"][0]["urls"]
    return [{**variables, "AWS_ENDPOINT_URL": url} for url in (first, second)]


@pytest.fixture(scope="session")
def remote(cluster, tmp_path_factory):
    """The under-store of the bucket `remote`."""
    with servers.seaweedfs(tmp_path_factory.mktemp("s3")) as direct, servers.delayed(direct, STORE_DELAY) as slow:
        cluster.mount("/remote", slow, sync_interval=None)
        yield direct


@pytest.fixture(params=["folder", "remote"])
def bucket(request):
    return request.param


@pytest.fixture
def here(endpoints, bucket, request):
    if bucket == "remote":
        request.getfixturevalue("remote")
    return Place(endpoints[0], bucket, f"t{next(NUMBERS)}/")


@pytest.fixture
def there(endpoints, here):
    """The same prefix at the other worker."""
    return Place(endpoints[1], here.bucket, here.prefix)


@pytest.fixture
def direct(remote, here):
    """The same prefix in the under-store of `remote`."""
    return Place(
        {"AWS_ENDPOINT_URL": remote.endpoint, "AWS_ACCESS_KEY_ID": remote.key, "AWS_SECRET_ACCESS_KEY": remote.secret},
        remote.name,
        here.prefix,
    )


@pytest.fixture
def alone(tmp_path):
    """Runs a `citius local` with flags of its own, always in the same home, and kills it at the end of the block."""

    @contextlib.contextmanager
    def start(*flags, mib=256):
        (tmp_path / "folder").mkdir(exist_ok=True)
        (tmp_path / "home/endpoint").unlink(missing_ok=True)
        with servers.citius_local(tmp_path, mib, *WORKER_FLAGS, f"--mount=/folder={tmp_path}/folder", *flags) as citius:
            yield citius, Place(citius.json("s3", "env"), "folder", "")

    return start


on_a_folder = pytest.mark.parametrize("bucket", ["folder"])
on_a_remote_store = pytest.mark.parametrize("bucket", ["remote"])
