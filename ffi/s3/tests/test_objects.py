"""Objects, listings and uploads with boto3. "Rule" refers to the list in ffi/s3/README.md."""

import base64
import datetime
import hashlib
import multiprocessing
import os
import random
import re
import subprocess
import time
import zlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import MIB, Place, error_of, on_a_folder, on_a_remote_store, servers, wait_until


def crc32(content):
    return base64.b64encode(zlib.crc32(content).to_bytes(4)).decode()


def begin_upload(place, name, **options):
    return {**place.at(name), "UploadId": place.s3.create_multipart_upload(**place.at(name), **options)["UploadId"]}


def part(place, upload, number, content):
    return {"PartNumber": number, "ETag": place.s3.upload_part(**upload, PartNumber=number, Body=content)["ETag"]}


def complete(place, upload, parts, **options):
    return place.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}, **options)["ETag"]


def files_of_uploads(citius):
    """Parts are the only files of these tests that wait for their under-store."""
    return citius.json("cluster")["backlog"]["files"]


def test_rule_1_all_calls_agree_on_the_etag(here, there):
    etag = here.put("f", b"one")["ETag"]
    listed = there.s3.list_objects(Bucket=here.bucket, Prefix=here.prefix)["Contents"][0]
    assert re.fullmatch('"[0-9a-f]{32}-1"' if here.bucket == "folder" else f'"{hashlib.md5(b"one").hexdigest()}"', etag)
    assert {it["ETag"] for it in (listed, there.head("f"), there.s3.get_object(**here.at("f")))} == {etag}
    assert there.get("f", IfMatch=etag.strip('"')) == b"one" and error_of(there.get, "f", IfNoneMatch=etag) == "304"
    here.put("f", b"two")
    assert error_of(there.get, "f", IfMatch=etag) == "PreconditionFailed"


def test_rules_2_and_5_listings_match_a_sorted_list(here):
    dice, names = random.Random(1), ["a", "a b", "a-b", "a-b.c", "a.b", "a0", "b", "é+"]
    paths = {"/".join(dice.choices(names, k=dice.randint(1, 3))) for _ in range(30)}
    keys = sorted(
        [path for path in paths if not any(other.startswith(path + "/") for other in paths)]
        + ["a!", "a.b.c", "a.d/", "b0/", "b0/x"]
    )
    [here.put(key) for key in keys]
    assert here.names() == keys
    for _ in range(60):
        prefix, after = dice.choice(keys)[: dice.choice([0, 0, 1, 2, 4, 9])], dice.choice(keys)[: dice.randrange(9)]
        delimiter, (call, marker) = (
            dice.choice(["", "/", "/", "-", "/a"]),
            dice.choice([("list_objects", "Marker"), ("list_objects_v2", "StartAfter")]),
        )
        rests = [key.removeprefix(prefix) for key in keys if key.startswith(prefix)]
        entries = {prefix + ("".join(rest.partition(delimiter)[:2]) if delimiter else rest) for rest in rests}
        query, found = (
            {
                "Prefix": here.prefix + prefix,
                "Delimiter": delimiter,
                marker: here.prefix + after,
                "MaxKeys": dice.choice([1, 3, 1000]),
            },
            [],
        )
        for page in here.s3.get_paginator(call).paginate(Bucket=here.bucket, **query):
            own = [it["Key"] for it in page.get("Contents", [])] + [
                it["Prefix"] for it in page.get("CommonPrefixes", [])
            ]
            assert own or not (found or page["IsTruncated"])
            assert call == "list_objects" or page["KeyCount"] == len(own)
            found += sorted(own)
        assert found == sorted(here.prefix + entry for entry in entries if entry > after), query


@on_a_folder
def test_a_directory_is_listed_after_thousands_of_longer_names(here, cluster):
    top, keys = cluster.home.parent / here.path[1:], [f"a-{number:04}" for number in range(2100)] + ["a/x", "b"]
    (top / "a").mkdir(parents=True)
    [(top / key).touch() for key in keys]
    assert here.names() == keys


