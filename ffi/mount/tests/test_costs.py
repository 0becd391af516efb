"""Calls to the master and requests to the bucket for small files."""

import os
import random
from concurrent.futures import ThreadPoolExecutor

import boto3
import costs
import pytest

pytestmark = pytest.mark.parametrize("store", ["s3"])


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with costs.lake(tmp_path_factory.mktemp("lake")) as lake:
        yield lake


@pytest.fixture
def cluster(lake):
    return lake.cluster


@pytest.fixture
def directory(store):
    return "/"


@pytest.fixture
def put(lake):
    """Puts objects into the bucket, as another program would."""
    keys = {"aws_access_key_id": lake.direct.key, "aws_secret_access_key": lake.direct.secret}
    s3 = boto3.client("s3", endpoint_url=lake.direct.endpoint, region_name=lake.direct.region, **keys)

    def put(names, content):
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda name: s3.put_object(Bucket=lake.direct.name, Key=name, Body=content), names))
        # The master may have cached the top directory.
        lake.cluster.run("ls", "/lake")

    return put


def test_an_epoch_over_cached_files_leaves_master_and_bucket_alone(lake, here):
    top = here / "lake/set"
    costs.check_epoch(
        lake,
        lambda name: os.listdir(top / name),
        lambda name: (top / name).read_bytes(),
        lambda name: (top / name).exists(),
    )


def test_a_file_of_one_megabyte_takes_one_get(lake, here, put):
    put(["megabyte"], content := random.randbytes(10**6))
    read = []
    assert lake.cost(lambda: read.append((here / "lake/megabyte").read_bytes())).fetches == 1
    assert read == [content]


def test_scattered_reads_fetch_nothing_else(lake, here, put):
    names = [f"tree/{directory}/{file}.jpg" for directory in range(30) for file in range(34 * costs.DIRECTORIES)]
    put(names, b"x")
    put(chosen := random.Random(2).sample(names, 10), bytes(100_000))
    cost = lake.cost(lambda: [(here / "lake" / name).read_bytes() for name in chosen])
    print(cost)
    # A lookup of a directory takes a HEAD and a listing, and that of a file a HEAD.
    assert cost.fetches == 10 and cost.requests - cost.fetches <= 40, cost


def test_the_modules_of_a_package_are_found_and_fetched_ahead(lake, here, put):
    names = [f"package/{part}/{module}.pyc" for part in range(20) for module in range(15)]
    put(names, bytes(2000))

    def load():
        for name in sorted(names, key=lambda name: name.split("/")[::-1]):
            assert len((here / "lake" / name).read_bytes()) == 2000
            assert not (here / "lake" / name).with_suffix(".so").exists()

    cost = lake.cost(load)
    assert cost.fetches <= len(names) and cost.requests - cost.fetches <= 60, cost


def test_a_page_of_a_scratch_directory_takes_five_calls(lake, fuse):
    lake.cluster.run("mount", "add", "/kv", "scratch:", "--size=64MiB")
    (pages := fuse() / "kv/pages").mkdir()

    def store():
        for number in range(100):
            (pages / f"{number}.tmp").write_bytes(bytes([number]) * (256 << 10))
            os.rename(pages / f"{number}.tmp", pages / str(number))

    cost = lake.cost(store)
    assert cost.own_calls() <= 550, cost
    assert all((pages / str(number)).read_bytes() == bytes([number]) * (256 << 10) for number in range(100))
