"""What multipart uploads and copies cost in the under-store."""

import multiprocessing
import os
import time
import types
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import MIB, NUMBERS, Place, error_of, on_a_remote_store, servers, wait_until
from test_objects import begin_upload, complete, part
from test_users import place_of

pytestmark = on_a_remote_store
PART = 6 * MIB


@pytest.fixture
def far(cluster, endpoints, remote, direct):
    """The under-store of `direct` behind a proxy that counts, as each of the two endpoints serves it."""
    counters = {counter: multiprocessing.Value("q") for counter in ["sent", "fetches", "requests", "parts", "hangs"]}
    name = f"far-{next(NUMBERS)}"
    with servers.delayed(remote, 0.002, **counters) as proxy:
        cluster.mount(f"/{name}", proxy, hedge="off")
        here, there = [Place(endpoint, name, direct.prefix) for endpoint in endpoints]
        yield types.SimpleNamespace(here=here, there=there, **counters)
        cluster.run("persist", f"/{name}")
        cluster.run("mount", "rm", f"/{name}")


def unfinished(direct):
    return direct.s3.list_multipart_uploads(Bucket=direct.bucket, Prefix=direct.prefix).get("Uploads", [])


def passed_on(far, name, place=None, **options):
    """An upload whose parts the under-store has, with those parts and its content. Both endpoints have got some."""
    upload, content = begin_upload(place or far.here, name, **options), os.urandom(3 * PART)
    before, places = far.parts.value, {2: place or far.here, 3: place or far.there, 1: place or far.there}
    parts = {number: part(at, upload, number, content[(number - 1) * PART :][:PART]) for number, at in places.items()}
    wait_until(lambda: far.parts.value == before + 3)
    return upload, [parts[number] for number in sorted(parts)], content


def wait_until_no_upload_is_left(direct) -> None:
    wait_until(lambda: time.sleep(0.2) or not unfinished(direct))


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
    upload, parts, content = passed_on(far, "new/f", Metadata={"m": "1"}, ContentType="text/x")
    requests = far.requests.value
    assert part(far.here, upload, 2, content[PART : 2 * PART]) == parts[1] and far.requests.value == requests
    parts, content = [*parts, part(far.here, upload, 4, b"last")], content + b"last"
    assert far.there.names() == direct.names() == [] and len(unfinished(direct)) == 1
    etag = complete(far.here, upload, parts, IfNoneMatch="*")
    assert far.sent.value < len(content) + MIB and not unfinished(direct)
    head = direct.head("new/f")
    assert (head["ETag"], head["Metadata"]["m"], head["ContentType"]) == (etag, "1", "text/x") and etag.endswith('-4"')
    assert direct.get("new/f") == far.there.get("new/f") == content and far.fetches.value == 0
    assert far.there.head("new/f", PartNumber=1)["ContentLength"] == PART
    far.here.delete("new/f")
    assert far.there.names() == []


def test_a_part_costs_one_request_and_may_have_several_blocks(far, direct) -> None:
    upload, parts, content = passed_on(far, "f")
    requests, large = far.requests.value, os.urandom(70 * MIB)
    parts.append(part(far.here, upload, 4, large))
    wait_until(lambda: far.parts.value == 4)
    assert far.requests.value == requests + 1
    complete(far.there, upload, parts)
    assert far.sent.value < len(content + large) + MIB
    assert direct.get("f") == far.here.get("f") == content + large


def test_an_object_with_a_part_of_several_blocks_stays_cached(alone, remote, direct) -> None:
    """The cluster is new, because a cache that other tests have filled keeps only a tenth for new blocks."""
    fetches, contents = multiprocessing.Value("q"), [os.urandom(PART), os.urandom(70 * MIB)]
    with servers.delayed(remote, 0.002, fetches=fetches) as proxy, alone(mib=512) as (citius, folder):
        citius.mount("/far", proxy, hedge="off")
        place = Place(folder.variables, "far", direct.prefix)
        upload = begin_upload(place, "f")
        complete(place, upload, [part(place, upload, index + 1, content) for index, content in enumerate(contents)])
        assert place.get("f") == b"".join(contents)
    assert fetches.value == 0


def test_parts_are_taken_while_the_store_hangs_and_are_sent_once(far, direct) -> None:
    upload, content = begin_upload(far.here, "f"), os.urandom(4 * PART)
    part(far.here, upload, 4, b"to be replaced")
    far.hangs.value = 1

    def send(index: int) -> dict:
        return part([far.here, far.there][index % 2], upload, index + 1, content[index * PART :][:PART])

    with ThreadPoolExecutor(4) as pool:
        parts = list(pool.map(send, range(4)))
    far.hangs.value = 0
    complete(far.here, upload, parts)
    assert direct.get("f") == content and far.sent.value < len(content) + MIB
    wait_until_no_upload_is_left(direct)


