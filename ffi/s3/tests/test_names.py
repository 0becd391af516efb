"""Which bucket a name means, and what happens to a request for something that is not mounted."""

import functools
import subprocess
import urllib.request

import boto3
import botocore.exceptions
import pytest
import servers
from conftest import MIB, WORKER_FLAGS, Place, connect, error_of
from moto.server import ThreadedMotoServer


class Store:
    """A server with the buckets `sales` and `staff`."""

    def __init__(self, url):
        self.s3 = boto3.client("s3", "us-east-1", endpoint_url=url, aws_access_key_id="k", aws_secret_access_key="s")
        options = {"endpoint": url, "access_key_id": "k", "secret_access_key": "s", "allow_http": "true"}
        self.flags = [f"--option=aws_{name}={value}" for name, value in options.items()]
        for bucket in "sales", "staff":
            self.s3.create_bucket(Bucket=bucket)
            for key in "a/old", "b/c/old", "top":
                self.s3.put_object(Bucket=bucket, Key=key, Body=f"{bucket}/{key}")

    def keys(self, bucket):
        keys = [it["Key"] for it in self.s3.list_objects_v2(Bucket=bucket)["Contents"]]
        return [key for key in keys if not key.startswith(".citius") and not key.endswith("/")]


@pytest.fixture
def store():
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    url = f"http://127.0.0.1:{server.get_host_and_port()[1]}"
    # All servers of one process share their buckets.
    urllib.request.urlopen(f"{url}/moto-api/reset", b"").close()
    yield Store(url)
    server.stop()


def mount(citius, *words):
    command = [citius.program, "--home", citius.home, "mount", "add", *words]
    return subprocess.run(command, capture_output=True, text=True)


def bucket_names(s3):
    pages = s3.get_paginator("list_buckets").paginate(PaginationConfig={"PageSize": 2})
    return [it["Name"] for page in pages for it in page["Buckets"]]


def assert_not_mounted(place, source):
    """Each kind of request for the prefix of `place` is refused with the command that mounts it."""
    s3, listing = place.s3, {"Bucket": place.bucket, "Prefix": place.prefix}
    upload = {**place.at("f"), "UploadId": "0" * 32}
    calls = [
        lambda: place.put("f"),
        lambda: place.put("d/"),
        lambda: place.get("old"),
        lambda: place.head("old"),
        lambda: place.delete("old"),
        lambda: s3.list_objects_v2(**listing),
        lambda: s3.list_objects(**listing, Delimiter="/", MaxKeys=0),
        lambda: s3.list_object_versions(**listing),
        lambda: s3.list_multipart_uploads(**listing),
        lambda: s3.copy_object(**place.at("f"), CopySource=source),
        lambda: s3.copy_object(Bucket=source["Bucket"], Key=source["Key"] + "2", CopySource=place.at("old")),
        lambda: s3.create_multipart_upload(**place.at("f")),
        lambda: s3.upload_part(**upload, PartNumber=1, Body=b""),
        lambda: s3.abort_multipart_upload(**upload),
    ]
    for number, call in enumerate(calls):
        with pytest.raises(botocore.exceptions.ClientError) as refusal:
            call()
        answer = refusal.value.response["ResponseMetadata"]
        assert answer["HTTPStatusCode"] == 403, number
        assert f" s3://{place.bucket}`" in answer["HTTPHeaders"]["x-amz-error-message"].split("citius mount add")[1]


