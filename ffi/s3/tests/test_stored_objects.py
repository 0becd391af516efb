"""An object in a mounted bucket looks the same through the endpoint, and costs the bucket no needless request."""

import hashlib
import multiprocessing
import subprocess
import types

import pytest
from conftest import MIB, NUMBERS, Place, error_of, on_a_remote_store, servers
from moto.server import ThreadedMotoServer
from test_objects import begin_upload, complete, part
from test_users import place_of

KMS = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "first"}
FILES = 30


@pytest.fixture(scope="module")
def moto():
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    yield f"http://127.0.0.1:{server.get_host_and_port()[1]}"
    server.stop()


@pytest.fixture
def lake(cluster, endpoints, moto):
    """A bucket of moto, which has encryption, storage classes and versions: through the endpoint, and directly."""
    name = f"lake-{next(NUMBERS)}"
    direct = Place({"AWS_ENDPOINT_URL": moto, "AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}, name, "")
    direct.s3.create_bucket(Bucket=name)
    # moto fails to show the ACL of an uploaded object, so the bucket has none.
    ownership = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
    direct.s3.put_bucket_ownership_controls(Bucket=name, OwnershipControls=ownership)
    cluster.mount(f"/{name}", servers.Bucket(moto, "key", "secret", name))
    yield Place(endpoints[0], name, ""), direct
    cluster.run("mount", "rm", f"/{name}")


@pytest.fixture
def counted(cluster, endpoints, remote, direct):
    """The under-store of `direct` behind a proxy that counts."""
    counters = {counter: multiprocessing.Value("q") for counter in ["requests", "copies", "fetches"]}
    name = f"counted-{next(NUMBERS)}"
    with servers.delayed(remote, 0, **counters) as proxy:
        cluster.mount(f"/{name}", proxy)
        here, there = [Place(endpoint, name, direct.prefix) for endpoint in endpoints]
        yield types.SimpleNamespace(here=here, there=there, **counters)
        cluster.run("mount", "rm", f"/{name}")


def storage_of(answer):
    return {field: answer[field] for field in [*KMS, "StorageClass"] if field in answer}


@on_a_remote_store
def test_objects_have_the_etags_of_their_bucket(here, there, direct, cluster):
    direct.put("theirs", b"theirs"), direct.put("old name", b"renamed")
    cluster.run("load", here.path)
    cluster.run("mv", here.path + "old name", here.path + "renamed")
    upload = begin_upload(here, "parts")
    answers = {
        "small": here.put("small", b"small")["ETag"],
        "large": here.put("large", bytes(9 * MIB))["ETag"],
        "copy": here.s3.copy_object(**here.at("copy"), CopySource=here.at("small"))["CopyObjectResult"]["ETag"],
        "parts": complete(here, upload, [part(here, upload, 1, bytes(9 * MIB))]),
    }
    etags = {name: direct.head(name)["ETag"] for name in direct.names() if name}
    assert answers.items() < etags.items() and answers["small"] == f'"{hashlib.md5(b"small").hexdigest()}"'
    listed = there.s3.list_objects_v2(Bucket=here.bucket, Prefix=here.prefix)["Contents"]
    assert {it["Key"].removeprefix(here.prefix): it["ETag"] for it in listed} == etags
    for name, etag in etags.items():
        assert there.head(name)["ETag"] == there.s3.get_object(**there.at(name), IfMatch=etag)["ETag"] == etag


@on_a_remote_store
def test_a_change_takes_an_etag_that_only_the_bucket_has_shown(counted, direct):
    here, upload = counted.here, begin_upload(direct, "f")
    first = here.put("f", b"first")["ETag"]
    second = direct.put("f", b"second")["ETag"]
    assert [error_of(here.put, "f", b"third", IfMatch=etag) for etag in (second, first)] == [None, "PreconditionFailed"]
    # An upload of one part has an ETag of the same form as those that Citius makes.
    of_one_part = complete(direct, upload, [part(direct, upload, 1, b"fourth")])
    assert [error_of(here.delete, "f", IfMatch=etag) for etag in (second, of_one_part)] == ["PreconditionFailed", None]
    assert error_of(direct.head, "f") == "404"


@on_a_remote_store
def test_headers_are_cached_with_the_content(counted, direct, cluster):
    for number in range(FILES):
        direct.put(f"{number}", b"x", ContentType=f"image/{number}", Metadata={"n": f"{number}"})
    cluster.run("load", counted.here.path)
    counted.here.put("written", b"x", ContentType="text/plain")
    before = counted.requests.value
    for number in range(FILES):
        for answer in counted.here.s3.get_object(**counted.here.at(f"{number}")), counted.there.head(f"{number}"):
            assert (answer["ContentType"], answer["Metadata"]) == (f"image/{number}", {"n": f"{number}"})
    assert counted.there.head("written")["ContentType"] == "text/plain"
    assert counted.requests.value - before < FILES // 5


@on_a_remote_store
def test_the_store_copies_small_objects(counted, direct):
    """A rename costs a HEAD for the source, the copy, a HEAD for the version to delete, and the delete."""

    def rename(name):
        here.s3.copy_object(**here.at(f"to/{name}"), CopySource=here.at(f"from/{name}"))
        here.delete(f"from/{name}")

    here = counted.here
    for number in range(FILES + 2):
        direct.put(f"from/{number}", b"%d" % number, ContentType="text/csv", Tagging="a=b" * (number == 0))
    here.names()
    rename(0)
    requests, copies, fetches = counted.requests.value, counted.copies.value, counted.fetches.value
    [rename(number + 1) for number in range(FILES)]
    # Each worker probes the conditions of the store once, with two copies.
    assert counted.copies.value - copies in (FILES, FILES + 2) and counted.fetches.value == fetches
    assert counted.requests.value - requests < 5 * FILES
    assert direct.get("to/7") == b"7" and direct.head("to/7")["ContentType"] == "text/csv"
    assert direct.s3.get_object_tagging(**direct.at("to/0"))["TagSet"] == [{"Key": "a", "Value": "b"}]


@on_a_remote_store
def test_a_small_copy_sees_changes_that_bypass_citius(counted, direct):
    here = counted.here
    here.put("source", b"old"), here.names()
    direct.put("source", b"new"), direct.put("taken", b"theirs")
    copy = {"CopySource": here.at("source")}
    here.s3.copy_object(**here.at("copy"), **copy)
    assert error_of(here.s3.copy_object, **here.at("taken"), **copy, IfNoneMatch="*") == "PreconditionFailed"
    assert (direct.get("copy"), direct.get("taken")) == (b"new", b"theirs")


@pytest.mark.parametrize("call", ["onto itself", "new tags", "other mount", "part", "get"])
def test_a_cached_version_never_stands_in_for_a_newer_one(lake, endpoints, call):
    """A copy onto itself once put the cached bytes over those of another program."""
    here, direct = lake
    direct.put("f", b"old"), here.get("f")
    etag, source = direct.put("f", b"newer")["ETag"], {"CopySource": here.at("f")}
    if call == "onto itself":
        here.s3.copy_object(**here.at("f"), **source, MetadataDirective="REPLACE", Metadata={"a": "b"})
        assert (direct.get("f"), direct.head("f")["Metadata"]["a"]) == (b"newer", "b")
    elif call == "get":
        assert here.get("f", IfMatch=etag) == b"newer"
    elif call == "part":
        upload = begin_upload(here, "copy")
        copied = here.s3.upload_part_copy(**upload, **source, PartNumber=1)["CopyPartResult"]
        complete(here, upload, [{"PartNumber": 1, "ETag": copied["ETag"]}])
        assert direct.get("copy") == b"newer"
    else:
        target = here if call == "new tags" else Place(endpoints[0], "folder", f"t{next(NUMBERS)}/")
        target.s3.copy_object(**target.at("copy"), **source, TaggingDirective="REPLACE", Tagging="a=b")
        assert target.get("copy") == b"newer"


def test_a_copy_checks_a_source_that_is_declared_immutable(lake, cluster):
    """Without a sync interval, the cached version once counted as checked."""
    here, direct = lake
    cluster.run("mount", "set", f"/{here.bucket}", "--sync-interval=0", "--option=immutable=*.parquet")
    direct.put("f.parquet", b"old"), here.get("f.parquet")
    direct.put("f.parquet", b"newer")
    assert here.get("f.parquet") == b"old"
    here.s3.copy_object(**here.at("f.parquet"), CopySource=here.at("f.parquet"), MetadataDirective="REPLACE")
    assert direct.get("f.parquet") == b"newer"


def test_the_id_null_means_the_version_from_before_versioning(lake):
    """A delete of that version once deleted the current object."""
    here, direct = lake
    direct.put("f", b"before"), direct.put("unchanged", b"before"), here.get("f")
    direct.s3.put_bucket_versioning(Bucket=direct.bucket, VersioningConfiguration={"Status": "Enabled"})
    direct.put("f", b"current")
    assert error_of(here.delete, "f", VersionId="null") == "InvalidArgument"
    assert error_of(here.s3.delete_object_tagging, **here.at("f"), VersionId="null") == "InvalidArgument"
    assert (here.get("f", VersionId="null"), direct.get("f")) == (b"before", b"current")
    here.delete("unchanged", VersionId="null")
    assert "unchanged" not in direct.names()


def test_the_id_null_means_an_unpersisted_file_over_the_current_object(lake, cluster, tmp_path):
    """The bucket's version was compared with that file, and so counted as old."""
    here, direct = lake
    direct.put("f", b"stored")
    direct.s3.put_bucket_versioning(Bucket=direct.bucket, VersioningConfiguration={"Status": "Enabled"})
    (tmp_path / "f").write_text("unpersisted")
    cluster.run("cp", "--force", "--write-type=must-cache", f"file:{tmp_path}/f", here.path + "f")
    assert here.get("f", VersionId="null") == b"unpersisted"
    here.delete("f", VersionId="null")
    assert "f" not in here.names()


@on_a_remote_store
def test_a_listing_fails_if_the_bucket_refuses_a_part_of_it(cluster, endpoints, remote, direct):
    """It once left those keys out, and a sync would have deleted their copies."""
    direct.put("a/1"), direct.put("forbidden/2"), direct.put("z/3")
    name = f"refusing-{next(NUMBERS)}"
    with servers.delayed(remote, 0, refuses=multiprocessing.Value("b", 1), refused_text=b"forbidden") as proxy:
        # Otherwise one recursive listing would bring all keys, and no request would name that directory.
        cluster.mount(f"/{name}", proxy, sync_interval="0")
        error = error_of(Place(endpoints[0], name, direct.prefix).names)
        cluster.run("mount", "rm", f"/{name}")
    assert error == "AccessDenied"


def test_an_open_upload_keeps_its_mount_writable_and_says_so(lake, cluster):
    """The advice was to persist the part, which left it in the bucket."""
    here, direct = lake
    upload = begin_upload(here, "f")
    part(here, upload, 1, b"x")
    command = [cluster.program, "--home", cluster.home, "mount", "set", f"/{here.bucket}", "--read-only"]
    assert "multipart upload" in subprocess.run(command, capture_output=True, text=True).stderr
    here.s3.abort_multipart_upload(**upload)
    assert not any("upload" in name for name in direct.names())


@pytest.mark.parametrize("length", [1, 9 * MIB])
def test_encryption_and_storage_class_pass_through(lake, length):
    def check(name, answer, expected):
        encryption = {field: value for field, value in expected.items() if field in KMS}
        # A slow copy or completion sends its headers before it knows the encryption.
        is_early = "transfer-encoding" in answer["ResponseMetadata"]["HTTPHeaders"]
        assert storage_of(answer) == encryption or is_early and not storage_of(answer)
        assert storage_of(direct.head(name)) == expected
        assert storage_of(here.head(name)) == storage_of(here.s3.get_object(**here.at(name))) == expected

    def copy(name, source, **options):
        return here.s3.copy_object(**here.at(name), CopySource=here.at(source), **options)

    here, direct = lake
    cold = {**KMS, "StorageClass": "STANDARD_IA"}
    check("put", here.put("put", bytes(length), **cold), cold)
    check("kept", copy("kept", "put"), cold)
    other = {"ServerSideEncryption": "AES256"}
    check("other", copy("other", "put", StorageClass="STANDARD", **other), other)
    check("other", copy("other", "other", **cold), cold)
    upload = begin_upload(here, "parts", **cold)
    parts = {"Parts": [part(here, upload, 1, bytes(length))]}
    check("parts", here.s3.complete_multipart_upload(**upload, MultipartUpload=parts), cold)


def test_the_answer_to_a_put_shows_the_default_encryption_of_the_bucket(lake):
    """Clients take an ETag for an MD5, unless the answer says that KMS has encrypted the object."""
    here, direct = lake
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "first"}}
    direct.s3.put_bucket_encryption(Bucket=direct.bucket, ServerSideEncryptionConfiguration={"Rules": [rule]})
    assert storage_of(here.put("f", b"x")) == storage_of(here.head("f")) == KMS


