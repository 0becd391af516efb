"""Symbolic links, and names that XML cannot hold as they are."""

import re
import urllib.parse
import xml.etree.ElementTree as xml

from conftest import Place, error_of, on_a_folder, on_a_remote_store

LINK = {"mode": "0120777"}


def texts(document: bytes, element: str) -> list[str | None]:
    return [found.text for found in xml.fromstring(document).findall(f".//{{*}}{element}")]


def ask(place: Place, **query: str) -> bytes:
    text = urllib.parse.urlencode(query, quote_via=urllib.parse.quote)
    return place.begin("GET", f"/{place.bucket}?{text}").getresponse().read()


@on_a_remote_store
def test_a_link_is_read_as_its_target_and_is_not_overwritten(here: Place) -> None:
    here.put("step/model", b"weights", ContentType="model/x")
    here.put("latest.bin", b"step/model", Metadata=LINK)
    here.put("latest", b"step", Metadata=LINK)
    assert here.get("latest.bin") == here.get("latest/model") == b"weights"
    assert here.get("latest.bin", Range="bytes=-2") == b"ts" and here.head("latest.bin")["ContentType"] == "model/x"
    for prefix in "latest.", "latest/":
        (listed,) = here.s3.list_objects_v2(Bucket=here.bucket, Prefix=here.prefix + prefix)["Contents"]
        assert (listed["Size"], listed["ETag"]) == (7, here.head("step/model")["ETag"])
    here.s3.copy_object(**here.at("copy"), CopySource=here.at("latest.bin"))
    assert here.get("copy") == b"weights"
    refused = [
        error_of(here.put, "latest.bin", b"new"),
        error_of(here.s3.copy_object, **here.at("latest.bin"), CopySource=here.at("copy")),
        error_of(here.put, "latest/new", b"new"),
        error_of(here.put, "latest/directory/"),
        error_of(here.delete, "latest/model"),
    ]
    assert refused == ["NotImplemented"] * 5
    here.put("latest.bin", b"copy", Metadata=LINK)
    here.delete("latest.bin")
    assert here.names() == ["copy", "latest", "step/model"]


@on_a_remote_store
def test_a_link_does_not_lead_to_another_bucket(here: Place) -> None:
    here.s3.put_object(Bucket="folder", Key=f"{here.prefix}secret", Body=b"secret")
    here.put("file", f"../../folder/{here.prefix}secret".encode(), Metadata=LINK)
    here.put("directory", f"../../folder/{here.prefix}".encode(), Metadata=LINK)
    assert error_of(here.get, "file") == error_of(here.get, "directory/secret") == "AccessDenied"


@on_a_folder
def test_a_carriage_return_stays_one_in_every_answer(here: Place) -> None:
    name = "a\r\n\tb\r<&"
    key = here.prefix + name
    here.put(name, b"\r")
    for query in {}, {"list-type": "2"}, {"versions": ""}:
        listing = ask(here, **query, prefix=key)
        assert texts(listing, "Key") == texts(listing, "Prefix") == [key]
    assert texts(ask(here, prefix=here.prefix, marker=key), "Marker") == [key]
    assert texts(ask(here, prefix=here.prefix, delimiter="\r"), "Prefix") == [here.prefix, here.prefix + "a\r"]
    assert here.names() == [name] and here.get(name) == b"\r"
    upload = here.s3.create_multipart_upload(**here.at(name))
    assert [upload["Key"]] == texts(ask(here, uploads="", prefix=here.prefix), "Key") == [key]
    deleted = here.s3.delete_objects(Bucket=here.bucket, Delete={"Objects": [{"Key": key}]})
    assert deleted["Deleted"] == [{"Key": key}] and here.names() == []


@on_a_folder
def test_characters_that_xml_lacks_are_never_sent_as_they_are(here: Place) -> None:
    name = "a\x01\uffff#x1;"
    upload = {**here.at(name), "UploadId": here.s3.create_multipart_upload(**here.at(name))["UploadId"]}
    part = {"PartNumber": 1, "ETag": here.s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}
    here.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    assert here.names() == [name]
    assert re.findall(b"<Key>.*?/(.*?)</Key>", ask(here, prefix=here.prefix)) == [b"a&#x1;&#xffff;#x1;"]
    assert error_of(here.put, f"{name}/below") == "InvalidRequest"
    assert error_of(here.get, f"{name}.missing") == "NoSuchKey"
    assert error_of(here.put, "tagged", Tagging="team=a%01") == "InvalidTag"


@on_a_folder
def test_an_expiry_comes_back_as_it_was_sent(here: Place) -> None:
    here.put("f", Expires="2031-02-03T04:05:06Z")
    assert here.head("f")["ResponseMetadata"]["HTTPHeaders"]["expires"] == "Mon, 03 Feb 2031 04:05:06 GMT"
