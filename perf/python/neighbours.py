#!/usr/bin/env python3
"""Measures the stats and puts of one user, one at a time, alone and beside a user who floods the master and an endpoint.

It needs the Python package, boto3 and wrk. The programs of the flood have the lowest priority, as if they ran on
another machine; the servers' work for them does not.
"""

import argparse
import contextlib
import http.client
import itertools
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import urlsplit

import boto3
import citius
from servers import citius_local

ROUNDS = 3
SECONDS = 3
KEYS = 2000
FLOOD_CONNECTIONS = 256
FLOOD_PROCESSES = 4
OPENS = """
import citius, contextlib
client = citius.Client()
while True:
    with contextlib.suppress(FileNotFoundError):
        client.read_files([f"/data/eve/missing-{number}" for number in range(1000)])
"""
PUTS = """
local targets = {%s}
local count = 0
function request()
    count = count + 1
    return wrk.format("PUT", targets[count %% #targets + 1], nil, "x")
end
"""


def run(*words: str) -> str:
    return subprocess.check_output([os.environ["CITIUS_BIN"], "-q", *words], text=True)


def add_user(folder: Path, name: str) -> tuple[str, list[str]]:
    """Returns the address of the endpoint, and the targets of presigned puts."""
    run("user", "add", name)
    (folder / name).write_text(run("token", "add", name))
    (folder / "data" / name).mkdir()
    run("chown", name, f"/data/{name}")
    key = json.loads(run(f"--token-file={folder / name}", "--json", "s3", "env"))
    url = key["AWS_ENDPOINT_URL"]
    s3 = boto3.Session(key["AWS_ACCESS_KEY_ID"], key["AWS_SECRET_ACCESS_KEY"]).client("s3", endpoint_url=url)
    objects = [{"Bucket": "data", "Key": f"{name}/{number}"} for number in range(KEYS)]
    return urlsplit(url).netloc, [s3.generate_presigned_url("put_object", named).removeprefix(url) for named in objects]


@contextlib.contextmanager
def flood(folder: Path, address: str) -> Iterator[None]:
    commands = [[sys.executable, "-c", OPENS]] * FLOOD_PROCESSES
    commands.append(["wrk", "-t1", f"-c{FLOOD_CONNECTIONS}", "-d1h", f"-s{folder}/puts.lua", f"http://{address}"])
    environment = os.environ | {"CITIUS_TOKEN_FILE": str(folder / "eve")}
    programs = [
        subprocess.Popen(["nice", "-n19", *words], env=environment, stdout=subprocess.DEVNULL) for words in commands
    ]
    try:
        time.sleep(SECONDS)
        yield
        assert all(program.poll() is None for program in programs)
    finally:
        for program in programs:
            program.kill()
            program.wait()
        time.sleep(SECONDS)


def rate(call: Callable[[], object]) -> float:
    began = time.monotonic()
    count = 0
    while time.monotonic() < began + SECONDS:
        call()
        count += 1
    return count / (time.monotonic() - began)


def measure(folder: Path) -> None:
    address, flooded = add_user(folder, "eve")
    (folder / "puts.lua").write_text(PUTS % ",".join(map(json.dumps, flooded)))
    targets = itertools.cycle(add_user(folder, "ada")[1])
    client = citius.connect(None, (folder / "ada").read_text().strip())
    connection = http.client.HTTPConnection(address)

    def put() -> None:
        connection.request("PUT", next(targets), b"x")
        response = connection.getresponse()
        assert (response.status, response.read()) == (200, b"")

    put()
    calls = {"stat": lambda: client.stat("/data/ada/0"), "put": put}
    alone = []
    beside = []
    for _ in range(ROUNDS):
        alone.append({name: rate(call) for name, call in calls.items()})
        with flood(folder, address):
            beside.append({name: rate(call) for name, call in calls.items()})
    for name in calls:
        quiet, busy = (statistics.median(rates[name] for rates in side) for side in (alone, beside))
        print(f"| {os.environ['CITIUS_BIN']} | {name} | {quiet:.0f} | {busy:.0f} | {busy / quiet:.2f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", nargs="+", help="the builds to measure")
    programs = parser.parse_args().programs
    print("| build | call | alone, per second | beside the flood | ratio |\n|---|---|--:|--:|--:|")
    for program in programs:
        os.environ["CITIUS_BIN"] = program
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            (folder / "data").mkdir()
            with citius_local(folder, 1024, f"--mount=/data={folder}/data"):
                measure(folder)


if __name__ == "__main__":
    main()
