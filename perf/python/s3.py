#!/usr/bin/env python3
"""Measures the S3 endpoint beside other servers, in one run, interleaved. CITIUS_BIN names the program.

    perf/python/s3.py --constant PROGRAM [--only large,small,put,scan,files,download,columns,upload] [--rounds 3]

Needs wrk, nginx, the packages boto3 and polars, and `cargo build --release -p citius-benches --example constant`.

The objects lie in a bucket of SeaweedFS that is mounted with the default settings, and are in Citius' cache unless a row says "cold".
A CPU-second is user and system time of all processes of the server that is asked; its client and its under-store do not count.
The last four parts compare the endpoint with the same client on the store, 20 ms away, and need neither wrk, nginx nor --constant.
Each part has a cluster of its own. The part `put` needs about six times --put-mib of disk.
"""

import argparse
import json
import multiprocessing
import os
import re
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import boto3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from mount import MIB, QUIET_INTERVAL, STORE_DELAY, row, seconds, write_in_order
from servers import START_TIMEOUT, Bucket, citius_local, delayed, free_ports, seaweedfs

RANGE_BYTES, SMALL_BYTES, FILE_BYTES, TABLE_COLUMNS = 8 * MIB, 4096, 100_000, 8
# A server's CPU time includes the clean-up that it does within this time after an upload.
CLEANUP_INTERVAL = 1

NGINX_CONFIG = """
daemon off; worker_processes auto; pid nginx.pid; error_log stderr; events {}
http {
    access_log off; sendfile on; tcp_nopush on; keepalive_requests 1000000;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    server { listen 127.0.0.1:%d; location /%s/ { alias %s/; } }
}
"""
WRK_SCRIPT = """
local requests, index = {%s}, 0
function request()
    index = index %% #requests + 1
    return requests[index]
end
"""


@dataclass(frozen=True)
class Server:
    bucket: Bucket
    pid: int


@dataclass(frozen=True)
class Sample:
    """An amount of work, and the time that it took."""

    amount: float
    wall_seconds: float
    cpu_seconds: float


