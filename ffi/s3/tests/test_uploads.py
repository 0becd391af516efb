"""What multipart uploads and copies cost in the under-store."""

import multiprocessing
import os
import time
import types

import pytest
from conftest import MIB, NUMBERS, Place, error_of, on_a_remote_store, servers, wait_until
from test_objects import begin_upload, complete, part

pytestmark = on_a_remote_store
PART = 24 * MIB


@pytest.fixture
def far(cluster, endpoints, remote, direct):
    """The under-store of `direct` behind a proxy that counts, as each of the two endpoints serves it."""
    counters, name = {counter: multiprocessing.Value("q") for counter in ["sent", "fetches"]}, f"far-{next(NUMBERS)}"
    with servers.delayed(remote, 0.002, **counters) as proxy:
        cluster.mount(f"/{name}", proxy)
        here, there = [Place(endpoint, name, direct.prefix) for endpoint in endpoints]
        yield types.SimpleNamespace(here=here, there=there, **counters)
        cluster.run("persist", f"/{name}")
        cluster.run("mount", "rm", f"/{name}")


def unfinished(direct):
    return direct.s3.list_multipart_uploads(Bucket=direct.bucket, Prefix=direct.prefix).get("Uploads", [])


def passed_on(far, name, **options):
    """An upload whose first block is in the under-store, with its parts and its content."""
    upload, content = begin_upload(far.here, name, **options), os.urandom(3 * PART)
    before = far.sent.value
    parts = {number: part(far.here, upload, number, content[(number - 1) * PART :][:PART]) for number in (2, 1, 3)}
    wait_until(lambda: far.sent.value - before > 2 * PART)
    return upload, [parts[number] for number in sorted(parts)], content


def test_a_put_goes_on_to_the_store_before_its_body_ends(far, direct):
    content = os.urandom(40 * MIB)
    connection = far.here.begin("PUT", far.here.path + "f", {"content-length": f"{len(content)}"})
    connection.send(content[:-MIB])
    wait_until(lambda: far.sent.value > 32 * MIB)
    assert direct.names() == []
    connection.send(content[-MIB:])
    assert connection.getresponse().status == 200 and direct.get("f") == content
    assert far.sent.value < len(content) + MIB


def test_parts_go_on_to_the_store_as_they_arrive_and_nobody_sees_them(far, direct):
    upload, parts, content = passed_on(far, "new/f", Metadata={"m": "1"})
    assert far.there.names() == direct.names() == []
    complete(far.here, upload, parts, IfNoneMatch="*")
    assert far.sent.value < len(content) + MIB
    assert direct.get("new/f") == far.there.get("new/f") == content and direct.head("new/f")["Metadata"]["m"] == "1"
    assert far.there.head("new/f", PartNumber=1)["ContentLength"] == PART
    far.here.delete("new/f")
    assert far.there.names() == []


@pytest.mark.parametrize("event", ["other part", "fewer parts", "other endpoint", "put", "put in the store"])
def test_a_head_start_that_does_not_fit_changes_nothing(far, direct, event):
    upload, parts, content = passed_on(far, "f")
    if event == "other part":
        parts[0], content = part(far.there, upload, 1, b"new"), b"new" + content[PART:]
    elif event == "fewer parts":
        parts, content = parts[:1], content[:PART]
    elif event.startswith("put"):
        (direct if event == "put in the store" else far.there).put("f", b"theirs")
        assert (
            error_of(complete, far.here, upload, parts, IfNoneMatch="*") == "PreconditionFailed"
            and direct.get("f") == b"theirs"
        )
    complete(far.there if event == "other endpoint" else far.here, upload, parts)
    assert direct.get("f") == content
    wait_until(lambda: time.sleep(0.2) or not unfinished(direct))


def test_a_head_start_is_in_the_way_of_nobody(far, cluster):
    upload, parts, content = passed_on(far, "new/f")
    cluster.run("mkdir", "-p", far.here.path)
    cluster.run("mkdir", far.here.path + "new")
    complete(far.here, upload, parts)
    assert far.there.get("new/f") == content


def test_an_abort_ends_the_head_start(far, direct):
    upload, _, _ = passed_on(far, "new/f")
    assert unfinished(direct)
    far.there.s3.abort_multipart_upload(**upload)
    wait_until(lambda: time.sleep(0.2) or not unfinished(direct))
    assert far.here.names() == direct.names() == []


def test_a_copy_downloads_nothing_and_its_parts_outlast_their_source(far, direct):
    direct.put("source", content := os.urandom(20 * MIB))
    direct.put("small", content[: 2 * MIB])
    far.here.s3.copy_object(**far.here.at("copy"), CopySource=far.here.at("small"))
    far.here.s3.copy_object(
        **far.here.at("source"), CopySource=far.here.at("source"), Metadata={"m": "1"}, MetadataDirective="REPLACE"
    )
    upload = begin_upload(far.here, "parts")

    def copy_part(number, first, last):
        options = {"CopySource": far.here.at("source"), "CopySourceRange": f"bytes={first * MIB}-{last * MIB - 1}"}
        return {
            "PartNumber": number,
            "ETag": far.here.s3.upload_part_copy(**upload, PartNumber=number, **options)["CopyPartResult"]["ETag"],
        }

    parts = [copy_part(1, 8, 16), copy_part(2, 0, 8), copy_part(3, 16, 20)]
    assert direct.get("source") == content and direct.head("source")["Metadata"]["m"] == "1"
    direct.put("source", b"replaced")
    complete(far.there, upload, parts)
    assert far.fetches.value == 0 and far.sent.value < MIB
    assert direct.get("parts") == content[8 * MIB : 16 * MIB] + content[: 8 * MIB] + content[16 * MIB :]
    assert direct.get("copy") == content[: 2 * MIB]
