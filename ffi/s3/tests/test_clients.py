"""Unchanged clients write at one worker and read at the other. Their configuration is `citius s3 env` and the lines in docs/s3.md."""

import contextlib
import http.client
import os
import signal
import socket
import subprocess
import sys
import time
import urllib.parse
import urllib.request

import pytest
from conftest import MIB, on_a_folder, servers

COMMITS_PER_WRITER = 4

# Scripts get `url`, which is `bucket` and `key`; `a`, an array; and `table`, which makes a table of one column.
PRELUDE = """
import numpy, os, sys
bucket, key = sys.argv[1:3]
url, endpoint, a = f"s3://{bucket}/{key}", os.environ["AWS_ENDPOINT_URL"], numpy.arange(100_000)
same = numpy.testing.assert_array_equal
def table(values):
    import pyarrow
    return pyarrow.table({"a": values})
"""

# The setup, the script that writes, and the script that checks.
LIBRARIES = {
    "s3fs": (
        "import s3fs; fs = s3fs.S3FileSystem(); large = numpy.arange(1_500_000).tobytes()",
        """
with fs.open(f"{url}/large", "wb", block_size=5 << 20) as f: f.write(large)
# An append copies the object as the first part.
with fs.open(f"{url}/large", "ab") as f: f.write(b"end")
fs.pipe({f"{url}/old/d/f": b"moved", f"{url}/empty": b""})
fs.copy(f"{url}/old", f"{url}/new", recursive=True); fs.rm(f"{url}/old", recursive=True)""",
        """
assert fs.find(url) == [f"{bucket}/{key}/{name}" for name in ("empty", "large", "new/d/f")]
assert [fs.cat(path) for path in fs.find(url)] == [b"", large + b"end", b"moved"]
with fs.open(f"{url}/large") as f: f.seek(-3, 2); assert f.read() == b"end"
assert not fs.exists(f"{url}/old")""",
    ),
    "pyarrow": (
        "import pyarrow.parquet",
        """
for values in -a, a:
    parts = table(values).append_column("part", [a % 3])
    pyarrow.parquet.write_to_dataset(parts, url, ["part"], existing_data_behavior="delete_matching")""",
        """
same(pyarrow.parquet.read_table(url)["a"].sort(), a)
same(pyarrow.parquet.read_table(url, filters=[("part", "=", 1)])["a"].sort(), a[1::3])""",
    ),
    "polars": (
        "import polars",
        """
polars.DataFrame({"a": a[:10]}).write_parquet(f"{url}/0.parquet")
polars.LazyFrame({"a": a[10:]}).sink_parquet(f"{url}/1.parquet")""",
        'same(polars.scan_parquet(f"{url}/*.parquet").collect()["a"], a)',
    ),
    # In the next two, the chunk `c/0` replaces the directory of the chunk `c/0/0`.
    "tensorstore": (
        """
import tensorstore
spec = {"driver": "zarr3", "kvstore": {"driver": "s3", "bucket": bucket, "path": key, "endpoint": endpoint}}""",
        """
for values, chunk in (-a.reshape(100, -1), [50, 500]), (a, [25_000]):
    layout = tensorstore.ChunkLayout(chunk_shape=chunk)
    array = tensorstore.open(spec, create=True, delete_existing=True, dtype=a.dtype, shape=values.shape, chunk_layout=layout).result()
    # The second write changes a part of a chunk, with If-Match.
    array[:7], array[7:] = values[:7], values[7:]
    same(array.read().result(), values)""",
        "same(tensorstore.open(spec).result().read().result(), a)",
    ),
    "zarr": (
        "import zarr",
        """
for values, chunk in (-a.reshape(100, -1), (50, 500)), (a, (25_000,)):
    same(zarr.create_array(url, data=values, chunks=chunk, overwrite=True)[:], values)""",
        'same(zarr.open_array(url, mode="r")[:], a)',
    ),
    "pyiceberg": (
        """
import pyiceberg.catalog
# Without a region it asks AWS for that of the bucket.
options = {"s3.endpoint": endpoint, "s3.region": os.environ["AWS_REGION"]}
catalog = pyiceberg.catalog.load_catalog(uri="sqlite:///catalog.db", warehouse=url, **options)""",
        """
catalog.create_namespace("n")
t = catalog.create_table("n.t", table(a).schema)
t.append(table(a[:10])); t.append(table(a[10:])); t.delete("a < 5")""",
        'same(catalog.load_table("n.t").scan().to_arrow()["a"].sort(), a[5:])',
    ),
}

