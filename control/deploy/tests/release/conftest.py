"""Podman with a store that ends with the sandbox."""

import os

import pytest
from commands import run

# Without systemd, and without the right to raise limits.
SETTINGS = """
[containers]
cgroups = "disabled"
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "crun"
[network]
network_backend = "netavark"
network_config_dir = "/run/networks"
"""


@pytest.fixture(scope="session")
def podman(tmp_path_factory):
    run("mount", "-t", "tmpfs", "tmpfs", "/var/lib")
    settings = tmp_path_factory.mktemp("podman") / "containers.conf"
    settings.write_text(SETTINGS)
    os.environ.update(CONTAINERS_CONF=str(settings), STORAGE_DRIVER="overlay")