def test_rule_3_directories_vanish_unless_they_were_made_on_purpose(here, there, cluster):
    files = ["c/0/0", "marked/f", "pinned/f"]
    [here.put(key) for key in [*files, "marked/"]]
    cluster.run("pin", here.path + "pinned")
    assert [here.send("PUT", key).status for key in ("c/0", "c/0/0/0")] == [400, 400]
    here.s3.delete_objects(
        Bucket=here.bucket, Delete={"Objects": [{"Key": here.prefix + key} for key in [*files, "missing"]]}
    )
    there.put("c")
    here.delete("marked"), here.delete("c/")
    assert error_of(here.delete, "marked/", IfMatch='"other"') == "PreconditionFailed"
    assert there.names() == ["c", "marked/", "pinned/"]
    [here.delete(key) for key in there.names()]
    assert there.names() == [] and error_of(there.head, "") == "404"


def test_rule_3_a_delete_spares_the_directories_of_other_interfaces_and_programs(here, there, cluster, request):
    if here.bucket == "remote":
        [request.getfixturevalue("direct").put(key) for key in ("foreign/", "only/a/prefix/f", "only/a/prefix/g")]
    else:
        (cluster.home.parent / here.path[1:] / "foreign").mkdir(parents=True)
    cluster.run("mkdir", here.path + "made")
    [here.put(f"{name}/implied/f") for name in ("foreign", "made", "made-later", "old-name", "implied")]
    cluster.run("mkdir", "-p", here.path + "made-later")
    cluster.run("mv", here.path + "old-name", here.path + "renamed")
    [there.delete(key) for key in there.names()]
    assert here.names() == ["foreign/", "made-later/", "made/", "renamed/"]


def test_rule_3_directories_stay_implied_over_a_restart_and_after_their_key_is_deleted(alone):
    with alone() as (citius, place):
        place.put("put/d/f"), place.put("above/marker/"), place.put("exclusive/marker/", IfNoneMatch="*")
        citius.run("mkdir", "/folder/made")
        place.put("made/f"), place.delete("made/")
    with alone() as (citius, place):
        [place.delete(key) for key in place.names()]
        assert place.names() == []


@on_a_folder
def test_deleting_a_prefix_spares_the_target_of_a_link_in_it(here, cluster):
    top = cluster.home.parent / here.path[1:]
    here.put("keep/f"), here.put("scratch/sh.txt")
    (top / "scratch/link").symlink_to("../keep"), (top / "scratch/sh").symlink_to("/bin/sh")
    assert (
        here.s3.list_objects_v2(Bucket=here.bucket, Prefix=here.prefix, StartAfter=here.prefix + "scratch/sh.txt")[
            "KeyCount"
        ]
        == 0
    )
    assert [error_of(here.delete, key) for key in here.names()[1:]] == ["AccessDenied", None]
    assert here.names() == ["keep/f", "scratch/link/f"] and error_of(here.delete, "keep//f") == "InvalidArgument"


def test_rule_4_a_directory_is_no_object(here):
    here.put("d/f")
    assert {
        error_of(here.head, key, **condition)
        for key in ("d", "d/f/", "d/f/x", "d//f", "e")
        for condition in ({}, {"IfMatch": '""'})
    } == {"404"}
    assert {
        error_of(call, Bucket="missing", Key="f")
        for call in (here.s3.get_object, here.s3.put_object, here.s3.delete_object)
    } == {"AccessDenied"}


def test_rule_6_metadata_and_tags_belong_to_their_version(here, there, cluster, tmp_path):
    def seen(name):
        head = there.head(name)
        return (
            head["Metadata"],
            head["ContentType"],
            [tag["Key"] for tag in there.s3.get_object_tagging(**there.at(name))["TagSet"]],
        )

    here.put("f", b"x", Metadata={"m": "1"}, ContentType="text/csv", Tagging="t=1")
    here.s3.copy_object(**here.at("d/copy"), CopySource=here.at("f"))
    cluster.run("mv", here.path + "d", here.path + "e")
    assert seen("f") == seen("e/copy") == ({"m": "1"}, "text/csv", ["t"])
    here.s3.copy_object(**here.at("f"), CopySource=here.at("f"), MetadataDirective="REPLACE", ContentType="a/b")
    here.s3.put_object_tagging(**here.at("f"), Tagging={"TagSet": [{"Key": "u", "Value": ""}]})
    assert seen("f") == ({}, "a/b", ["u"]) and there.get("f") == there.get("e/copy") == b"x"
    (tmp_path / "new").write_text("new")
    cluster.run("cp", "--force", f"file:{tmp_path}/new", here.path + "f")
    assert seen("f") == ({}, "application/octet-stream", [])


