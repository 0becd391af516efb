"""Lineage records, with Python programs as their commands."""

import sys

import pytest
from conftest import Server

import citius

UPPER = """
import citius, os, sys
client = citius.connect()
with client.open(sys.argv[1]) as source, client.open(sys.argv[2], "wb", write_type="must-cache") as target:
    target.write(source.read().upper() + os.environ["END"].encode())
print("converted")
"""


@pytest.fixture
def own_server(tmp_path):
    server = Server(tmp_path)
    server.start()
    yield server
    server.kill()


def test_lost_output_is_recomputed_when_it_is_read(own_server):
    client = citius.connect(own_server.address, own_server.token)
    with client.open("/in", "wb") as file:
        file.write(b"text")
    command = [sys.executable, "-c", UPPER, "/in", "/out"]
    record = client.lineage_create(command, inputs=["/in"], outputs=["/out"], env={"END": "!"}, checkpoint_delay=3600)
    assert (record.state, record.log, record.command[-1]) == ("memory-only", "converted\n", "{output}")

    own_server.kill()
    own_server.start()
    client = citius.connect(own_server.address, own_server.token)
    assert [(each.id, each.state) for each in client.lineages()] == [(record.id, "lost")]
    with client.open("/out") as file:
        assert file.read() == b"TEXT!"
    assert client.lineage_recompute(record.id).runs == 2
    client.lineage_remove(record.id)
    with pytest.raises(FileNotFoundError):
        client.lineage(record.id)


def test_failures_are_raised(client, folder):
    with pytest.raises(OSError, match="exited with code 1"):
        client.lineage_create(["false"], outputs=[f"{folder}/out"])
    with pytest.raises(ValueError):
        client.lineage_create(["true"], outputs=[f"{folder}/out"], recovery_bound=-1)
