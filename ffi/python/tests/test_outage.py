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


def test_a_writer_that_waits_logs_why(tmp_path, caplog):
    server = Server(tmp_path)
    # Nothing is persisted, because a file has the name of the folder for temporary files.
    (server.other / ".citius-staging").touch()
    server.start("127.0.0.1:0", "--backlog-limit=5B")
    try:
        with citius.connect(server.address, server.token).open(
            "/other/first", "wb", write_type="async-through"
        ) as file:
            file.write(b"first")
        with pytest.raises(OSError, match="backlog"):
            citius.connect(server.address, server.token, timeout=6).open(
                "/other/second", "wb", write_type="async-through"
            )
    finally:
        server.kill()
    assert "waiting: cannot write /other/second yet: the backlog of /other is full" in caplog.text