def test_rule_8_every_worker_answers_every_range_itself(here, there):
    here.put("f", content := os.urandom(66 * MIB))
    for place in here, there:
        for text, expected in (
            ("-5", content[-5:]),
            ("4095-4097", content[4095:4098]),
            (f"{61 * MIB + 1}-{99 * MIB}", content[61 * MIB + 1 :]),
        ):
            response = place.send("GET", "f", headers={"range": f"bytes={text}"})
            assert (response.status, crc32(response.read())) == (206, crc32(expected))


def test_rule_9_an_empty_object_can_be_read_as_the_crt_does(here):
    here.put("f")
    response = here.send("GET", "f", headers={"range": "bytes=0-9"})
    assert (response.status, response.headers["content-type"]) == (416, "application/xml")
    assert b"<ActualObjectSize>0</ActualObjectSize>" in response.read() and here.get("f", PartNumber=1) == b""


@on_a_folder
def test_the_connection_ends_after_an_empty_upload_that_expects_to_continue(here):
    """The aws CLI 1.46 (awsrequest.py) keeps the status of an answer that came in place of `100 Continue`, and lost the next one's ETag."""
    response = here.send("PUT", "f", headers={"expect": "100-continue"})
    assert (response.status, response.headers["connection"]) == (200, "close")


def test_rule_10_times_are_compared_in_whole_seconds(here):
    before, second = datetime.datetime.now(datetime.UTC), datetime.timedelta(seconds=1)
    here.put("f")
    modified = here.head("f")["LastModified"]
    assert before - 2 * second <= modified <= datetime.datetime.now(datetime.UTC)
    assert [error_of(here.head, "f", IfUnmodifiedSince=time) for time in (modified, modified - second)] == [None, "412"]
    assert [error_of(here.head, "f", IfModifiedSince=time) for time in (modified, modified - second)] == ["304", None]


def test_rule_11_parts_come_in_any_order_and_size_and_the_completion_can_be_repeated(here, there, cluster):
    here.put("source", b"0123456789")
    upload, large = begin_upload(here, "d/f", Metadata={"m": "1"}), os.urandom(6 * MIB)
    last, replaced, first = part(there, upload, 900, large), part(here, upload, 1, b"old"), part(there, upload, 1, b"a")
    assert part(here, upload, 1, b"a") == first, "a late attempt must not spoil its retry"
    copied = here.s3.upload_part_copy(
        **upload, PartNumber=5, CopySource=here.at("source"), CopySourceRange="bytes=2-4"
    )["CopyPartResult"]
    parts, content = [first, {"PartNumber": 5, "ETag": copied["ETag"]}, last], b"a234" + large
    assert [it["Size"] for it in there.s3.list_parts(**upload)["Parts"]] == [1, 3, 6 * MIB] and here.names() == [
        "source"
    ]
    assert [error_of(complete, here, upload, wrong) for wrong in ([replaced], [last, first])] == [
        "InvalidPart",
        "InvalidPartOrder",
    ]
    assert error_of(complete, here, upload, parts, ChecksumCRC32=crc32(b"other")) == "BadDigest" and here.names() == [
        "source"
    ]
    files = files_of_uploads(cluster)
    etags = set(
        ThreadPoolExecutor(2).map(
            lambda place: complete(place, upload, parts, IfNoneMatch="*", ChecksumCRC32=crc32(content)),
            [here, there] * 2,
        )
    )
    assert (
        etags == {there.head("d/f")["ETag"]}
        and crc32(there.get("d/f")) == crc32(content)
        and there.get("d/f", PartNumber=2) == b"234"
    )
    assert there.head("d/f")["Metadata"] == {"m": "1"} and files_of_uploads(cluster) <= files - 3
    assert {complete(here, upload, parts)} == etags
    newer = here.put("d/f", b"newer")["ETag"]
    assert complete(here, upload, parts) != newer and here.get("d/f") == b"newer"
    assert error_of(complete, here, upload, [first]) == error_of(part, here, upload, 2, b"") == "NoSuchUpload"