def test_mounted_prefixes_have_their_real_names_and_the_rest_is_refused(alone, store):
    with alone() as (citius, folder):
        s3, source = folder.s3, folder.at("source")
        folder.put("source")
        at = functools.partial(Place, folder.variables)
        citius.run("mount", "add", "/lake", "s3://sales/a", *store.flags)
        citius.run("mount", "add", "/deep/er", "s3://sales/b/c", *store.flags)
        assert bucket_names(s3) == ["deep", "folder", "lake", "sales"]
        assert at("sales", "a/").get("old") == at("lake", "").get("old") == b"sales/a/old"
        assert error_of(s3.head_bucket, Bucket="sales") is error_of(s3.create_bucket, Bucket="sales") is None
        # Hadoop and pyarrow ask this before they list a directory.
        assert error_of(s3.head_object, Bucket="sales", Key="b/c") == "404"

        inner = at("sales", "b/c/")
        s3.copy_object(**inner.at("copy"), CopySource={"Bucket": "sales", "Key": "a/old"})
        upload = {**inner.at("d/parts"), "UploadId": s3.create_multipart_upload(**inner.at("d/parts"))["UploadId"]}
        listed = s3.list_multipart_uploads(Bucket="sales", Prefix="b/c/d", KeyMarker="a")["Uploads"]
        assert [it["Key"] for it in listed] == ["b/c/d/parts"]
        assert "Uploads" not in s3.list_multipart_uploads(Bucket="sales", Prefix="b/c/d", KeyMarker="c")
        part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=bytes(MIB))["ETag"]}
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        assert inner.names() == ["copy", "d/parts", "old"]

        deleted = s3.delete_objects(Bucket="sales", Delete={"Objects": [{"Key": "b/c/old"}, {"Key": "top"}]})
        assert [it["Key"] for it in deleted["Deleted"]] == ["b/c/old"]
        assert [(it["Key"], it["Code"]) for it in deleted["Errors"]] == [("top", "AccessDenied")]
        for bucket, prefix in ("sales", ""), ("sales", "b/"), ("sales", "a2/"), ("staff", ""), ("deep", ""):
            assert_not_mounted(at(bucket, prefix), source)
        assert error_of(s3.create_bucket, Bucket="staff") == "AccessDenied"
        assert error_of(s3.head_bucket, Bucket="staff") == "403"

        # Each request comes while the endpoint's copy of the mounts still has the removed one.
        for name, call in [
            ("lake", lambda it: it.put("f")),
            ("sales", lambda it: it.get("a/old")),
            ("lake", Place.names),
        ]:
            place = at(name, "")
            citius.run("mount", "rm", "/lake")
            assert error_of(call, place) == "AccessDenied"
            citius.run("mount", "add", "/lake", "s3://sales/a", *store.flags)
            assert at("lake", "").names() == ["old"]
        assert store.keys("sales") == ["a/old", "b/c/copy", "b/c/d/parts", "top"]
        assert [path.name for path in (citius.home / "root").rglob("*") if path.is_file()] == []


def test_all_buckets_are_mounted_read_only_and_a_prefix_can_be_writable(alone, store):
    with alone() as (citius, folder):
        sales = Place(folder.variables, "sales", "")
        added = mount(citius, "/s3", "s3://", "--all-buckets", *store.flags)
        assert added.stdout.splitlines() == ["/s3/sales -> s3://sales", "/s3/staff -> s3://staff"]
        assert "read-only" in added.stderr and "anybody with a token" in added.stderr
        assert sales.names() == ["a/old", "b/c/old", "top"] and error_of(sales.put, "a/new") == "AccessDenied"
        citius.run("mount", "add", "/out", "s3://sales/a", *store.flags)
        sales.put("a/new")
        assert sales.names() == store.keys("sales") == ["a/new", "a/old", "b/c/old", "top"]

        store.s3.create_bucket(Bucket="later", CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
        citius.run("user", "add", "ada")
        added = mount(citius, "/s3", "s3://", "--all-buckets", "--writable", "--owner=ada", "--mode=700", *store.flags)
        assert added.stdout == "/s3/later -> s3://later\n" and "the user ada," in added.stderr
        Place(folder.variables, "later", "").put("f")
        assert store.keys("later") == ["f"] and error_of(sales.put, "f") == "AccessDenied"
        assert "every user" in mount(citius, "/again", "s3://", "--all-buckets", *store.flags).stderr
        assert mount(citius, "/one", "s3://sales", "--all-buckets").returncode == 2


def test_a_real_name_wins_over_a_directory_and_is_not_public_for_that(alone, store, tmp_path):
    (tmp_path / "other").mkdir()
    (tmp_path / "other/top").write_text("folder")
    with alone(f"--mount=/sales={tmp_path}/other", "--s3-public=sales") as (citius, folder):
        sales = Place(folder.variables, "sales", "")
        anonymous = connect(folder.variables, signature_version=botocore.UNSIGNED)
        assert anonymous.get_object(**sales.at("top"))["Body"].read() == b"folder"
        assert "means the real bucket" in mount(citius, "/lake", "s3://sales", *store.flags).stderr
        # This makes the endpoint fetch the mounts.
        assert bucket_names(sales.s3) == ["folder", "lake", "sales"]
        assert sales.get("top") == b"sales/top"
        assert error_of(anonymous.get_object, **sales.at("top")) == "AccessDenied"


@pytest.mark.parametrize("is_default", [True, False])
def test_only_a_root_that_was_chosen_has_buckets_and_none_takes_new_ones(tmp_path, is_default):
    (tmp_path / "root").mkdir()
    flags = [] if is_default else [f"--root={tmp_path}/root"]
    with servers.citius_local(tmp_path, 256, *WORKER_FLAGS, *flags) as citius:
        citius.run("mkdir", "/made")
        place = Place(citius.json("s3", "env"), "made", "")
        assert error_of(place.put, "f") == ("AccessDenied" if is_default else None)
        assert bucket_names(place.s3) == ([] if is_default else ["made"])
        assert error_of(place.s3.create_bucket, Bucket="new") == "AccessDenied"
        assert error_of(place.s3.put_object, Bucket="new", Key="f") == "AccessDenied"
