"""Ctrl-C ends calls that wait for a frozen server, and the client stays usable."""

import contextlib
import errno
import os
import signal
import threading
import time

import pytest
from conftest import Server

import citius

# Longer than any interruption may take, and shorter than the time limit of the client.
THAW_TIMEOUT = 30
CALL_TIMEOUT = 300
SIGNAL_INTERVAL = 0.1


@pytest.fixture(scope="module")
def own_server(tmp_path_factory):
    server = Server(tmp_path_factory.mktemp("signals"))
    server.start()
    yield server
    server.kill()


@pytest.fixture
def client(own_server):
    client = citius.connect(own_server.address, own_server.token, timeout=CALL_TIMEOUT)
    with client.open("/x", "wb") as file:
        file.write(b"content")
    return client


@contextlib.contextmanager
def frozen(server, handler=signal.default_int_handler):
    """Stops the server, and has SIGINT run `handler` once within a call. Fails if the call ends only when the server is continued."""
    is_done, is_late = threading.Event(), threading.Event()
    places = []

    def send_signals():
        deadline = time.monotonic() + THAW_TIMEOUT
        while not is_done.wait(SIGNAL_INTERVAL):
            os.kill(os.getpid(), signal.SIGINT)
            if time.monotonic() > deadline:
                is_late.set()
                server.process.send_signal(signal.SIGCONT)

    def handle_within_call(number, frame):
        # Two signals at one instruction show that it waits.
        places.append((frame, frame.f_lasti))
        if places[-2:] == 2 * places[-1:] and frame.f_globals["__name__"] != "threading" and not is_done.is_set():
            is_done.set()
            handler(number, frame)

    previous = signal.signal(signal.SIGINT, handle_within_call)
    server.process.send_signal(signal.SIGSTOP)
    os.waitpid(server.process.pid, os.WUNTRACED)
    sender = threading.Thread(target=send_signals)
    sender.start()
    try:
        yield
    finally:
        is_done.set()
        sender.join()
        server.process.send_signal(signal.SIGCONT)
        signal.signal(signal.SIGINT, previous)
        assert not is_late.is_set()


def open_when_free(client, path):
    deadline = time.monotonic() + THAW_TIMEOUT
    while True:
        try:
            return client.open(path, "wb")
        except OSError as error:
            assert error.errno == errno.EBUSY and time.monotonic() < deadline
        time.sleep(0.01)


def test_ctrl_c_ends_calls(own_server, client):
    file = client.open("/x")
    for action in [
        lambda: client.stat("/x"),
        lambda: client.list("/"),
        lambda: client.load("/x"),
        lambda: client.persist("/x"),
        lambda: client.read_files(["/x"]),
        lambda: citius.connect(own_server.address, own_server.token),
        file.read,
        file.map,
    ]:
        with pytest.raises(KeyboardInterrupt), frozen(own_server):
            action()
        assert client.stat("/x").size == 7
    assert file.read() == bytes(file.map()) == b"content"


def test_interrupted_write_discards_its_file(own_server, client):
    file = client.open("/x", "wb")
    with pytest.raises(KeyboardInterrupt), frozen(own_server):
        file.write(bytes(4 << 20))
    with pytest.raises(OSError, match="interrupted"):
        file.close()
    open_when_free(client, "/x").discard()
    assert client.open("/x").read() == b"content"


def test_interrupted_open_frees_its_path(own_server, client):
    with pytest.raises(KeyboardInterrupt), frozen(own_server):
        client.open("/new/x", "wb")
    deadline = time.monotonic() + THAW_TIMEOUT
    # The directory shows that the master has executed the request.
    while "/new" not in [entry.path for entry in client.list("/")]:
        assert time.monotonic() < deadline
    open_when_free(client, "/new/x").close()


def test_call_goes_on_if_the_handler_returns(own_server, client):
    sizes = []

    def handler(number, frame):
        own_server.process.send_signal(signal.SIGCONT)
        sizes.append(client.stat("/x").size)

    with frozen(own_server, handler):
        sizes.append(client.stat("/x").size)
    assert sizes == [7, 7]