def test_a_repeated_completion_does_not_fail_its_condition_on_its_own_object(here, there):
    """The repetition comes a little later each time, so that some arrive while the store's answer to the first is on its way."""

    def complete_after(place, upload, parts, pause):
        time.sleep(pause)
        return complete(place, upload, parts, IfNoneMatch="*")

    with ThreadPoolExecutor(2) as threads:
        for number in range(25):
            upload = begin_upload(here, f"f{number}")
            parts = [part(here, upload, 1, b"a")]
            assert (
                len(set(threads.map(complete_after, [here, there], [upload] * 2, [parts] * 2, [0, number * 0.005])))
                == 1
            )


def test_uploads_survive_a_crash_and_abandoned_ones_expire(alone, tmp_path):
    with alone() as (citius, place):
        uploads = [begin_upload(place, name) for name in ("a", "b", "b")]
        parts = [part(place, upload, 1, content) for content in (b"old", b"new") for upload in uploads]
    with alone() as (citius, place):
        pages = place.s3.get_paginator("list_multipart_uploads").paginate(Bucket="folder", MaxUploads=1)
        assert [page["Uploads"][0]["UploadId"] for page in pages] == [upload["UploadId"] for upload in uploads]
        complete(place, uploads[0], [parts[3]])
        assert [error_of(place.s3.abort_multipart_upload, **uploads[index]) for index in (1, 1, 0)] == [
            None,
            None,
            "NoSuchUpload",
        ]
        assert (place.get("a"), place.names(), files_of_uploads(citius)) == (b"new", ["a"], 4)
        assert not error_of(place.put, "_SUCCESS"), "it does not wait for parts"
        citius.run("persist", "/folder")
        [path.unlink() for path in tmp_path.glob(f"folder/.citius-upload-{uploads[2]['UploadId']}-*")]
        assert error_of(complete, place, uploads[2], [parts[5]]) == "InvalidPart"
    with alone("--s3-upload-timeout=1s") as (citius, place):
        wait_until(lambda: not list(tmp_path.glob("folder/.citius-upload-*")))
        assert error_of(place.s3.list_parts, **uploads[2]) == "NoSuchUpload"


def test_no_other_interface_shows_or_deletes_a_part(alone, tmp_path):
    with alone() as (citius, place):

        def run(*words):
            return subprocess.run([citius.program, "--home", citius.home, *words], capture_output=True, text=True)

        upload = begin_upload(place, "f")
        parts = [part(place, upload, 1, b"stored ")]
        citius.run("persist", "/folder")
        parts.append(part(place, upload, 2, b"pending"))
        [stored] = [f"/folder/{path.name}" for path in tmp_path.glob("folder/.citius-upload-*")]
        citius.run("mkdir", "/folder/z")
        assert run("ls", "/folder").stdout.split() == ["z/"]
        for words in [
            ("stat", stored),
            ("cat", stored),
            ("rm", stored),
            ("rm", stored + "/"),
            ("mv", stored, "/folder/g"),
            ("mv", "/folder/z", stored),
        ]:
            assert "only S3 endpoints may use" in run(*words).stderr, words
        complete(place, upload, parts)
        assert place.get("f") == b"stored pending" and not list(tmp_path.glob("folder/.citius-upload-*"))