def test_settings_that_cannot_be_honoured_are_refused(lake, endpoints):
    here, _ = lake
    folder = Place(endpoints[0], "folder", f"t{next(NUMBERS)}/")
    folder.put("f", b"kept")
    for option in KMS, {"StorageClass": "STANDARD_IA"}:
        assert error_of(folder.put, "f", **option) == error_of(begin_upload, folder, "f", **option) == "NotImplemented"
        for name in "f", "copy":
            assert error_of(folder.s3.copy_object, **folder.at(name), CopySource=folder.at("f"), **option) == (
                "NotImplemented"
            )
    assert error_of(here.put, "f", SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32) == "NotImplemented"
    assert error_of(here.put, "f", SSEKMSKeyId="first") == "InvalidArgument"
    assert (here.names(), folder.names(), folder.get("f")) == ([], ["f"], b"kept")
    here.put("f", b"secret", **KMS)
    assert storage_of(folder.s3.copy_object(**folder.at("copy"), CopySource=here.at("f"))) == {}


def test_only_superusers_read_old_versions(lake, cluster, tmp_path):
    here, direct = lake
    direct.s3.put_bucket_versioning(Bucket=direct.bucket, VersioningConfiguration={"Status": "Enabled"})
    old = direct.put("f", b"old", ContentType="text/old")
    version = {"VersionId": old["VersionId"]}
    here.put("f", b"newer")
    assert (here.get("f", **version, Range="bytes=1-"), here.get("f")) == (b"ld", b"newer")
    head = here.head("f", **version)
    assert (head["ETag"], head["VersionId"], head["ContentType"]) == (old["ETag"], old["VersionId"], "text/old")
    assert error_of(here.get, "f", VersionId="other") == "NoSuchVersion"
    user, _ = place_of(cluster, here, tmp_path, here.bucket)
    assert user.get("f") == b"newer" and error_of(user.get, "f", **version) == "AccessDenied"
    here.delete("f")
    here.s3.copy_object(**here.at("f"), CopySource={**here.at("f"), **version})
    assert direct.get("f") == b"old" and error_of(here.delete, "f", **version) == "InvalidArgument"


