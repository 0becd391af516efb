"""Calls to the master and requests to the bucket for small files."""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import fsspec
import pytest

import citius

sys.path.append(str(Path(__file__).resolve().parents[3] / "perf/python"))
import costs
import servers
from memory_bucket import MemoryBucket, served


def test_an_epoch_over_cached_files_leaves_master_and_bucket_alone(tmp_path):
    with costs.lake(tmp_path) as lake:
        address, token = [(lake.cluster.home / name).read_text().strip() for name in ("endpoint", "token")]
        files = fsspec.filesystem("citius", address=address, token=token)
        costs.check_epoch(
            lake,
            lambda name: [Path(path).name for path in files.ls(f"/lake/set/{name}", detail=False)],
            lambda name: files.cat_file(f"/lake/set/{name}"),
            lambda name: files.exists(f"/lake/set/{name}"),
        )


def test_reads_by_the_uri_of_a_store_cost_no_further_calls_and_changes_use_current_mounts(tmp_path):
    with costs.lake(tmp_path) as lake:
        address, token = [(lake.cluster.home / name).read_text().strip() for name in ("endpoint", "token")]
        files = fsspec.filesystem("citius", address=address, token=token)
        uri = next(mount["uri"] for mount in lake.cluster.json("cluster")["mounts"] if mount["path"] == "/lake") + "/f"
        files.pipe_file(uri, b"x")

        def read(path):
            for _ in range(100):
                assert files.cat(path) == files.open(path).read() == files.client.open(path).read() == b"x"
                assert files.exists(path) and files.client.read_files([path]) == [b"x"]

        by_path, by_uri = lake.cost(lambda: read("/lake/f")), lake.cost(lambda: read(uri))
        assert by_uri.own_calls() < by_path.calls + 50, (by_path, by_uri)
        lake.cluster.run("mount", "rm", "/lake")
        with pytest.raises(ValueError, match="no mount has this URI"):
            files.pipe_file(uri, b"y")


@pytest.fixture(scope="module")
def distant(tmp_path_factory):
    with costs.lake(tmp_path_factory.mktemp("distant"), delay=0.1) as lake:
        address, token = [(lake.cluster.home / name).read_text().strip() for name in ("endpoint", "token")]
        yield lake, fsspec.filesystem("citius", address=address, token=token)


def test_calls_for_many_files_keep_many_requests_in_flight(distant, tmp_path):
    lake, files = distant
    (local := tmp_path / "up").mkdir()
    names = [f"{number:02}" for number in range(32)]
    for name in names:
        (local / name).write_text(name)

    def paths(directory):
        return [f"/lake/{directory}/{name}" for name in names]

    read = []
    calls = {
        "put": lambda: files.put(str(local), "/lake/put", recursive=True),
        "copy": lambda: files.copy("/lake/put", "/lake/copy", recursive=True),
        "mv": lambda: files.mv(paths("copy"), paths("moved")),
        "cat_ranges": lambda: read.append(files.cat_ranges(paths("moved"), 1, 2)),
        "cat": lambda: read.append(list(files.cat(paths("moved")).values())),
        "get": lambda: files.get("/lake/moved", str(tmp_path / "down"), recursive=True),
        "rm": lambda: files.rm(paths("moved")),
    }
    at_once = {}
    for name, call in calls.items():
        if name in ("cat_ranges", "cat", "get"):
            lake.cluster.run("free", "/lake/moved")
        at_once[name] = lake.requests_at_once(call)
    print(at_once)
    assert min(at_once.values()) >= 8, at_once
    assert read == [[name[1].encode() for name in names], [name.encode() for name in names]]
    assert [(tmp_path / "down" / name).read_text() for name in names] == names and files.ls("/lake/moved") == []


def test_sibling_directories_are_searched_and_copied_together(server, tmp_path):
    store, cluster = MemoryBucket(delay=0.2), servers.Citius(os.environ["CITIUS_BIN"], server.home, server.process.pid)
    store.fill((f"{top}/{number}/{name}", b"x") for top in ("glob", "ls") for number in range(10) for name in "ab")
    for number in range(10):
        (tmp_path / str(number)).mkdir()

    def at_once(call, is_counted):
        store.answered.clear()
        call()
        counted = [request for request in store.answered if is_counted(request.line)]
        return max(sum(other.began <= request.began < other.ended for other in counted) for request in counted)

    def glob():
        assert fsspec.filesystem("citius").glob("/far/glob/*/a*") == [f"/far/glob/{number}/a" for number in range(10)]

    def is_marker(line):
        return line.startswith("PUT") and line.split()[1].endswith("/")

    with served(store) as bucket:
        cluster.mount("/far", bucket)
        try:
            assert at_once(glob, lambda line: "list-type" in line) >= 5
            assert at_once(lambda: cluster.run("ls", "/far/ls/*/a*"), lambda line: "list-type" in line) >= 5
            assert at_once(lambda: cluster.run("cp", "-r", f"file:{tmp_path}", "/far/up"), is_marker) >= 5
            assert at_once(lambda: cluster.run("cp", "-r", "/far/ls", "/far/copy"), is_marker) >= 5
        finally:
            cluster.run("mount", "rm", "/far")
    assert sum(key.startswith("copy/") and not key.endswith("/") for key in store.objects) == 20


def test_concurrent_creates_make_their_directory_once(distant):
    lake, files = distant
    count = 64
    batch = lake.cost(lambda: files.pipe({f"/lake/batch/{number}": b"x" for number in range(count)}))
    assert batch.requests <= count + 16, batch

    files.mkdir("/lake/made")
    existing = lake.cost(lambda: files.pipe({f"/lake/made/{number}": b"x" for number in range(count)}))
    assert existing.requests <= count + 16, existing

    clients = [citius.connect(files.client.address, files.client._arguments[1]) for _ in range(16)]
    with ThreadPoolExecutor(len(clients)) as pool:

        def write(directory):
            list(pool.map(lambda client: client.write_files([(f"{directory}/{id(client)}", b"x")]), clients))

        apart = lake.cost(lambda: write("/lake/apart"))
    print(batch, existing, apart)
    # Each client may look for the directory by itself, with a HEAD and a listing.
    assert apart.requests <= 3 * len(clients) + 8, apart


def test_a_program_reports_its_last_reads_when_it_exits(tmp_path):
    with costs.lake(tmp_path) as lake:
        (tmp_path / "file").write_bytes(bytes(4 << 20))
        lake.cluster.run("cp", f"file:{tmp_path}/file", "/lake/file")
        lake.cluster.run("free", "/lake/file")
        script = "import citius; client = citius.connect(); client.read_files(['/lake/file'])"
        variables = {**os.environ, "CITIUS_HOME": str(lake.cluster.home)}
        subprocess.run([sys.executable, "-c", script], env=variables, check=True)
        deadline = time.monotonic() + 20
        while (totals := lake.cluster.json("cluster")["totals"])["fetched_bytes"] < 4 << 20 or totals["unused_bytes"]:
            assert time.monotonic() < deadline, totals
            time.sleep(0.2)
