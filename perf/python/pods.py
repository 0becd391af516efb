"""A pod reads a cached file of 1 GiB from its volume, in turns with `citius fuse` and tmpfs on its node.

CITIUS_BIN=target/release/citius control/deploy/tests/run speed
"""

import os
import statistics
import tempfile
from pathlib import Path

from cluster import NODE
from commands import run
from installation import citius, in_pod, installed, start_pod

ROUNDS = 15


def measure():
    start_pod("speed", "lake")
    in_pod("speed", "head -c 1G /dev/urandom | dd of=/data/gib bs=1M iflag=fullblock")
    # The mount of the host finds the worker by the node's name and the path of its socket.
    run("hostname", NODE)
    run("mount", "--bind", "--mkdir", "/run/citius-csi/citius", "/run/citius")
    citius("fuse", "/run/lake", "--path=/lake", "--background", "--log-file=fuse.log")
    run("cp", "/run/lake/gib", "/run/gib")
    citius("load", "/lake/gib")
    with open("/run/lake/gib", "rb") as file:
        assert os.getxattr(file.fileno(), "user.citius.passthrough") == b"1"
    # The pause lets kubectl settle. The time includes the open.
    read = "sleep 0.3; TIMEFORMAT=%R; {{ time dd if={} of=/dev/null bs=1M status=none; }} 2>&1".format
    ways = {
        "pod": lambda: in_pod("speed", read("/data/gib")),
        "mount of the host": lambda: run("bash", "-ec", read("/run/lake/gib")),
        "tmpfs": lambda: run("bash", "-ec", read("/run/gib")),
    }
    rounds = [[float(way()) for way in ways.values()] for _ in range(ROUNDS)]
    run("umount", "/run/lake")
    lines = [f"{name}: {1 / statistics.median(seconds):.2f} GiB/s" for name, seconds in zip(ways, zip(*rounds))]
    return "\n".join([*lines, f"pod / host: {statistics.median(host / pod for pod, host, _ in rounds):.2f}"])


if __name__ == "__main__":
    with installed(Path(tempfile.mkdtemp())):
        figures = measure()
    print(figures)