def keys_of(direct):
    return [key for key in direct.names() if not key.startswith(".citius-attributes/")]


def test_the_bucket_has_only_the_keys_that_clients_name(lake):
    here, direct = lake
    direct.put("theirs/d/f"), direct.put("theirs/d/g")
    here.put("put/d/f", b"content"), here.put("above/marker/"), here.put("exclusive/marker/", IfNoneMatch="*")
    here.s3.copy_object(**here.at("copy/d/f"), CopySource=here.at("put/d/f"))
    upload = begin_upload(here, "parts/d/f")
    complete(here, upload, [part(here, upload, number, bytes(5 * MIB)) for number in (1, 2)])
    here.put("put/"), here.put("copy/"), here.delete("copy/"), here.delete("theirs/d/g")
    keys = ["above/marker/", "copy/d/f", "exclusive/marker/", "parts/d/f", "put/", "put/d/f", "theirs/d/f"]
    assert keys_of(direct) == here.names() == keys
    assert here.send("PUT", "put/d/f/below/g").status == 400
    [here.delete(key) for key in keys if key != "put/"]
    assert keys_of(direct) == ["put/"] and error_of(here.head, "theirs/") == "404"
    assert here.s3.list_objects_v2(Bucket=here.bucket, Delimiter="/")["CommonPrefixes"] == [{"Prefix": "put/"}]


