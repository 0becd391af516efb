#!/usr/bin/env python3
"""Measures the memory of an idle `citius local --fuse`, and of a mount that has walked a million names. Needs root.

No real server takes so many objects quickly, so the bucket is a stand-in that can only be listed. Its sync interval is an hour.
"""

import argparse
import bisect
import multiprocessing
import os
import re
import subprocess
import tempfile
import time
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from first_reads import Build
from mount import MIB, drop_caches, list_tree, row, seconds
from servers import Bucket, citius_local

NAMES, FLAT_NAMES, PAGE_ENTRIES, SETTLING_SECONDS = 1_000_000, 200_000, 1000, 7
KEYS = [f"flat/{number:08}.jpg" for number in range(FLAT_NAMES)] + [
    f"tree/{number // 1000:04}/{number:08}.jpg" for number in range(NAMES)
]
REQUESTS = multiprocessing.Value("q")


def list_page(query: dict[str, str]) -> str:
    prefix = query.get("prefix", "")
    position = query.get("continuation-token", query.get("start-after", ""))
    body = []
    while (index := bisect.bisect(KEYS, max(position, prefix))) < len(KEYS) and KEYS[index].startswith(prefix):
        if len(body) == min(PAGE_ENTRIES, int(query.get("max-keys", PAGE_ENTRIES))):
            body.append(f"<IsTruncated>true</IsTruncated><NextContinuationToken>{position}</NextContinuationToken>")
            break
        position = KEYS[index]
        name, slash, _ = position.removeprefix(prefix).partition("/")
        if slash and "delimiter" in query:
            position = f"{prefix}{name}/~"
            body.append(f"<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>")
        else:
            body.append(
                f"<Contents><Key>{position}</Key><Size>100000</Size><ETag>&quot;{index:032x}&quot;</ETag><LastModified>2026-01-01T00:00:01Z</LastModified></Contents>"
            )
    return f"<ListBucketResult>{''.join(body)}</ListBucketResult>"


class Listings(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        query = dict(parse_qsl(urlsplit(self.path).query))
        with REQUESTS.get_lock():
            REQUESTS.value += "tree" in self.path
        status, body = ("200 OK", list_page(query)) if query else ("404 Not Found", "")
        self.wfile.write(f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())

    do_HEAD = do_GET

    def handle(self) -> None:
        with suppress(ConnectionError):
            super().handle()


def family(pid: int) -> list[int]:
    children = [
        int(child) for listed in Path(f"/proc/{pid}/task").glob("*/children") for child in listed.read_text().split()
    ]
    return [pid, *(member for child in children for member in family(child))]


def memory_of(pid: int, field: str) -> int:
    """Bytes of a process and its descendants. The file in which a mount saves its nodes counts too."""
    time.sleep(SETTLING_SECONDS)
    processes = [Path(f"/proc/{member}") for member in family(pid)]
    kib = sum(
        int(re.search(rf"^{field}: +(\d+)", (process / "smaps_rollup").read_text(), re.MULTILINE)[1])
        for process in processes
    )
    saved = [file.stat().st_blocks * 512 for file in (processes[0] / "fd").iterdir() if "memfd:" in os.readlink(file)]
    return (kib << 10) + sum(saved)


def measure(stack: ExitStack, program: str, bucket: Bucket) -> None:
    os.environ["CITIUS_BIN"] = program
    with (
        tempfile.TemporaryDirectory() as folder,
        citius_local(Path(folder), 4096, f"--fuse={folder}/mount", keep_memory="1s") as local,
    ):
        os.listdir(f"{folder}/mount")
        row(
            "idle `citius local --fuse`",
            ", ".join(f"{field} {memory_of(local.pid, field) / MIB:.0f} MiB" for field in ("Pss", "Rss")),
        )
        subprocess.run(["umount", f"{folder}/mount"], check=True)
    build = Build(stack, program, program, bucket, 256)
    top = stack.enter_context(build.mounted())
    idle = memory_of(build.supervisor.pid, "Anonymous")
    for walk in "first", "second":
        REQUESTS.value = 0
        row(f"{walk} walk", f"{seconds(list_tree, top / 'tree'):.0f} s, {REQUESTS.value} requests to the store")
        held = memory_of(build.supervisor.pid, "Anonymous") - idle
        drop_caches()
        left = memory_of(build.supervisor.pid, "Anonymous") - idle
        row("bytes for each name; after the kernel has forgotten them", f"{held / NAMES:.0f}; {left / NAMES:.0f}")
    row("the master's process", f"{memory_of(build.citius.pid, 'Anonymous') / MIB:.0f} MiB")
    with os.scandir(top / "flat") as entries:
        row(f"the first of {FLAT_NAMES:,} entries", f"{seconds(next, entries) * 1000:.0f} ms")
        assert len({entry.name for entry in entries}) == FLAT_NAMES - 1


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", nargs="+", help="the builds to measure")
    with ThreadingHTTPServer(("127.0.0.1", 0), Listings) as server:
        multiprocessing.get_context("fork").Process(target=server.serve_forever, daemon=True).start()
        for program in parser.parse_args().programs:
            print(f"\n| {Path(program).name} | |\n|---|---|")
            with ExitStack() as stack:
                measure(stack, program, Bucket(f"http://127.0.0.1:{server.server_port}", "key", "secret"))


if __name__ == "__main__":
    main()