class Rig:
    """A store, a cluster that serves it as the bucket `cached`, and a folder on tmpfs."""

    def __init__(self, stack: ExitStack, options: argparse.Namespace, memory_mib: int, delay: float = 0):
        self.stack, self.options = stack, options
        self.folder, self.tmpfs = [
            Path(stack.enter_context(tempfile.TemporaryDirectory(dir=top))) for top in (None, "/dev/shm")
        ]
        self.requests = multiprocessing.Value("q")
        others, bucket = children(os.getpid()), stack.enter_context(seaweedfs(self.folder))
        [pid] = children(os.getpid()) - others
        self.store = Server(
            stack.enter_context(delayed(bucket, delay, requests=self.requests)) if delay else bucket, pid
        )
        pool = f"--hugepage-pool={str(options.pool).lower()}"
        self.citius = stack.enter_context(citius_local(self.folder, memory_mib, pool))
        signing = {"aws_unsigned_payload": "true"} if options.unsigned else {}
        self.citius.mount("/cached", self.store.bucket, sync_interval=None, **signing)
        variables = self.citius.json("s3", "env")
        access = [variables[f"AWS_{name}"] for name in ("ENDPOINT_URL", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY")]
        self.endpoint = Server(Bucket(*access, name="cached"), self.citius.pid)

    def upload(self) -> None:
        self.citius.run("cp", "--recursive", f"file:{self.tmpfs}/.", "/cached")
        self.citius.run("load", "/cached")
        os.sync()
        time.sleep(QUIET_INTERVAL)

    def nginx(self) -> Server:
        [port], config = free_ports(1), self.folder / "nginx.conf"
        config.write_text(NGINX_CONFIG % (port, self.endpoint.bucket.name, self.tmpfs))
        # Its workers run as nobody if root starts it.
        self.tmpfs.chmod(0o755)
        return self.start(port, self.options.nginx, "-p", self.folder, "-c", config, "-e", "stderr")

    def constant(self) -> Server:
        [port], bucket = free_ports(1), self.endpoint.bucket
        return self.start(port, self.options.constant, f"127.0.0.1:{port}", bucket.key, bucket.secret)

    def start(self, port: int, *command: str | Path) -> Server:
        process, deadline = self.stack.enter_context(subprocess.Popen(command)), time.monotonic() + START_TIMEOUT
        # The workers of nginx would survive a kill.
        self.stack.callback(process.terminate)
        while True:
            with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)):
                return Server(replace(self.endpoint.bucket, endpoint=f"http://127.0.0.1:{port}"), process.pid)
            assert process.poll() is None and time.monotonic() < deadline, f"{command[0]} does not start"
            time.sleep(0.05)

    def get(self, server: Server, gets: list[tuple[str, dict]], length: int, connections: int) -> Sample:
        """Lets wrk repeat GETs, each a key with headers, whose answers have `length` bytes. The amount is the number of answers."""
        script, texts = self.folder / "wrk.lua", []
        for request in (signed_get(server.bucket, *get) for get in gets):
            # wrk does not look at bodies. This pass also warms the server.
            with urllib.request.urlopen(request) as answer:
                assert len(answer.read()) == length, request.full_url
            headers = "".join(f"{name}: {value}\r\n" for name, value in request.header_items())
            texts.append(json.dumps(f"GET {request.selector} HTTP/1.1\r\n{headers}\r\n"))
        script.write_text(WRK_SCRIPT % ",".join(texts))
        flags = [
            "--threads=1",
            f"--connections={connections}",
            f"--duration={self.options.seconds}",
            "--timeout=30",
            f"--script={script}",
        ]
        before, began = cpu_seconds(server.pid), time.perf_counter()
        report = subprocess.check_output([self.options.wrk, *flags, server.bucket.endpoint], text=True)
        assert "Non-2xx" not in report and "Socket errors" not in report, report
        return Sample(
            int(re.search(r"(\d+) requests in", report)[1]),
            time.perf_counter() - began,
            cpu_seconds(server.pid) - before,
        )


def children(pid: int) -> set[int]:
    found = set()
    for thread in os.listdir(f"/proc/{pid}/task"):
        with suppress(FileNotFoundError, ProcessLookupError):
            found.update(map(int, Path(f"/proc/{pid}/task/{thread}/children").read_text().split()))
    return found


def cpu_seconds(pid: int) -> float:
    """Of a process and its descendants: the fields 14 to 17 of proc_pid_stat(5)."""
    ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK") + sum(map(cpu_seconds, children(pid)))


def signed_get(bucket: Bucket, key: str, headers: dict) -> urllib.request.Request:
    request = AWSRequest("GET", f"{bucket.endpoint}/{bucket.name}/{key}", headers)
    S3SigV4Auth(Credentials(bucket.key, bucket.secret), "s3", bucket.region).add_auth(request)
    return urllib.request.Request(request.url, headers=dict(request.headers))


def ratio(title: str, unit: str, own: list[float], base: list[float]) -> None:
    """The lists have a speed for each round."""
    ratios = [one / other for one, other in zip(own, base)]
    speeds = f"{statistics.median(own):,.0f} and {statistics.median(base):,.0f} {unit}"
    row(title, f"{statistics.median(ratios):.2f}x ({min(ratios):.2f} to {max(ratios):.2f}); {speeds}")


def compare(title: str, unit: str, *sides: tuple[Sample, ...]) -> None:
    ratio(f"{title}, per CPU-second", unit, *[[it.amount / it.cpu_seconds for it in side] for side in sides])
    ratio(f"{title}, per second", unit, *[[it.amount / it.wall_seconds for it in side] for side in sides])


