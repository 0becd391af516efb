"""The cost of 100 volumes on a node, beside a `citius fuse` for each. The bucket is 20 ms away. Needs root.

CITIUS_BIN=target/release/citius unshare --mount python3 perf/python/volumes.py
"""

import contextlib
import os
import re
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

import csi
import servers

VOLUMES = 100
VOLUMES_PER_BASELINE = 10


def private_mib(*pids):
    """Without the program's code and the worker's cache, which are shared."""
    return sum(int(re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) for pid in pids) / 1024


def time_until_listed(mount):
    began = time.monotonic()
    os.listdir(mount())
    return time.monotonic() - began


def main(stack):
    enter = stack.enter_context
    top = Path(enter(tempfile.TemporaryDirectory()))
    bucket, cluster = (
        enter(servers.delayed(enter(servers.seaweedfs(top)), 0.02)),
        enter(servers.citius_local(top, 1024, "--shards=1")),
    )
    cluster.mount("/volumes", bucket, sync_interval=None)
    cluster.run("chmod", "755", "/volumes")
    keeper, driver = enter(csi.keeper(cluster.program, top / "state")), enter(csi.Driver(cluster, top))
    pids, supervisors, seconds = (
        [keeper.process.pid, driver.process.pid],
        [],
        {"create, mount, list": [], "citius fuse, list": []},
    )
    before = private_mib(*pids)

    def volume(name):
        driver.create(name, 1 << 30)
        return driver.publish(f"{name}@ml", path=f"/volumes/{name}")

    def baseline(name):
        supervisors.append(
            enter(subprocess.Popen([cluster.program, "--quiet", "fuse", top / name, f"--path=/volumes/{name}"]))
        )
        stack.callback(supervisors[-1].terminate)
        while not os.path.ismount(top / name) and supervisors[-1].poll() is None:
            time.sleep(0.002)
        return top / name

    for number in range(VOLUMES):
        cluster.run("user", "add", f"v{number}@ml.svc", "--groups=ml.svc")
        seconds["create, mount, list"].append(time_until_listed(lambda: volume(f"v{number}")))
        if number % VOLUMES_PER_BASELINE == 0:
            seconds["citius fuse, list"].append(time_until_listed(lambda: baseline(f"v{number}")))
    for name, all_seconds in seconds.items():
        print(f"{name}: median {statistics.median(all_seconds):.3f} s, at most {max(all_seconds):.3f} s")
    others = [
        pid for it in supervisors for pid in [it.pid, int(Path(f"/proc/{it.pid}/task/{it.pid}/children").read_text())]
    ]
    print(f"driver and keeper: {before:.1f} MiB; one citius fuse: {private_mib(*others) / len(supervisors):.1f} MiB")
    print(f"{VOLUMES} volumes add {private_mib(*pids) - before:.1f} MiB")
    for size in 4 << 10, 400 << 10, 3 << 20:
        for target in driver.targets:
            (target / f"{size}").write_bytes(data := os.urandom(size))
            assert (target / f"{size}").read_bytes() == data
        time.sleep(3)
        print(f"3 s after each has written and read {size >> 10} KiB: {private_mib(*pids) - before:.1f} MiB")
    began = time.monotonic()
    driver.restart()
    [os.statvfs(target) for target in driver.targets]
    print(f"all answer {time.monotonic() - began:.2f} s after a kill of the driver")


if __name__ == "__main__":
    with contextlib.ExitStack() as stack:
        main(stack)
