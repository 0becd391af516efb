"""Many hosts read one cold model through their mounts at once, beside one host alone. Needs root, `ip` and `tc`.

    python perf/python/hosts.py PROGRAM... [--hosts 16] [--mib 256] [--mbit 100] [--kill 2]

Each host is a network namespace with a worker and a mount, on a link that is slow in both directions. The master and the bucket
have a fast one. Rounds alternate between the programs. With --kill, so many workers die a third of the way.
"""

import argparse
import contextlib
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import boto3
import servers

HUB, STORE_DELAY = "10.78.0.1", 0.02


def shell(script: str) -> str:
    return subprocess.check_output(["sh", "-ec", script], text=True)


def make_network(hosts: int, mbit: int) -> None:
    shell("mkdir -p /run/netns; mount -t tmpfs none /run/netns; ip link set lo up")
    shell(f"ip link add hub up type bridge; ip address add {HUB}/24 dev hub")
    slow = f"root tbf rate {mbit}mbit burst 128k latency 20ms"
    for host in range(hosts):
        shell(f"""ip netns add h{host}; ip link add h{host} up master hub type veth peer name eth0 netns h{host}
            ip -n h{host} address add {address_of(host)}/24 dev eth0; ip -n h{host} link set eth0 up; ip -n h{host} link set lo up
            tc qdisc add dev h{host} {slow}; tc -n h{host} qdisc add dev eth0 {slow}""")


def address_of(host: int) -> str:
    return f"10.78.0.{host + 2}"


def sent_bytes(names: list[str]) -> list[int]:
    """A host has sent what its port has received. The hub sends the bucket's bytes."""
    rows = {row[0][:-1]: row for row in map(str.split, Path("/proc/net/dev").read_text().splitlines())}
    return [int(rows[name][9 if name == "hub" else 1]) for name in names]


def start(stack: contextlib.ExitStack, command: list, is_ready) -> subprocess.Popen:
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
    stack.callback(process.kill)
    while not is_ready():
        assert process.poll() is None, command
        time.sleep(0.05)
    return process


def measure(program: str, bucket: servers.Bucket, model: Path, hosts: int, kills: int, options) -> list[float]:
    """Returns the seconds, and the most that a host and that the bucket has sent, in models."""
    with contextlib.ExitStack() as stack:
        top = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        listen = [f"--listen={HUB}:7700", "--http-listen=127.0.0.1:0"]
        master = start(stack, [program, "-q", "master", f"--home={top}/m", *listen], (top / "m/endpoint").exists)
        workers, names = [], [f"h{host}" for host in range(hosts)]
        for host, name in enumerate(names):
            on_host = [
                "nsenter",
                f"--net=/run/netns/{name}",
                "unshare",
                "--uts",
                "sh",
                "-c",
                'hostname "$0"; exec "$@"',
                name,
            ]
            citius = [*on_host, program, "-q", f"--master={HUB}:7700", f"--token-file={top}/m/token"]
            flags = [
                f"--data-listen={address_of(host)}:7701",
                f"--memory={6 * options.mib}MiB",
                "--shards=1",
                "--keep-memory=0",
            ]
            workers.append(
                start(stack, [*citius, "worker", f"--home={top}/w{host}", *flags], (top / f"w{host}/endpoint").exists)
            )
            start(stack, [*citius, "fuse", top / name], (top / name).is_mount)
            stack.callback(shell, f"umount --lazy {top / name}")
        servers.Citius(program, top / "m", master.pid).mount("/lake", bucket)
        # The workers learn of each other with their heartbeats.
        time.sleep(2)
        before, began = sent_bytes([*names, "hub"]), time.monotonic()
        readers = [subprocess.Popen(["cmp", model, top / name / "lake/model"]) for name in names]
        if kills:
            time.sleep(options.mib * 8 / options.mbit / 3)
            [worker.kill() for worker in random.sample(workers, kills)]
        assert [reader.wait() for reader in readers] == [0] * hosts, "a host has got wrong bytes, or an error"
        seconds = time.monotonic() - began
        *of_hosts, of_bucket = [
            (now - then) / (options.mib << 20) for now, then in zip(sent_bytes([*names, "hub"]), before)
        ]
        return [seconds, max(of_hosts), of_bucket]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+", type=os.path.abspath)
    for name, default in {"hosts": 16, "mib": 256, "mbit": 100, "kill": 0, "rounds": 3}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    if os.getpid() != 1:
        subprocess.run([servers.PROJECT / "ci/servers/install", "seaweedfs"], check=True, stdout=subprocess.DEVNULL)
        os.execvp("unshare", ["unshare", "--net", "--pid", "--kill-child", "--mount-proc", sys.executable, *sys.argv])
    os.environ.update(CITIUS_HUGEPAGE_POOL="false", CITIUS_LOG="error", NO_PROXY="*", no_proxy="*")
    make_network(options.hosts, options.mbit)
    with tempfile.TemporaryDirectory() as folder, servers.seaweedfs(Path(folder)) as near:
        (model := Path(folder) / "model").write_bytes(os.urandom(options.mib << 20))
        keys = {"aws_access_key_id": near.key, "aws_secret_access_key": near.secret, "region_name": near.region}
        boto3.client("s3", endpoint_url=near.endpoint, **keys).upload_file(model, near.name, "model")
        rows = {
            (program, *shape): [] for program in options.programs for shape in [(1, 0), (options.hosts, options.kill)]
        }
        with servers.delayed(near, STORE_DELAY, address=HUB) as bucket:
            for program, hosts, kills in list(rows) * options.rounds:
                rows[program, hosts, kills].append(measure(program, bucket, model, hosts, kills, options))
    print(
        "| program | hosts | killed | seconds | most sent by a host | sent by the bucket |\n|---|--:|--:|--:|--:|--:|"
    )
    for (program, hosts, kills), rounds in rows.items():
        seconds, of_host, of_bucket = map(statistics.median, zip(*rounds))
        print(f"| {Path(program).name} | {hosts} | {kills} | {seconds:.1f} | {of_host:.2f}x | {of_bucket:.2f}x |")


if __name__ == "__main__":
    main()
