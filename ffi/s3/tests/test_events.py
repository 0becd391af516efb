"""Mounts that take the change events of their bucket. moto stands in for Amazon: its S3 puts events into its SQS."""

import json
import subprocess
import urllib.error
import urllib.request

import boto3
import pytest
from conftest import Place, error_of, servers, wait_until
from moto.server import ThreadedMotoServer


class Amazon:
    def __init__(self, bucket):
        keys = {"aws_access_key_id": bucket.key, "aws_secret_access_key": bucket.secret}
        self.s3, self.sqs = [
            boto3.client(name, bucket.region, endpoint_url=bucket.endpoint, **keys) for name in ("s3", "sqs")
        ]
        self.bucket, self.queue = bucket, self.sqs.create_queue(QueueName=bucket.name)["QueueUrl"]
        self.s3.create_bucket(Bucket=bucket.name)
        self.put("old", b"1")
        target = {"QueueArn": self.attributes()["QueueArn"], "Events": ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]}
        self.s3.put_bucket_notification_configuration(
            Bucket=bucket.name, NotificationConfiguration={"QueueConfigurations": [target]}
        )

    def attributes(self):
        return self.sqs.get_queue_attributes(QueueUrl=self.queue, AttributeNames=["All"])["Attributes"]

    def put(self, key, body):
        self.s3.put_object(Bucket=self.bucket.name, Key=key, Body=body)


@pytest.fixture
def amazon():
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    _, port = server.get_host_and_port()
    yield Amazon(servers.Bucket(f"http://127.0.0.1:{port}", "key", "secret", f"bucket-{port}"))
    server.stop()


def post(url, message):
    try:
        return json.load(urllib.request.urlopen(url, message.encode()))
    except urllib.error.HTTPError as error:
        return error.code


def test_events_from_a_queue_show_changes_within_an_interval_of_an_hour(amazon, alone):
    with alone() as (citius, folder):
        citius.mount("/lake", amazon.bucket, events_queue=amazon.queue)
        lake = Place(folder.variables, "lake", "")
        assert (lake.names(), lake.head("old")["ContentLength"], error_of(lake.head, "d/a b+ü")) == (["old"], 1, "404")
        amazon.sqs.send_message(QueueUrl=amazon.queue, MessageBody="no event")
        amazon.put("d/a b+ü", b"new")
        amazon.put("old", b"22")
        wait_until(lambda: not error_of(lake.head, "d/a b+ü") and lake.head("old")["ContentLength"] == 2)
        assert lake.names() == ["d/a b+ü", "old"]
        amazon.s3.delete_object(Bucket=amazon.bucket.name, Key="d/a b+ü")
        wait_until(lambda: error_of(lake.head, "d/a b+ü"))
        with pytest.raises(subprocess.CalledProcessError):
            citius.run("stat", "/lake/d")
        wait_until(
            lambda: (
                {amazon.attributes()[f"ApproximateNumberOfMessages{state}"] for state in ("", "NotVisible")} == {"0"}
            )
        )
        citius.run("mount", "set", "/lake", f"--option=events_queue={amazon.queue}-missing")
        wait_until(lambda: any("/lake gets no change events" in text for text in citius.json("cluster")["warnings"]))


def test_a_webhook_takes_events_in_any_order_and_nothing_else(amazon, alone):
    with alone() as (citius, folder):
        citius.mount("/lake", amazon.bucket)
        lake, url = Place(folder.variables, "lake", ""), citius.json("mount", "webhook", "/lake")["url"]
        assert lake.head("old")["ContentLength"] == 1
        amazon.s3.delete_object(Bucket=amazon.bucket.name, Key="old")
        amazon.put("old", b"22")
        messages = [
            it["Body"] for it in amazon.sqs.receive_message(QueueUrl=amazon.queue, MaxNumberOfMessages=10)["Messages"]
        ]
        for wrong in (
            url.split("&")[0],
            url[:-8] + "0" * 8,
            url.replace("/lake", "/folder"),
            url.replace("/events", "/check"),
        ):
            assert post(wrong, messages[-1]) == 401
        assert (post(url, "{}"), lake.head("old")["ContentLength"]) == (400, 1)
        for message in reversed(2 * messages):
            assert (post(url, message), lake.head("old")["ContentLength"]) == ({}, 2)
        handshake = [{"eventType": "Microsoft.EventGrid.SubscriptionValidationEvent", "data": {"validationCode": "c"}}]
        assert post(url, json.dumps(handshake)) == {"validationResponse": "c"}
        token = {"Authorization": f"Bearer {(citius.home / 'token').read_text().strip()}"}
        metrics = (
            urllib.request.urlopen(urllib.request.Request(url.split("/api")[0] + "/metrics", headers=token))
            .read()
            .decode()
        )
        assert 'citius_mount_events_total{mount="/lake"} 4\n' in metrics
        with pytest.raises(subprocess.CalledProcessError):
            citius.run("mount", "webhook", "/folder")
