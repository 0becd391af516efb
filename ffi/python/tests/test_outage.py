"""Servers that go away while they are used."""

import threading

import pytest
from conftest import Server

import citius


@pytest.fixture
def own_server(tmp_path):
    server = Server(tmp_path)
    server.start()
    yield server
    server.kill()


def test_calls_wait_for_a_restarted_server(own_server):
    client = citius.connect(own_server.address, own_server.token)
    with client.open("/x", "wb") as file:
        file.write(b"content")
    file = client.open("/x")
    address = own_server.address
    own_server.kill()
    restart = threading.Thread(target=own_server.start, args=[address])
    restart.start()
    assert file.read() == b"content"
    assert client.stat("/x").size == 7
    restart.join()


def test_calls_end_at_their_time_limit_and_name_the_server(own_server):
    patient = citius.connect(own_server.address, own_server.token)
    with patient.open("/x", "wb") as file:
        file.write(b"content")
    memory = patient.open("/x").map()
    client = citius.connect(own_server.address, own_server.token, timeout=3)
    file = client.open("/x")
    address = own_server.address
    own_server.kill()
    for action in [lambda: client.stat("/x"), lambda: client.open("/y", "wb"), file.read]:
        with pytest.raises((ConnectionRefusedError, TimeoutError), match=address):
            action()
    assert bytes(memory) == b"content"