def test_a_prefix_gets_a_marker_once_it_must_stay(lake, cluster):
    here, direct = lake
    files = ["implied/d/f", "made/d/f", "pinned/d/f"]
    [here.put(key) for key in files]
    cluster.run("mkdir", "-p", here.path + "made")
    cluster.run("pin", here.path + "pinned")
    assert keys_of(direct) == sorted([*files, "made/"])
    [here.delete(key) for key in files]
    assert keys_of(direct) == here.names() == ["made/", "pinned/"]
    here.delete("pinned/")


@on_a_remote_store
def test_a_user_owns_a_new_prefix_while_its_first_object_arrives(cluster, here, direct, tmp_path):
    first, second = [place_of(cluster, here, tmp_path, name)[0] for name in ("first", "second")]
    here.put("")
    cluster.run("chmod", "777", here.path)
    slow = first.begin("PUT", first.path + "new/d/f", {"content-length": f"{40 * MIB + 1}"})
    # This is more than the sockets hold, so the write has begun when it is sent.
    slow.send(bytes(40 * MIB))
    assert error_of(second.put, "new/g") == "AccessDenied"
    slow.send(b"2")
    assert slow.getresponse().status == 200 and direct.names() == ["", "new/d/f"]
    first.delete("new/d/f")
    second.put("new/g"), second.put("new/h")
    assert direct.names() == ["", "new/g", "new/h"]


@on_a_remote_store
def test_a_listed_link_or_private_object_has_headers(here, direct):
    """A worker refuses such an object until the master has learned its label."""
    modes = {"private/f": "33152", "link/f": "41471"}
    for name, mode in modes.items():
        direct.put(name, b"x", Metadata={"mode": mode})
    direct.put("link/x", b"target", Metadata={"mode": "33188"})
    here.names()
    assert [here.head(name)["Metadata"]["mode"] for name in modes] == ["33152", "33188"]