def large(stack: ExitStack, options: argparse.Namespace) -> None:
    rig = Rig(stack, options, 2 * options.large_mib + 512)
    write_in_order(open, rig.tmpfs / "large", options.large_mib)
    rig.upload()
    ends = range(RANGE_BYTES, options.large_mib * MIB + 1, RANGE_BYTES)
    gets, servers = (
        [("large", {"Range": f"bytes={end - RANGE_BYTES}-{end - 1}"}) for end in ends],
        [rig.endpoint, rig.nginx()],
    )
    rounds = [
        [rig.get(server, gets, RANGE_BYTES, options.large_connections) for server in servers]
        for _ in range(options.rounds)
    ]
    compare("GET of 8 MiB ranges: citius to nginx", "requests", *zip(*rounds))


def small(stack: ExitStack, options: argparse.Namespace) -> None:
    rig, gets = Rig(stack, options, 512), [(str(number), {}) for number in range(options.small_objects)]
    for key, _ in gets:
        (rig.tmpfs / key).write_bytes(os.urandom(SMALL_BYTES))
    rig.upload()
    servers = [rig.endpoint, rig.store, rig.constant()]
    rounds = [
        [rig.get(server, gets, SMALL_BYTES, options.small_connections) for server in servers]
        for _ in range(options.rounds)
    ]
    own, store, constant = zip(*rounds)
    compare("signed GET of 4 KiB: citius to SeaweedFS", "requests", own, store)
    compare("signed GET of 4 KiB: citius to s3s with a constant", "requests", own, constant)


def client(bucket: Bucket, connections: int = 10, **settings: bool):
    keys = {"aws_access_key_id": bucket.key, "aws_secret_access_key": bucket.secret}
    config = Config(s3=settings, retries={"max_attempts": 0}, max_pool_connections=connections)
    return boto3.client("s3", bucket.region, endpoint_url=bucket.endpoint, config=config, **keys)


def put_round(rig: Rig) -> list[Sample]:
    """Uploads a file by `citius cp`, and by boto3 with and without the SHA-256 of each part. Both kinds of parts have a CRC32."""
    source, bucket, store = rig.tmpfs / "written", rig.endpoint.bucket, rig.store.bucket

    def once(upload: Callable[[], object]) -> Sample:
        os.sync()
        before, taken = cpu_seconds(rig.citius.pid), seconds(upload)
        # The times are comparable only if each upload has reached the store when it returns.
        assert client(store).head_object(Bucket=store.name, Key="written")["ContentLength"] == source.stat().st_size
        time.sleep(CLEANUP_INTERVAL)
        sample = Sample(rig.options.put_mib, taken, cpu_seconds(rig.citius.pid) - before)
        rig.citius.run("rm", "/cached/written")
        return sample

    # The first write into a bucket waits for its volumes.
    client(bucket).put_object(Bucket=bucket.name, Key="first", Body=bytes(MIB))
    write_in_order(open, source, rig.options.put_mib)
    clients = [client(bucket, payload_signing_enabled=is_signed) for is_signed in (True, False)]
    in_parts = [partial(it.upload_file, source, bucket.name, "written") for it in clients]
    return [once(upload) for upload in [partial(rig.citius.run, "cp", f"file:{source}", "/cached/written"), *in_parts]]


def put(stack: ExitStack, options: argparse.Namespace) -> None:
    rounds = []
    for _ in range(options.rounds):
        rounds.append(put_round(Rig(stack, options, 3 * options.put_mib + 512)))
        # Each round has a new store, because SeaweedFS keeps the space of deleted objects.
        stack.close()
    base, signed, unsigned = zip(*rounds)
    for name, own in ("signed", signed), ("unsigned", unsigned):
        compare(f"PUT of {options.put_mib} MiB in {name} parts of 8 MiB: boto3 to `citius cp`", "MiB", own, base)


def polars_options(bucket: Bucket) -> dict:
    keys = {"aws_access_key_id": bucket.key, "aws_secret_access_key": bucket.secret, "aws_region": bucket.region}
    return {"aws_endpoint_url": bucket.endpoint, "aws_allow_http": "true", **keys}