# `create` commits the number 0, `prepare` opens the newest version and returns a function that commits one more number, and
# `read` returns the numbers and the count of commits.
TRANSACTIONAL_LIBRARIES = {
    "deltalake": """
import deltalake, pyarrow
def create(): deltalake.write_deltalake(url, table([0]))
def prepare(number):
    t = deltalake.DeltaTable(url)
    return lambda: deltalake.write_deltalake(t, table([number]), mode="append")
def read():
    t = deltalake.DeltaTable(url)
    return pyarrow.table(deltalake.QueryBuilder().register("t", t).execute("select a from t"))["a"], len(list(t.history()))""",
    "lance": """
import lance
def create(): lance.write_dataset(table([0]), url)
def prepare(number):
    version, append = lance.dataset(url).version, lance.LanceOperation.Append(lance.fragment.write_fragments(table([number]), url))
    return lambda: lance.LanceDataset.commit(url, append, read_version=version)
def read(): return lance.dataset(url).to_table()["a"], len(lance.dataset(url).versions())""",
    "icechunk": """
import icechunk, zarr
storage = icechunk.s3_storage(bucket=bucket, prefix=key, from_env=True)
def create():
    session = icechunk.Repository.create(storage).writable_session("main")
    # Smaller chunks would be kept in the manifest.
    zarr.create_array(session.store, shape=(100, 1000), chunks=(1, 1000), dtype="int64", fill_value=-1, compressors=None)[0] = 0
    session.commit("0")
def prepare(number):
    session = icechunk.Repository.open(storage).writable_session("main")
    zarr.open_array(session.store)[number] = number
    return lambda: session.commit(f"{number}", rebase_with=icechunk.ConflictDetector())
def read():
    repository = icechunk.Repository.open(storage)
    numbers = zarr.open_array(repository.readonly_session("main").store, mode="r")[:, -1]
    return numbers[numbers >= 0], sum(it.message.isdigit() for it in repository.ancestry(branch="main"))""",
}


@contextlib.contextmanager
def started(place, command, **options):
    with subprocess.Popen(
        command, env=os.environ | place.variables, stdout=subprocess.PIPE, text=True, **options
    ) as program:
        try:
            yield program
        finally:
            program.kill()


def run(place, command, **options):
    with started(place, command, **options) as program:
        output, _ = program.communicate()
    assert program.returncode == 0, output
    return output


def python(place, *scripts):
    return [sys.executable, "-u", "-c", "\n".join([PRELUDE, *scripts]), place.bucket, place.prefix + "x"]


def at_once(statements):
    """Gives each program its statement, and waits until all have printed `done`."""
    for program, statement in statements.items():
        print(statement, file=program.stdin, flush=True)
    assert all("done\n" in program.stdout for program in statements), statements


def write_and_check(setup, write, check, here, there, folder):
    run(here, python(here, setup, write), cwd=folder)
    run(there, python(there, setup, check), cwd=folder)


@pytest.mark.parametrize("name", LIBRARIES)
def test_library(name, here, there, tmp_path):
    write_and_check(*LIBRARIES[name], here, there, tmp_path)