def test_conditions_are_atomic_across_workers_and_against_a_mount(here, there, cluster, tmp_path):
    def increment(place):
        while True:
            old = place.s3.get_object(**place.at("count"))
            if not (error := error_of(place.put, "count", old["Body"].read() + b"s", IfMatch=old["ETag"])):
                return
            assert error == "PreconditionFailed"

    pool, top = ThreadPoolExecutor(4), tmp_path / "mount"
    errors = list(pool.map(lambda place: error_of(place.put, "count", IfNoneMatch="*"), [here, there] * 4))
    assert (errors.count(None), errors.count("PreconditionFailed")) == (1, 7)
    with subprocess.Popen([cluster.program, "--home", cluster.home, "fuse", top, "--path", here.path]) as mount:
        try:
            wait_until(top.is_mount)
            increments = pool.map(increment, [here, there] * 6)
            subprocess.run(["bash", "-ec", "for i in $(seq 8); do /bin/printf m >>count; done"], cwd=top, check=True)
            list(increments)
            wait_until(lambda: cluster.json("cluster")["interfaces"][1]["written_bytes"] >= 8)
        finally:
            mount.terminate()
    assert bytes(sorted(here.get("count"))) == b"m" * 8 + b"s" * 12
    assert [error_of(here.delete, "count", IfMatch=etag) for etag in ('"other"', here.head("count")["ETag"])] == [
        "PreconditionFailed",
        None,
    ]
    assert error_of(here.put, "count", IfMatch="*") == "NoSuchKey"


@on_a_remote_store
def test_a_condition_sees_a_change_in_the_store_at_once(here, direct):
    etag = here.put("f", b"ours", ContentEncoding="gzip")["ETag"]
    assert here.get("f") == direct.get("f") == b"ours"
    direct.put("f", b"theirs")
    assert (
        error_of(here.put, "f", IfMatch=etag)
        == error_of(here.put, "f", bytes(9 * MIB), IfNoneMatch="*")
        == "PreconditionFailed"
    )
    assert here.get("f") == b"theirs" and "ContentEncoding" not in here.head("f")


@on_a_folder
def test_a_download_goes_on_when_its_file_is_persisted(here, cluster, tmp_path):
    (tmp_path / "f").write_text("content")
    here.put("")
    cluster.run("cp", "--write-type=must-cache", f"file:{tmp_path}/f", here.path + "f")
    etag = here.head("f")["ETag"]
    cluster.run("persist", here.path)
    assert here.head("f", IfMatch=etag)["ETag"] == etag and not error_of(here.put, "f", IfMatch=etag)


@pytest.mark.parametrize("length", [100, 3 * MIB])
def test_a_wrong_checksum_leaves_nothing(here, length):
    def with_trailer(name, checksum, announced=length):
        body = b"%x\r\n%s\r\n0\r\nx-amz-checksum-crc32:%s\r\n\r\n" % (length, content, checksum.encode())
        headers = {
            "x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
            "x-amz-trailer": "x-amz-checksum-crc32",
        }
        return here.send(
            "PUT",
            name,
            body,
            {**headers, "content-encoding": "aws-chunked", "x-amz-decoded-content-length": f"{announced}"},
        )

    content = os.urandom(length)
    assert with_trailer("good", crc32(content)).status == 200 and "ContentEncoding" not in here.head("good")
    assert (
        b"BadDigest" in with_trailer("d/f", crc32(b"")).read()
        and b"IncompleteBody" in with_trailer("d/f", crc32(content), length + 1).read()
    )
    for option, size in {
        "ContentMD5": 16,
        "ChecksumCRC32": 4,
        "ChecksumCRC32C": 4,
        "ChecksumCRC64NVME": 8,
        "ChecksumSHA1": 20,
        "ChecksumSHA256": 32,
    }.items():
        assert (
            error_of(here.put, "good", bytes(length), **{option: base64.b64encode(b"x" * size).decode()}) == "BadDigest"
        ), option
    assert (
        b"XAmzContentSHA256Mismatch"
        in here.send("PUT", "d/f", content, {"x-amz-content-sha256": hashlib.sha256().hexdigest()}).read()
    )
    document = f"<Delete><Object><Key>{here.prefix}good</Key></Object></Delete>".encode()
    delete = here.begin(
        "POST", f"/{here.bucket}?delete=", {"content-length": f"{len(document)}", "x-amz-checksum-crc32": crc32(b"")}
    )
    delete.send(document)
    assert b"BadDigest" in delete.getresponse().read()
    assert here.names() == ["good"] and crc32(here.get("good")) == crc32(content)