def scan(stack: ExitStack, options: argparse.Namespace) -> None:
    rig = Rig(stack, options, 2 * options.table_mib + 512, STORE_DELAY)
    # It starts threads, so it is imported after the proxy has forked.
    import polars

    rows = polars.int_range(options.table_mib * MIB // (options.table_files * TABLE_COLUMNS * 8))
    for number in range(options.table_files):
        columns = {f"c{column}": rows.hash(number * TABLE_COLUMNS + column) for column in range(TABLE_COLUMNS)}
        polars.select(**columns).write_parquet(rig.tmpfs / f"table/{number}.parquet", mkdir=True)
    rig.upload()

    def query(source: str, settings: dict | None = None) -> list[tuple]:
        """Reads all values: the statistics of Parquet cannot answer it."""
        table = polars.scan_parquet(f"{source}/table/*.parquet", storage_options=settings)
        return table.select(polars.all().bitwise_xor()).collect(engine="streaming").rows()

    def speed(bucket: Bucket) -> float:
        began = time.perf_counter()
        assert query(f"s3://{bucket.name}", polars_options(bucket)) == expected
        return options.table_mib / (time.perf_counter() - began)

    def once() -> list[float]:
        rig.citius.run("free", "/cached/table")
        time.sleep(QUIET_INTERVAL)
        return [speed(server.bucket) for server in (rig.endpoint, rig.store, rig.endpoint)]

    expected = query(str(rig.tmpfs))
    # The first scan of an endpoint sets up the client of polars.
    [speed(server.bucket) for server in (rig.endpoint, rig.store)]
    cold, straight, cached = zip(*[once() for _ in range(options.rounds)])
    title = f"polars {polars.__version__} scans {options.table_mib} MiB in {options.table_files} files"
    for state, own in ("cached", cached), ("cold", cold):
        ratio(f"{title}, {state}: citius to the store, {STORE_DELAY * 1000:.0f} ms away", "MiB/s", own, straight)


def beside_the_store(rig: Rig, title: str, unit: str, amount: float, work: Callable[[Bucket], object]) -> None:
    """Runs the same client on the endpoint, with an empty cache, and on the store."""

    def once(server: Server) -> tuple[float, int]:
        rig.citius.run("free", "/cached")
        time.sleep(QUIET_INTERVAL)
        before = rig.requests.value
        return amount / seconds(partial(work, server.bucket)), rig.requests.value - before

    rounds = [[once(server) for server in (rig.endpoint, rig.store)] for _ in range(rig.options.rounds)]
    (own, own_requests), (base, base_requests) = [zip(*side) for side in zip(*rounds)]
    ratio(f"{title}: citius to the store, {STORE_DELAY * 1000:.0f} ms away", unit, own, base)
    row("requests to the store", f"{statistics.median(own_requests):,.0f} and {statistics.median(base_requests):,.0f}")


def files(stack: ExitStack, options: argparse.Namespace) -> None:
    rig, names = Rig(stack, options, 1024, STORE_DELAY), [f"{number:06}" for number in range(options.cold_files)]
    writer, content = client(rig.store.bucket), os.urandom(FILE_BYTES)
    with ThreadPoolExecutor(10) as threads:
        list(threads.map(lambda name: writer.put_object(Bucket=rig.store.bucket.name, Key=name, Body=content), names))
    clients = {server.bucket: client(server.bucket) for server in (rig.endpoint, rig.store)}

    def read(bucket: Bucket) -> None:
        for name in names:
            assert clients[bucket].get_object(Bucket=bucket.name, Key=name)["Body"].read() == content

    beside_the_store(rig, f"boto3 gets {len(names)} cold files of 100 KB in order", "files/s", len(names), read)


def download(stack: ExitStack, options: argparse.Namespace) -> None:
    rig = Rig(stack, options, options.cold_mib + 512, STORE_DELAY)
    write_in_order(open, rig.tmpfs / "large", options.cold_mib)
    client(rig.store.bucket).upload_file(rig.tmpfs / "large", rig.store.bucket.name, "large")

    def read(bucket: Bucket) -> None:
        with open(os.devnull, "wb") as sink:
            client(bucket).download_fileobj(bucket.name, "large", sink)

    beside_the_store(rig, f"boto3 downloads {options.cold_mib} MiB, cold", "MiB/s", options.cold_mib, read)


def columns(stack: ExitStack, options: argparse.Namespace) -> None:
    rig = Rig(stack, options, 2 * options.table_mib + 512, STORE_DELAY)
    # It starts threads, so it is imported after the proxy has forked.
    import polars

    rows = polars.int_range(options.table_mib * MIB // (TABLE_COLUMNS * 8))
    table = polars.select(**{f"c{column}": rows.hash(column) for column in range(TABLE_COLUMNS)})
    table.write_parquet(rig.tmpfs / "table.parquet")
    client(rig.store.bucket).upload_file(rig.tmpfs / "table.parquet", rig.store.bucket.name, "table.parquet")
    two = polars.col("c1", "c5").bitwise_xor()
    expected = table.select(two).rows()

    def read(bucket: Bucket) -> None:
        scanned = polars.scan_parquet(f"s3://{bucket.name}/table.parquet", storage_options=polars_options(bucket))
        assert scanned.select(two).collect(engine="streaming").rows() == expected

    # The first scan of an endpoint sets up the client of polars.
    [read(server.bucket) for server in (rig.endpoint, rig.store)]
    title = f"polars reads 2 of {TABLE_COLUMNS} cold columns of {options.table_mib} MiB"
    beside_the_store(rig, title, "MiB/s", 2 * options.table_mib / TABLE_COLUMNS, read)


def upload(stack: ExitStack, options: argparse.Namespace) -> None:
    rig = Rig(stack, options, 3 * options.put_mib + 512, STORE_DELAY)
    write_in_order(open, rig.tmpfs / "written", options.put_mib)
    # The first write into a bucket waits for its volumes.
    client(rig.store.bucket).put_object(Bucket=rig.store.bucket.name, Key="first", Body=bytes(MIB))

    def write(bucket: Bucket) -> None:
        signing = {"payload_signing_enabled": False} if options.unsigned else {}
        client(bucket, **signing).upload_file(rig.tmpfs / "written", bucket.name, "written")

    beside_the_store(rig, f"boto3 uploads {options.put_mib} MiB", "MiB/s", options.put_mib, write)


def main() -> None:
    parts, programs = (
        {part.__name__: part for part in [large, small, put, scan, files, download, columns, upload]},
        {"wrk": [large, small], "nginx": [large], "constant": [small]},
    )
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default=",".join(parts), metavar="PARTS", help="default: %(default)s")
    for name in programs:
        parser.add_argument(f"--{name}", default=name, metavar="PROGRAM", help="default: %(default)s, from PATH")
    parser.add_argument("--pool", action="store_true", help="use the hugepage pool, which vm.nr_hugepages must provide")
    parser.add_argument("--unsigned", action="store_true", help="no SHA-256 of uploads, in `upload` and to the store")
    sizes = {
        "rounds": 3,
        "seconds": 3,
        "large-mib": 512,
        "large-connections": 8,
        "small-objects": 500,
        "small-connections": 32,
        "cold-files": 1000,
        "cold-mib": 1024,
    }
    for name, default in {**sizes, "put-mib": 1024, "table-mib": 256, "table-files": 64}.items():
        parser.add_argument(f"--{name}", type=int, default=default, metavar="N", help="default: %(default)s")
    options = parser.parse_args()
    chosen = [parts.get(name) or parser.error(f"there is no part {name}") for name in options.only.split(",")]
    for name, users in programs.items():
        if set(users) & set(chosen) and not shutil.which(getattr(options, name)):
            parser.error(f"{name} is missing: name the program with --{name}")
    print("| measurement | result: ratio (range); median speeds |\n|---|---|")
    for part in chosen:
        with ExitStack() as stack:
            part(stack, options)


if __name__ == "__main__":
    main()