@pytest.mark.parametrize("name", TRANSACTIONAL_LIBRARIES)
def test_two_writers_lose_no_commit(name, here, there):
    """Both writers start each commit from the same version, so one of them must be refused and rebase."""
    command = python(here, TRANSACTIONAL_LIBRARIES[name], "for line in sys.stdin: exec(line); print('done')")
    with (
        started(here, command, stdin=subprocess.PIPE) as first,
        started(there, command, stdin=subprocess.PIPE) as second,
    ):
        count = 1 + 2 * COMMITS_PER_WRITER
        at_once({first: "create()"})
        for number in range(1, count, 2):
            at_once({first: f"commit = prepare({number})", second: f"commit = prepare({number + 1})"})
            at_once({first: "commit()", second: "commit()"})
        check = f"numbers, commits = read(); same(numpy.sort(numbers), range({count})); same(commits, {count})"
        at_once({first: check, second: check})


# The environment of a job that has an identity at AWS, and another store. Nothing listens on port 9.
JOB = {
    **dict.fromkeys(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT"], "http://127.0.0.1:9"),
    **dict.fromkeys(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"], "job"),
    "AWS_REGION": "eu-west-1",
}


def printed_for(cluster, client):
    command = [cluster.program, "--home", cluster.home, "s3", "env", "--key=default", "--for", client]
    return subprocess.check_output(command, text=True)


@on_a_folder
def test_the_variables_win_over_older_ones_with_a_warning(cluster, here):
    """boto3 prefers AWS_ENDPOINT_URL_S3, and polars may take AWS_ENDPOINT."""
    script = f"""
import boto3, polars
polars.DataFrame({{"a": [7]}}).write_parquet("s3:/{here.path}f")
boto3.client("s3").head_object(**{here.at("f")})
assert boto3.Session().get_credentials().token is None"""
    evaluate = f'eval "$({cluster.program} --home {cluster.home} s3 env --key=default)"'
    command = ["bash", "-ec", f'{evaluate}; {evaluate}; "$0" -c "$1"', sys.executable, script]
    done = subprocess.run(command, env=os.environ | JOB, stderr=subprocess.PIPE, text=True)
    assert done.returncode == 0 and done.stderr.count("replace the AWS identity from AWS_ACCESS_KEY_ID") == 1, done


@on_a_folder
@pytest.mark.parametrize("client", ["boto3", "pyiceberg"])
def test_the_settings_for_one_client_need_no_variables(cluster, here, client):
    uses = {
        "boto3": f"s3.put_object(**{here.at('f')}, Body=b'x')",
        "pyiceberg": f"""
import pyiceberg.io
with pyiceberg.io.load_file_io(properties, "s3://").new_output("s3:/{here.path}f").create() as file: file.write(b"x")""",
    }
    script = printed_for(cluster, client) + uses[client]
    subprocess.run([sys.executable, "-c", script], env=os.environ | JOB, check=True)
    assert here.get("f") == b"x"


def files_in(folder):
    return {f"{path.relative_to(folder)}": path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.fixture
def tree(tmp_path):
    """In byte order `a.txt` comes before `a/x`, and in a walk of the tree after it. `large` is uploaded in parts."""
    small = {name: name.encode() for name in ["a-b/x", "a.txt", "a/x", "a/y/z", "a0", "b c+%20é&"]}
    for name, content in {**small, "empty": b"", "large": os.urandom(9 * MIB)}.items():
        path = tmp_path / "tree" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
        os.utime(path, (1e9, 1e9))
    return tmp_path / "tree"


def synchronise(sync, remote, tree, here, there):
    """`sync` runs the program, and returns the number of files that it copied, changed or deleted."""
    assert sync(here, tree, remote) == len(files_in(tree))
    assert sync(there, tree, remote) == 0
    (tree / "a/y/z").unlink()
    (tree / "a.txt").write_text("changed")
    assert sync(here, tree, remote) == 2
    assert there.names() == sorted(files_in(tree))
    sync(there, remote, tree.with_name("copy"))
    assert files_in(tree.with_name("copy")) == files_in(tree)


def test_aws_sync(here, there, tree):
    def sync(place, *paths):
        return run(
            place, [sys.executable, "-m", "awscli", "s3", "sync", "--delete", "--no-progress", "--page-size=3", *paths]
        ).count("\n")

    synchronise(sync, f"s3:/{here.path}", tree, here, there)


def test_rclone_sync(here, there, tree):
    def sync(place, *paths):
        setup = ["--s3-provider=Other", "--s3-env-auth", f"--s3-endpoint={place.variables['AWS_ENDPOINT_URL']}"]
        flags = [
            "--config=",
            "--retries=1",
            "--low-level-retries=1",
            "--s3-upload-cutoff=5M",
            "--s3-list-chunk=3",
            "--verbose",
        ]
        log = run(place, ["rclone", "sync", *setup, *flags, *paths], stderr=subprocess.STDOUT)
        return sum(log.count(f": {action}") for action in ("Copied", "Updated", "Deleted"))

    synchronise(sync, f":s3:{here.bucket}/{here.prefix}", tree, here, there)


def test_boto3_with_the_variables_reads_through_orderly_restarts(tmp_path, monkeypatch):
    # The new cluster changes it.
    monkeypatch.setenv("CITIUS_HOME", "")
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder/f").write_bytes(bytes(3 << 20))
    script = """
import boto3, select, sys
s3 = boto3.client("s3")
while True:
    assert len(s3.get_object(Bucket="folder", Key="f")["Body"].read()) == 3 << 20
    if select.select([sys.stdin], [], [], 0)[0]:
        print(sys.stdin.readline() or sys.exit(), end="", flush=True)"""
    flags = ["--shards=1", f"--mount=/folder={tmp_path}/folder", f"--s3-listen=127.0.0.1:{servers.free_ports(1)[0]}"]
    restarts, reader = 20 if os.environ.get("CITIUS_LONG") else 3, None
    with contextlib.ExitStack() as stack:
        for left in range(restarts, -1, -1):
            (tmp_path / "home/endpoint").unlink(missing_ok=True)
            with servers.citius_local(tmp_path, 128, *flags) as citius:
                if not reader:
                    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
                    reader = subprocess.Popen([sys.executable, "-c", script], env=citius.json("s3", "env"), **pipes)
                    stack.enter_context(reader), stack.callback(reader.kill)
                print("has read", file=reader.stdin, flush=True)
                assert reader.stdout.readline() == "has read\n"
                if not left:
                    reader.stdin.close()
                    assert reader.wait() == 0
                os.kill(citius.pid, signal.SIGTERM)
                os.waitid(os.P_PID, citius.pid, os.WEXITED | os.WNOWAIT)


@pytest.mark.parametrize("stop_timeout", ["10m", "100ms"])
def test_an_orderly_stop_finishes_a_body_in_flight_within_the_stop_timeout(tmp_path, monkeypatch, stop_timeout):
    monkeypatch.setenv("CITIUS_HOME", "")
    (tmp_path / "folder").mkdir()
    # More than the buffers of both sockets hold.
    (tmp_path / "folder/f").write_bytes(content := os.urandom(48 * MIB))
    flags = ["--shards=1", f"--mount=/folder={tmp_path}/folder", "--s3-public=folder", f"--stop-timeout={stop_timeout}"]
    with servers.citius_local(tmp_path, 256, *flags) as citius:
        url = urllib.parse.urlsplit(citius.json("s3", "env")["AWS_ENDPOINT_URL"])
        with urllib.request.urlopen(f"{url.geturl()}/folder/f") as response:
            os.kill(citius.pid, signal.SIGTERM)
            with contextlib.suppress(ConnectionError):
                while True:
                    socket.create_connection((url.hostname, url.port)).close()
                    time.sleep(0.01)
            if stop_timeout == "10m":
                assert response.read() == content
            assert os.waitid(os.P_PID, citius.pid, os.WEXITED | os.WNOWAIT).si_status == 0
            if stop_timeout == "100ms":
                with pytest.raises((http.client.IncompleteRead, ConnectionError)):
                    response.read()
