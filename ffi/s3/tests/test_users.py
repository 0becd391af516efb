"""The token of a user is an S3 key with that user's rights."""

from conftest import MIB, Place, error_of, wait_until


def place_of(cluster, here, tmp_path, name, *flags):
    """The same prefix for a new user, and the id of the token."""
    user = f"{name}-{here.prefix.strip('/')}"
    cluster.run("user", "add", user, *flags)
    token = cluster.json("token", "add", user)
    (tmp_path / user).write_text(token["token"])
    return Place(cluster.json("--token-file", tmp_path / user, "s3", "env"), here.bucket, here.prefix), token["id"]


def upload(place, name):
    at = {**place.at(name), "UploadId": place.s3.create_multipart_upload(**place.at(name))["UploadId"]}
    parts = [
        {"PartNumber": number, "ETag": place.s3.upload_part(**at, PartNumber=number, Body=bytes(5 * MIB))["ETag"]}
        for number in (1, 2)
    ]
    place.s3.complete_multipart_upload(**at, MultipartUpload={"Parts": parts})


def test_each_call_is_allowed_to_exactly_its_callers(cluster, here, tmp_path):
    flags = {
        "owner": ["--groups=ml"],
        "member": ["--groups=ml"],
        "reader": ["--groups=ml", "--role=reader"],
        "stranger": [],
    }
    callers, (token, *_) = zip(*[place_of(cluster, here, tmp_path, name, *more) for name, more in flags.items()])
    owner = callers[0]
    owner.put("f", b"secret")
    cluster.run("chmod", "750", here.path)
    calls = [
        (3, lambda it: it.get("f")),
        (3, lambda it: it.names()),
        (1, lambda it: it.put("f", b"other")),
        (1, lambda it: it.put("d/new")),
        (1, lambda it: it.s3.copy_object(**it.at("copy"), CopySource=it.at("f"))),
        (1, lambda it: it.s3.put_object_tagging(**it.at("f"), Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})),
        (1, lambda it: upload(it, "large")),
        (1, lambda it: it.delete("copy")),
        (0, lambda it: it.s3.delete_bucket_cors(Bucket=it.bucket)),
    ]
    for number, (allowed, call) in enumerate(calls):
        errors = [error_of(call, caller) for caller in reversed(callers)][::-1]
        assert errors == [None] * allowed + ["AccessDenied"] * (len(callers) - allowed), number
    assert cluster.json("getfacl", here.path + "large")["owner"].startswith("owner-")
    stolen = {"Bucket": here.bucket, "Key": "stolen-" + here.prefix.strip("/")}
    assert error_of(callers[3].s3.copy_object, **stolen, CopySource=here.at("f")) == "AccessDenied"
    forged = Place(
        {**owner.variables, "AWS_SECRET_ACCESS_KEY": callers[3].variables["AWS_SECRET_ACCESS_KEY"]},
        here.bucket,
        here.prefix,
    )
    assert error_of(forged.get, "f") == "SignatureDoesNotMatch"
    cluster.run("token", "rm", token)
    wait_until(lambda: error_of(owner.get, "f") == "AccessDenied")


def test_an_upload_belongs_to_the_user_who_has_begun_it(cluster, here, tmp_path):
    (owner, _), (other, _) = [place_of(cluster, here, tmp_path, name) for name in ("owner", "other")]
    at = {**owner.at("f"), "UploadId": owner.s3.create_multipart_upload(**owner.at("f"))["UploadId"]}
    parts = {"Parts": [{"PartNumber": 1, "ETag": owner.s3.upload_part(**at, PartNumber=1, Body=b"secret")["ETag"]}]}
    listed = [
        it.s3.list_multipart_uploads(Bucket=it.bucket, Prefix=it.prefix).get("Uploads", []) for it in (owner, other)
    ]
    assert list(map(len, listed)) == [1, 0]
    assert error_of(other.s3.list_parts, **at) == "AccessDenied"
    assert error_of(other.s3.upload_part, **at, PartNumber=1, Body=b"forged") == "AccessDenied"
    assert error_of(other.s3.complete_multipart_upload, **at, MultipartUpload=parts) == "AccessDenied"
    assert error_of(other.s3.abort_multipart_upload, **at) == "AccessDenied"
    owner.s3.complete_multipart_upload(**at, MultipartUpload=parts)
    assert owner.get("f") == b"secret"
