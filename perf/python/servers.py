"""Starts the servers of a measurement or a test on free ports of 127.0.0.1, and stops them at the end of a `with` block."""

import contextlib
import json
import math
import multiprocessing
import os
import select
import socket
import socketserver
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

PROJECT = Path(__file__).resolve().parents[2]
START_TIMEOUT = 60
# About what one connection to Amazon S3 carries.
CONNECTION_BYTES_PER_SECOND = 90e6


@dataclass(frozen=True)
class Bucket:
    """An empty bucket of an S3 server, with its keys."""

    endpoint: str
    key: str
    secret: str
    name: str = "perf"
    region: str = "us-east-1"

    def options(self) -> dict[str, str]:
        """Those of the crate object_store, which Citius and polars take."""
        return {
            "aws_endpoint": self.endpoint,
            "aws_region": self.region,
            "aws_access_key_id": self.key,
            "aws_secret_access_key": self.secret,
            "aws_allow_http": "true",
        }

    def client(self, connections: int = 10) -> Any:
        """A client of boto3 that hides no failure by a retry. Some users of this module lack that package."""
        import boto3
        from botocore.config import Config

        keys = {"aws_access_key_id": self.key, "aws_secret_access_key": self.secret}
        config = Config(retries={"max_attempts": 0}, max_pool_connections=connections)
        return boto3.client("s3", self.region, endpoint_url=self.endpoint, config=config, **keys)


