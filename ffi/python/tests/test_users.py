"""A service acts for several users in one process, and none gets the rights of another."""

import asyncio
import os
import pickle
import subprocess

import fsspec
import pytest

import citius


def run(*arguments):
    return subprocess.run(
        [os.environ["CITIUS_BIN"], *arguments], check=True, capture_output=True, text=True
    ).stdout.strip()


@pytest.fixture(scope="module")
def token(server):
    """That of a service which could read every file by itself."""
    run("user", "add", "service", "--role=superuser", "--impersonate")
    run("user", "add", "alice")
    run("user", "add", "bob")
    yield run("token", "add", "service")
    for name in ["service", "alice", "bob"]:
        run("user", "rm", name)


@pytest.fixture
def secret(token, folder):
    """A file that only alice may read."""
    run("chmod", "777", folder)
    alice = citius.connect(token=token, acts_for="alice")
    with alice.open(f"{folder}/secret", "wb") as file:
        file.write(b"mine")
    alice.chmod(f"{folder}/secret", 0o600)
    return f"{folder}/secret"


def refused():
    return pytest.raises(PermissionError, match="bob lacks the right r on")


def test_a_client_and_its_pickle_have_the_rights_of_their_user(token, secret):
    bob = citius.connect(token=token, acts_for="bob")
    assert bob.stat(secret).owner == "alice"
    for client in [bob, pickle.loads(pickle.dumps(bob))]:
        with refused():
            client.open(secret)
    for actor, user in [(run("token", "add", "bob"), "alice"), (token, "admin"), (token, "")]:
        with pytest.raises(PermissionError, match="may not act for"):
            citius.connect(token=actor, acts_for=user).stat(secret)


def test_fsspec_keeps_an_instance_for_each_user(token, secret):
    alice, bob = (fsspec.filesystem("citius", token=token, acts_for=user) for user in ["alice", "bob"])
    assert alice is fsspec.filesystem("citius", token=token, acts_for="alice") and alice != bob
    assert alice.cat_file(secret) == b"mine"
    bob.clear_instance_cache()
    for fs in [bob, pickle.loads(pickle.dumps(bob))]:
        with refused():
            fs.cat_file(secret)
    with refused():
        fsspec.open(f"citius://{secret}", token=token, acts_for="bob").open()
    with refused():
        asyncio.run(fsspec.filesystem("citius", token=token, acts_for="bob", asynchronous=True)._cat_file(secret))


def test_the_user_of_the_environment_counts_as_an_argument(token, secret, monkeypatch):
    monkeypatch.setenv("CITIUS_ACT_FOR", "bob")
    pickled = pickle.dumps([citius.connect(token=token), fsspec.filesystem("citius", token=token)])
    monkeypatch.setenv("CITIUS_ACT_FOR", "alice")
    assert fsspec.filesystem("citius", token=token).cat_file(secret) == b"mine"
    for opener in pickle.loads(pickled):
        with refused():
            opener.open(secret)