@pytest.mark.parametrize("event", ["other part", "fewer parts", "gap", "short part", "lost upload"])
def test_parts_that_do_not_fit_are_copied(far, direct, event: str) -> None:
    upload, parts, content = passed_on(far, "f")
    if event == "other part":
        parts[0], content = part(far.there, upload, 1, bytes(PART)), bytes(PART) + content[PART:]
    elif event == "fewer parts":
        parts, content = parts[:2], content[: 2 * PART]
    elif event == "gap":
        parts, content = [*parts, part(far.here, upload, 5, b"last")], content + b"last"
    elif event == "short part":
        parts, content = [*parts, part(far.here, upload, 4, b"a"), part(far.here, upload, 5, b"b")], content + b"ab"
    else:
        direct.s3.abort_multipart_upload(**direct.at("f"), UploadId=unfinished(direct)[0]["UploadId"])
    complete(far.here, upload, parts)
    assert direct.get("f") == far.there.get("f") == content
    wait_until_no_upload_is_left(direct)


@pytest.mark.parametrize("is_through_citius", [True, False])
def test_a_failed_condition_keeps_the_parts(far, direct, is_through_citius: bool) -> None:
    upload, parts, content = passed_on(far, "f")
    (far.there if is_through_citius else direct).put("f", b"theirs")
    assert error_of(complete, far.here, upload, parts, IfNoneMatch="*") == "PreconditionFailed"
    assert direct.get("f") == b"theirs"
    complete(far.here, upload, parts)
    assert direct.get("f") == content and (far.sent.value < len(content) + MIB or not is_through_citius)
    wait_until_no_upload_is_left(direct)


def test_parts_that_are_in_the_store_as_files_too_are_not_downloaded(far, direct, cluster) -> None:
    upload, parts, content = passed_on(far, "f")
    cluster.run("persist", f"/{far.here.bucket}")
    sent = far.sent.value
    complete(far.here, upload, parts)
    assert far.sent.value < sent + MIB and far.fetches.value == 0
    assert direct.get("f") == far.there.get("f") == content


@pytest.mark.parametrize("is_made_private", [False, True])
def test_an_object_gets_the_rights_that_it_has_at_the_completion(
    far, direct, cluster, tmp_path, is_made_private
) -> None:
    cluster.run("mkdir", "-p", far.here.path)
    cluster.run("chmod", "777", far.here.path)
    user, _ = place_of(cluster, far.here, tmp_path, "owner")
    upload, parts, content = passed_on(far, "f", user)
    for name in ["like-f", "f"][: 1 + is_made_private]:
        user.put(name)
        if is_made_private:
            cluster.run("chmod", "600", user.path + name)
            user.put(name)
    complete(user, upload, parts)
    labels = [{**direct.head(name)["Metadata"], "citius-file": ""} for name in ["f", "like-f"]]
    assert labels[0] == labels[1] and "owner-" in str(labels[0])
    assert direct.get("f") == content and (far.sent.value < len(content) + MIB) != is_made_private
    wait_until_no_upload_is_left(direct)


def test_an_upload_goes_on_after_a_crash_with_the_parts_that_the_store_has(alone, remote, direct) -> None:
    sent, hangs, answered = [multiprocessing.Value("q") for _ in range(3)]
    content = os.urandom(4 * PART)
    with servers.delayed(remote, 0.002, sent=sent, hangs=hangs, parts=answered) as proxy:
        with alone() as (citius, folder):
            citius.mount("/far", proxy, hedge="off")
            place = Place(folder.variables, "far", direct.prefix)
            upload = begin_upload(place, "f")
            parts = [part(place, upload, index + 1, content[index * PART :][:PART]) for index in range(3)]
            wait_until(lambda: answered.value == 3)
            hangs.value = 1
            parts.append(part(place, upload, 4, content[3 * PART :]))
        hangs.value = 0
        with alone() as (_, folder):
            assert complete(Place(folder.variables, "far", direct.prefix), upload, parts).endswith('-4"')
    assert direct.get("f") == content and sent.value < len(content) + PART + MIB and not unfinished(direct)


def test_an_abort_ends_the_upload_in_the_store(far, direct) -> None:
    upload, _, _ = passed_on(far, "new/f")
    assert unfinished(direct)
    far.there.s3.abort_multipart_upload(**upload)
    wait_until_no_upload_is_left(direct)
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