@dataclass(frozen=True)
class Citius:
    """A running `citius local` or `citius master`."""

    program: str
    home: Path
    pid: int

    def run(self, *arguments: str | Path) -> None:
        """Runs a command of the `citius` program."""
        subprocess.run(
            [self.program, "--home", self.home, "--quiet", *arguments], check=True, stdout=subprocess.DEVNULL
        )

    def json(self, *arguments: str | Path) -> dict:
        """Runs a command that prints one object."""
        return json.loads(subprocess.check_output([self.program, "--home", self.home, "--json", *arguments]))

    def endpoint(self, name: str) -> Bucket:
        """The directory /NAME, as a bucket of the S3 endpoint."""
        variables = self.json("s3", "env")
        return Bucket(
            *(variables[f"AWS_{key}"] for key in ("ENDPOINT_URL", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY")), name
        )

    def mount(self, path: str, bucket: Bucket, sync_interval: str | None = "1h", **more_options: str) -> None:
        """Mounts a bucket. Its metadata stays cached, unless `sync_interval` is None for the default."""
        options = bucket.options() | more_options
        flags = [f"--option={name}={value}" for name, value in options.items()]
        flags += [f"--sync-interval={sync_interval}"] if sync_interval else []
        self.run("mount", "add", path, f"s3://{bucket.name}", *flags)


def citius_local(
    folder: Path, memory_mib: int, *flags: str, address: str = "127.0.0.1:0", keep_memory: str = "0"
) -> contextlib.AbstractContextManager[Citius]:
    return _citius(
        folder, "local", f"--listen={address}", f"--memory={memory_mib}MiB", f"--keep-memory={keep_memory}", *flags
    )


def citius_master(folder: Path, *flags: str, address: str = "127.0.0.1:0") -> contextlib.AbstractContextManager[Citius]:
    return _citius(folder, "master", f"--listen={address}", "--http-listen=127.0.0.1:0", *flags)


def citius_worker(
    cluster: Citius, folder: Path, memory_mib: int, *flags: str, master: str | None = None
) -> contextlib.AbstractContextManager[int]:
    """One more worker, with its home and its log in `folder`. `master` is another way to the cluster."""
    joining = [
        f"--master={master or cluster.json('cluster')['endpoints']['rpc']}",
        f"--token-file={cluster.home}/token",
        "--data-listen=127.0.0.1:0",
    ]
    command = [
        cluster.program,
        "worker",
        f"--home={folder}/home",
        *joining,
        f"--memory={memory_mib}MiB",
        "--keep-memory=0",
        *flags,
    ]
    return _running(command, folder / "citius.log", (folder / "home/endpoint").exists)


@contextlib.contextmanager
def _citius(folder: Path, *arguments: str) -> Iterator[Citius]:
    """Runs the program that CITIUS_BIN names, and sets CITIUS_HOME for this process and its children."""
    program = os.path.abspath(os.environ.get("CITIUS_BIN") or sys.exit("set CITIUS_BIN to the program to measure"))
    home = folder / "home"
    os.environ["CITIUS_HOME"] = str(home)
    with _running([program, *arguments], folder / "citius.log", (home / "endpoint").exists) as pid:
        yield Citius(program, home, pid)


@contextlib.contextmanager
def seaweedfs(folder: Path) -> Iterator[Bucket]:
    """Runs SeaweedFS, which is installed first if it is missing."""
    installed = (
        subprocess.check_output([PROJECT / "ci/servers/install", "seaweedfs"], text=True).split(maxsplit=2)[2].strip()
    )
    data = folder / "seaweedfs"
    data.mkdir()
    names = [f"{part}.{port}" for part in ["s3", "master", "volume", "filer"] for port in ["port", "port.grpc"]]
    ports = dict(zip(names, free_ports(len(names))))
    bucket = Bucket(f"http://127.0.0.1:{ports['s3.port']}", os.urandom(10).hex(), os.urandom(20).hex())
    credentials = f'[{{"accessKey": "{bucket.key}", "secretKey": "{bucket.secret}"}}]'
    (data / "s3.json").write_text(
        f'{{"identities": [{{"name": "perf", "credentials": {credentials}, "actions": ["Admin"]}}]}}'
    )
    command = [
        *[f"{installed}/weed", "-logdir=.", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-filer", "-s3"],
        *[
            "-s3.config=s3.json",
            "-s3.port.iceberg=0",
            "-s3.port.lance=0",
            "-s3.localSocket=s3.sock",
            "-filer.localSocket=filer.sock",
        ],
        *["-master.telemetry=false", "-master.electionTimeout=1s", "-master.volumeSizeLimitMB=1024", "-volume.max=50"],
        *[f"-{name}={port}" for name, port in ports.items()],
    ]

    def create_bucket() -> bool:
        # A bucket is a directory of the filer, which needs no signed request.
        try:
            socket.create_connection(("127.0.0.1", ports["s3.port"])).close()
            url = f"http://127.0.0.1:{ports['filer.port']}/buckets/{bucket.name}/"
            urllib.request.urlopen(urllib.request.Request(url, method="POST"), timeout=START_TIMEOUT).close()
        except OSError:
            return False
        return True

    with _running(command, data / "log", create_bucket):
        yield bucket


@dataclass
class Watch:
    """The counters and the switches of a proxy. Each that is wanted is a `multiprocessing.Value`."""

    sent: object = None  # Counts the bytes to the store.
    requests: object = None
    parts: object = None  # Counts the responses to parts of uploads, each after `requests` has.
    delayed: object = None  # The responses that are being delayed.
    delayed_max: object = None  # The most that were delayed at once; needs `delayed`.
    copies: object = None  # Counts the requests that copy an object.
    fetches: object = None  # Counts those that read one, but for attribute objects.
    attribute_fetches: object = None
    refuses: object = None  # While it is set, each request gets 403.
    refused_text: bytes = b""  # Limits that to the requests that contain this text.
    hangs: object = None  # While it is set, no request is answered.
    later_pages_left: object = (
        None  # Counts down the pages of listings after their first. They wait while it is negative.
    )
    hangs_after_puts: object = None  # The store executes the puts of files and directories, but their answers wait.


@contextlib.contextmanager
def delayed(
    bucket: Bucket, seconds: float, bytes_per_second: float = math.inf, address: str = "127.0.0.1", **watched
) -> Iterator[Bucket]:
    """The bucket behind a proxy that delays the start of each response, and limits the speed of each connection.

    Further arguments are the fields of `Watch`.
    """
    watch = Watch(**watched)

    def is_set(switch) -> bool:
        return switch is not None and switch.value

    def count(counter, amount: int) -> None:
        if counter is not None:
            with counter.get_lock():
                counter.value += amount

    def relay(client: socket.socket, *_: object) -> None:
        with (
            contextlib.suppress(OSError),
            socket.create_connection(("127.0.0.1", int(bucket.endpoint.split(":")[2]))) as store,
        ):
            for end in client, store:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            previous, due, is_put, is_part = None, 0.0, False, False
            while data := (source := select.select([client, store], [], [])[0][0]).recv(1 << 20):
                if source is client and is_set(watch.refuses) and watch.refused_text in data:
                    return client.sendall(
                        b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\n\r\n<Error><Code>AccessDenied</Code></Error>"
                    )
                is_later_page = watch.later_pages_left is not None and b"continuation-token=" in data[:4096]
                count(watch.later_pages_left, -is_later_page)
                while is_set(watch.hangs) or is_later_page and watch.later_pages_left.value < 0:
                    time.sleep(0.1)
                while source is store and is_put and is_set(watch.hangs_after_puts):
                    time.sleep(0.1)
                if source is not previous:
                    is_put = data.startswith(b"PUT ") and b"/.citius-attributes/" not in data[:4096]
                    is_part |= is_put and b"partNumber=" in data[:4096]
                    due = time.monotonic()
                    if source is store and not data.startswith(b"HTTP/1.1 100"):
                        due += seconds
                        count(watch.requests, 1)
                        count(watch.parts, is_part)
                        is_part = False
                    elif b"\r\nx-amz-copy-source:" in data[:4096].lower():
                        count(watch.copies, 1)
                    elif data.startswith(b"GET ") and b"?" not in (line := data.split(b"\r")[0]):
                        count(watch.attribute_fetches if b"/.citius-attributes/" in line else watch.fetches, 1)
                due += len(data) / bytes_per_second
                if (pause := due - time.monotonic()) > 0.001:
                    count(watch.delayed, 1)
                    if watch.delayed_max is not None:
                        with watch.delayed_max.get_lock():
                            watch.delayed_max.value = max(watch.delayed_max.value, watch.delayed.value)
                    time.sleep(pause)
                    count(watch.delayed, -1)
                (client if source is store else store).sendall(data)
                # A client need not wait for `100 Continue`, so the response can follow it directly.
                previous = None if source is store and data.startswith(b"HTTP/1.1 100") else source
                if source is client:
                    count(watch.sent, len(data))

    class Proxy(socketserver.ThreadingTCPServer):
        daemon_threads, request_queue_size = True, 128

    with Proxy((address, 0), relay) as proxy:
        # A thread could not run while this process holds the interpreter's lock for a page fault in a mount.
        process = multiprocessing.get_context("fork").Process(target=proxy.serve_forever, daemon=True)
        process.start()
        try:
            yield replace(bucket, endpoint=f"http://{address}:{proxy.server_address[1]}")
        finally:
            process.kill()


_reserved: list[socket.socket] = []


def free_ports(count: int) -> list[int]:
    """They stay bound, so the kernel gives them to no other socket. A server with SO_REUSEADDR can still listen on them."""
    sockets = [socket.socket() for _ in range(count)]
    for reservation in sockets:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
    _reserved.extend(sockets)
    return [reservation.getsockname()[1] for reservation in sockets]


@contextlib.contextmanager
def _running(command: list[str], log: Path, is_ready: Callable[[], bool]) -> Iterator[int]:
    with open(log, "wb") as output, subprocess.Popen(command, cwd=log.parent, stdout=output, stderr=output) as server:
        try:
            deadline = time.monotonic() + START_TIMEOUT
            while not is_ready():
                if server.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"{command[0]} does not start:\n{log.read_text()}")
                time.sleep(0.1)
            yield server.pid
        finally:
            server.kill()
