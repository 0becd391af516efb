"""The network of the tests: a bridge in the sandbox, and a network namespace for each host."""

import itertools
import os
import tempfile
from dataclasses import dataclass
from pathlib import Path

import pytest
from commands import run

GATEWAY = "10.77.0.1"


@dataclass
class Host:
    address: str
    namespace: str


def pytest_configure():
    if b"sandbox" not in Path("/proc/1/cmdline").read_bytes():
        raise pytest.UsageError("these tests change the network and mounts: start them with control/deploy/tests/run")
    for name in [name for name in os.environ if name.startswith("CITIUS_") or name.lower().endswith("_proxy")]:
        del os.environ[name]


@pytest.fixture(scope="session")
def new_host():
    """A function that connects another host to the bridge."""
    run(
        "ip",
        "-batch",
        "-",
        input=f"link add lan address 02:00:00:00:00:01 up type bridge\naddress add {GATEWAY}/24 dev lan",
    )
    numbers = itertools.count(2)

    def connect():
        number = next(numbers)
        name, address = f"host{number}", f"10.77.0.{number}"
        outside = f"netns add {name}\nlink add {name} up master lan type veth peer eth0 netns {name}"
        inside = f"link set lo up\nlink set eth0 up\naddress add {address}/24 dev eth0\nroute add default via {GATEWAY}"
        run("ip", "-batch", "-", input=outside)
        run("ip", "-netns", name, "-batch", "-", input=inside)
        return Host(address, f"/run/netns/{name}")

    return connect


@pytest.fixture
def shared():
    """A folder that all hosts of a test see at /shared, like one on NFS."""
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o777)
        yield Path(folder)
