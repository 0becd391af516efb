"""Calls to the master and requests to the bucket for small files."""

import contextlib
import functools
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import boto3
import costs
import pytest
from conftest import wait_until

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


def s3_of(lake):
    keys = {"aws_access_key_id": lake.direct.key, "aws_secret_access_key": lake.direct.secret}
    return boto3.client("s3", endpoint_url=lake.direct.endpoint, region_name=lake.direct.region, **keys)


@pytest.fixture
def put(lake):
    """Puts objects into the bucket, as another program would."""
    s3 = s3_of(lake)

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


def cached_bytes(paths):
    return sum(int(os.getxattr(path, "user.citius.cached_bytes")) for path in paths)


@pytest.mark.parametrize("offset", [0, 450_000, 899_900])
def test_opens_stop_fetching_whole_files_for_a_program_that_reads_little_of_each(lake, here, put, offset):
    put(names := [f"little-{offset}/{number:02}" for number in range(40)], content := random.randbytes(900_000))
    # The credit that the mount earns here is not for opens.
    put([f"long-{offset}"], bytes(20 << 20))
    (here / f"lake/long-{offset}").read_bytes()
    for path in (paths := [here / "lake" / name for name in names]):
        with open(path, "rb", buffering=0) as file:
            assert os.pread(file.fileno(), 100, offset) == content[offset : offset + 100]
    assert cached_bytes(paths) <= 3 * 40 * 100 + (16 << 20)
    # The first file that is read whole makes opens fetch whole files again.
    put(names := [f"whole-{offset}-{number}" for number in range(3)], content)
    whole = [here / "lake" / name for name in names]
    assert whole[0].read_bytes() == content
    assert lake.cost(lambda: [path.read_bytes() for path in whole[1:]]).fetches == 2
    assert all(path.read_bytes() == content for path in paths + whole)


@pytest.mark.parametrize("length", [100_000, 900_000])
@pytest.mark.parametrize("order", ["sorted", "shuffled"])
def test_files_that_are_read_whole_take_one_get_each(lake, here, put, length, order):
    names = [f"{order}-{length}/{number:02}" for number in range(60)]
    put(names, content := random.randbytes(length))
    if order == "shuffled":
        random.Random(1).shuffle(names)

    def read():
        assert all((here / "lake" / name).read_bytes() == content for name in names)

    assert lake.cost(read).fetches == len(names)


def test_a_file_is_uploaded_before_its_close_and_a_new_header_costs_one_part(lake, here):
    s3, content = s3_of(lake), random.randbytes(40 << 20)
    at = {"Bucket": lake.direct.name, "Key": "streamed"}

    def uploads():
        listed = s3.list_multipart_uploads(Bucket=lake.direct.name, Prefix="streamed")
        return [upload["UploadId"] for upload in listed.get("Uploads", [])]

    with open(here / "lake/streamed", "wb", buffering=0) as file:
        file.write(content)
        [upload] = wait_until(uploads)
        wait_until(lambda: len(s3.list_parts(**at, UploadId=upload).get("Parts", [])) == 4)
        os.pwrite(file.fileno(), b"header", 0)
        cost = lake.cost(file.close)
    # The last part, the first one again, and the completion with its HEAD.
    assert cost.requests == 4, cost
    assert s3.get_object(**at)["Body"].read() == b"header" + content[6:]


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


def test_commands_for_many_paths_keep_many_requests_in_flight(tmp_path, store):
    with costs.lake(tmp_path, delay=0.1) as lake:
        s3, at_once = s3_of(lake), {}
        for command in "load", "pin", "ls", "du", "rm":
            # Each file has a top directory of its own, so that no listing finds another.
            names = [f"{command}{number}/file" for number in range(32)]
            for name in names:
                s3.put_object(Bucket=lake.direct.name, Key=name, Body=b"")
            lake.cluster.run("ls", "/lake")
            at_once[command] = lake.requests_at_once(
                functools.partial(lake.cluster.run, command, *(f"/lake/{name}" for name in names))
            )
        assert min(at_once.values()) >= 8, at_once


def test_an_append_keeps_the_tags_that_another_program_has_just_set(lake, here):
    """Tags leave the ETag alone, so the condition of the PUT cannot protect them: each append needs its HEAD."""
    s3, key = s3_of(lake), {"Bucket": lake.direct.name, "Key": "events"}

    def append():
        with open(here / "lake/events", "ab") as file:
            file.write(b"x")

    append(), append()
    etag, tags = s3.head_object(**key)["ETag"], [{"Key": "keep", "Value": "yes"}]
    s3.put_object_tagging(**key, Tagging={"TagSet": tags})
    assert s3.head_object(**key)["ETag"] == etag
    append()
    assert (s3.get_object(**key)["Body"].read(), s3.get_object_tagging(**key)["TagSet"]) == (b"xxx", tags)


def test_open_files_start_no_thread_each(lake, here):
    s3, top, tasks = s3_of(lake), here / "lake/open", Path(f"/proc/{here.server()}/task")
    top.mkdir()
    with contextlib.ExitStack() as stack:
        for number in range(300):
            stack.enter_context(open(top / str(number), "wb", buffering=0)).write(b"x")
        # The arrival of this later log shows that the mount has looked at the other files.
        stack.enter_context(open(top / "log", "ab", buffering=0)).write(b"x")
        before, threads = set(os.listdir(tasks)), set()

        def has_log():
            threads.update(os.listdir(tasks))
            time.sleep(0.2)
            return s3.list_objects_v2(Bucket=lake.direct.name, Prefix="open/log")["KeyCount"]

        wait_until(has_log)
        assert len((threads | set(os.listdir(tasks))) - before) <= 8