@on_a_remote_store
def test_an_upload_that_is_cut_off_leaves_the_old_object(here, cluster):
    here.put("f", b"old")
    connection = here.begin("PUT", here.path + "f", {"content-length": f"{9 * MIB}"})
    connection.send(bytes(5 * MIB))
    wait_until(lambda: cluster.json("stat", here.path + "f").get("writer"))
    connection.close()
    wait_until(lambda: not cluster.json("stat", here.path + "f").get("writer"))
    assert here.names() == ["f"] and here.head("f")["ContentLength"] == 3


@on_a_folder
def test_an_upload_that_is_cut_off_leaves_nothing(here):
    connection = here.begin("PUT", here.path + "d/f", {"content-length": f"{9 * MIB}"})
    connection.send(bytes(5 * MIB))
    wait_until(lambda: not error_of(here.head, "d/"))
    connection.close()
    wait_until(lambda: error_of(here.head, ""))
    assert not error_of(here.put, "d/f", IfNoneMatch="*")


@on_a_folder
def test_downloads_with_full_sockets_get_only_their_own_bytes(here, there):
    """Mapped blocks reach their sockets through a shared pipe."""
    content = os.urandom(32 * MIB)
    here.put("f", content)
    bodies = {
        start: place.s3.get_object(**here.at("f"), Range=f"bytes={start}-")["Body"]
        for start, place in enumerate([here, there] * 3)
    }
    for offset in range(0, len(content), MIB):
        assert all(body.read(MIB) == content[start + offset : start + offset + MIB] for start, body in bodies.items())


@on_a_remote_store
@pytest.mark.parametrize("length", [3, 9 * MIB])
def test_metadata_passes_through_in_both_directions(here, there, direct, length):
    headers = {
        "ContentType": "text/html",
        "ContentEncoding": "br",
        "ContentLanguage": "de",
        "CacheControl": "max-age=60",
        "ContentDisposition": "attachment",
    }
    tags = [{"Key": "team", "Value": "pay roll"}]

    def check(place, name, expected=headers, expected_tags=tags):
        for answer in place.head(name), place.s3.get_object(**place.at(name), Range="bytes=0-0"):
            assert {field: answer.get(field) for field in expected} == expected and answer["Metadata"][
                "wrapped-key"
            ] == "abc"
        assert place.s3.get_object_tagging(**place.at(name))["TagSet"] == expected_tags

    for writer, reader, name in (here, direct, "ours"), (direct, here, "theirs"):
        writer.put(name, b"x" * length, Metadata={"wrapped-key": "abc"}, Tagging="team=pay%20roll", **headers)
        check(reader, name)
    assert here.head("theirs")["Metadata"] == {"wrapped-key": "abc"}
    here.s3.copy_object(**here.at("copy"), CopySource=here.at("theirs"))
    check(direct, "copy")
    replaced = {"ContentType": "text/plain", "CacheControl": None}
    here.s3.copy_object(
        **here.at("theirs"),
        CopySource=here.at("theirs"),
        MetadataDirective="REPLACE",
        ContentType="text/plain",
        Metadata={"wrapped-key": "abc"},
    )
    there.s3.delete_object_tagging(**there.at("theirs"))
    for place in here, there, direct:
        check(place, "theirs", replaced, [])
    here.put("plain.html", b"x")
    assert direct.head("plain.html")["ContentType"] != "text/html"


@pytest.mark.parametrize("fault", ["hangs", "refuses"])
def test_a_cached_object_is_served_while_its_bucket_gives_no_metadata(cluster, endpoints, remote, tmp_path, fault):
    has_fault = multiprocessing.Value("b", False)
    with servers.delayed(remote, 0, **{fault: has_fault}) as proxy:
        cluster.mount(f"/{fault}", proxy)
        (tmp_path / "f").write_text("cached")
        cluster.run("cp", f"file:{tmp_path}/f", f"/{fault}/{fault}-old")
        # The file keeps its cached blocks, but no worker has the headers of the new object.
        cluster.run("mv", f"/{fault}/{fault}-old", f"/{fault}/{fault}")
        cluster.run("cat", f"/{fault}/{fault}")
        has_fault.value = True
        place = Place(endpoints[0], fault, "")
        assert (place.get(fault), place.head(fault)["ContentLength"]) == (b"cached", 6)
        has_fault.value = False
        cluster.run("mount", "rm", f"/{fault}")
