"""`citius run` in front of SeaweedFS: a program gets what it gets without Citius, and a second run fetches nothing."""

import json
import multiprocessing
import os
import pty
import signal
import socket
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from conftest import NUMBERS, TIMEOUT, connect, servers, wait_until
from moto.server import ThreadedMotoServer

PRELUDE = """
import boto3, botocore, hashlib, os, sys
bucket, prefix = os.environ["PLACE"].split("/", 1)
url, s3 = f"s3://{bucket}/{prefix}", boto3.client("s3")
def get(key, **options):
    try:
        answer = s3.get_object(Bucket=bucket, Key=prefix + key, **options)
    except botocore.exceptions.ClientError as error:
        return error.response["Error"]["Code"]
    names = ["ContentLength", "ContentRange", "ContentType", "ETag", "Metadata"]
    return hashlib.md5(answer["Body"].read()).hexdigest(), [answer.get(name) for name in names]
def put(key, body, **options):
    s3.put_object(Bucket=bucket, Key=prefix + key, Body=body, **options)
"""
# For each library, a program that writes and one that reads.
PROGRAMS = {
    "boto3": (
        """
import io, random
put("a b+c=ü%41~(1)", b"odd", Metadata={"color": "red"}, ContentType="text/x-odd")
put("empty/", b"")
s3.upload_fileobj(io.BytesIO(random.Random(1).randbytes(20 << 20)), bucket, prefix + "large")
s3.copy_object(Bucket=bucket, Key=prefix + "copy", CopySource=f"{bucket}/{prefix}a b+c=ü%41~(1)")
s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": prefix + "copy"}]})
""",
        """
print(get("a b+c=ü%41~(1)"), get("large"), [get("large", Range=f"bytes={it}") for it in ["5-9", "-7", "20000000-"]])
print(len(s3.list_objects_v2(Bucket=bucket, Prefix=prefix + "a b+")["Contents"]))
""",
    ),
    "pandas": (
        """
import pandas
frame = pandas.DataFrame({"n": range(50_000)})
frame.to_csv(url + "t.csv"), frame.to_parquet(url + "t.parquet", storage_options={"anon": False})
""",
        """
import pandas
print(pandas.read_csv(url + "t.csv").n.sum(), pandas.read_parquet(url + "t.parquet", storage_options={"anon": False}).n.sum())
""",
    ),
    "pyarrow": (
        """
import pyarrow, pyarrow.parquet
table = pyarrow.table({"n": range(50_000), "part": ["a b", "c"] * 25_000})
pyarrow.parquet.write_to_dataset(table, url + "t", partition_cols=["part"], basename_template="{i}.parquet")
""",
        """
import pyarrow.parquet
print(sum(pyarrow.parquet.read_table(url + "t")["n"].to_pylist()))
""",
    ),
    "polars": (
        "import polars; polars.DataFrame({'n': range(50_000)}).write_parquet(url + 'a b/t.parquet')",
        "import polars; print(polars.scan_parquet(url + 'a b/*.parquet').sum().collect().item())",
    ),
    "deltalake": (
        "import deltalake, pyarrow; deltalake.write_deltalake(url + 't', pyarrow.table({'n': range(50_000)}))",
        # Python's exit stops a thread of Arrow that still wants the GIL, and Arrow's exit would wait for that thread.
        "import deltalake; print(sum(deltalake.DeltaTable(url + 't').to_pyarrow_table()['n'].to_pylist()))\n"
        "sys.stdout.flush(); os._exit(0)",
    ),
    "lance": (
        "import lance, pyarrow; lance.write_dataset(pyarrow.table({'n': range(50_000)}), url + 't')",
        "import lance; print(sum(lance.dataset(url + 't').to_table()['n'].to_pylist()))",
    ),
}
# They give their files random names.
RANDOM_NAMES = ["deltalake", "lance", "pyiceberg"]


@dataclass
class Shell:
    """The environment of a user, with a cache of its own."""

    variables: dict
    program: str = os.environ.get("CITIUS_BIN")
    memory: str = "256MiB"

    @property
    def home(self):
        return Path(self.variables["XDG_CACHE_HOME"]) / "citius/run"

    def command(self, *words, flags=()):
        return [self.program, "--json", "run", f"--memory={self.memory}", *flags, "--", *words]

    def call(self, command, **variables):
        variables = {name: value for name, value in {**self.variables, **variables}.items() if value is not None}
        return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=3 * TIMEOUT)

    def run(self, code, **variables):
        return self.call(self.command(sys.executable, "-c", PRELUDE + code), **variables)

    def run_directly(self, code, **variables):
        return self.call([sys.executable, "-c", PRELUDE + code], **variables)

    def citius(self, *words):
        return self.call([self.program, "--json", "--home", self.home, *words])

    def start(self, script, **options):
        """Runs a script of the shell, and returns its first line too."""
        process = subprocess.Popen(
            self.command("sh", "-c", script), env=self.variables, stdout=subprocess.PIPE, text=True, **options
        )
        return process, process.stdout.readline().strip()


def output_of(result):
    assert result.returncode == 0, result.stderr
    return result.stdout


def totals_of(result):
    return json.loads(result.stderr.splitlines()[-1])


def variables_of(bucket):
    return {
        "AWS_ENDPOINT_URL": bucket.endpoint,
        "AWS_ACCESS_KEY_ID": bucket.key,
        "AWS_SECRET_ACCESS_KEY": bucket.secret,
    }


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with servers.seaweedfs(tmp_path_factory.mktemp("s3")) as bucket:
        yield bucket


@pytest.fixture
def watch():
    return {name: multiprocessing.Value("q", 0) for name in ["fetches", "refuses"]}


@pytest.fixture
def shell(store, watch, tmp_path, monkeypatch):
    # The cluster of an earlier test has set it, and commands would prefer it to the cache of a folder.
    monkeypatch.delenv("CITIUS_HOME", raising=False)
    with servers.delayed(store, 0, **watch) as watched:
        shell = Shell(
            {
                **os.environ,
                **variables_of(watched),
                "AWS_REGION": "us-east-1",
                "AWS_ALLOW_HTTP": "true",
                "AWS_EC2_METADATA_DISABLED": "true",
                "CITIUS_HUGEPAGE_POOL": "false",
                "XDG_CACHE_HOME": str(tmp_path),
                "PLACE": f"{store.name}/r{next(NUMBERS)}/",
            }
        )
        yield shell
        shell.citius("stop")


def keys_below(store, place):
    prefix = place.split("/", 1)[1]
    listed = connect(variables_of(store)).list_objects_v2(Bucket=store.name, Prefix=prefix)["Contents"]
    return [(it["Key"].removeprefix(prefix), it["Size"]) for it in listed]


def check_program(shell, store, watch, library, write, read, **direct):
    """Results and keys are equal to those without Citius, and a second run fetches nothing."""
    other = f"{store.name}/direct-{library}/"
    expected = output_of(shell.run_directly(write + "\n" + read, PLACE=other, **direct))
    output_of(shell.run(write))
    keys = [keys_below(store, place) for place in (shell.variables["PLACE"], other)]
    assert len(keys[0]) == len(keys[1]) and (library in RANDOM_NAMES or keys[0] == keys[1])
    first = shell.run(read)
    fetches = watch["fetches"].value
    second = shell.run(read)
    assert output_of(first) == output_of(second) == expected
    totals = totals_of(second)
    assert totals["saved_bytes"] == totals["read_bytes"] > totals_of(first)["saved_bytes"]
    assert totals["uncached_reads"] == 0
    # Delta asks for a checkpoint that does not exist, and the bucket gives that answer.
    assert fetches > 0 and (watch["fetches"].value == fetches or library == "deltalake")


def advised_line(shell, library):
    """The line that a run prints for a program which names this library."""
    advice = shell.call([shell.program, "run", "--memory=256MiB", "--", "true", library]).stderr
    return advice.split("add this line:")[1].strip()


@pytest.mark.parametrize("library", PROGRAMS)
def test_results_are_equal_and_a_second_run_fetches_nothing(shell, store, watch, library):
    check_program(shell, store, watch, library, *PROGRAMS[library])


@pytest.mark.parametrize("imports", ["polars", "pyarrow.fs, deltalake"])
def test_pyarrow_and_children_are_cached_beside_a_library_on_object_store(shell, store, watch, imports):
    read = f"""
import {imports}, pandas, subprocess
print(pandas.read_parquet(url + "t").n.sum(), flush=True)
subprocess.run([sys.executable, "-c", {PRELUDE + "print(get('t/part=c/0.parquet')[0])"!r}], check=True)
"""
    check_program(shell, store, watch, "pyarrow-" + imports[:6], PROGRAMS["pyarrow"][0], read + PROGRAMS["pyarrow"][1])


def test_a_run_inside_a_run_reaches_the_bucket_and_shares_the_cache(shell):
    output_of(shell.run_directly("put('f', b'one')"))
    inner = shell.command(sys.executable, "-c", PRELUDE + "get('f')")
    for saved_bytes, before in [(0, ""), (3, "import polars\n")]:
        result = shell.run(f"{before}import subprocess; subprocess.run({inner}, stderr=1, check=True)")
        totals = json.loads(output_of(result))
        assert (totals["read_bytes"], totals["saved_bytes"], totals["uncached_reads"]) == (3, saved_bytes, 0)


def test_a_full_disk_tier_takes_what_a_later_job_reads(shell, watch):
    shell.variables["CITIUS_DISK"] = "16MiB"
    output_of(shell.run_directly("for n in range(10): put(str(n), os.urandom(3 << 20))"))
    output_of(shell.run("[get(str(n)) for n in range(7)]"))
    output_of(shell.citius("stop"))
    read = "print([get(str(n)) for n in range(7, 10)])"
    first = output_of(shell.run(read))
    (mount,) = [
        it["path"] for it in map(json.loads, shell.citius("mount", "ls").stdout.splitlines()) if it["path"] != "/"
    ]
    paths = [f"{mount}/{shell.variables['PLACE'].split('/', 1)[1]}{n}" for n in range(7, 10)]
    # Only a run gives the cache the keys for a `stat`.
    wait = f"""
import json, subprocess, time
get("7")
stat = lambda path: json.loads(subprocess.check_output([{shell.program!r}, "--json", "--home={shell.home}", "stat", path]))
while not all(stat(path)["tiers"].get("disk") for path in {paths}): time.sleep(0.1)
"""
    output_of(shell.run(wait))
    output_of(shell.citius("stop"))
    fetches = watch["fetches"].value
    assert output_of(shell.run(read)) == first and watch["fetches"].value == fetches


def test_pyiceberg_with_the_line_that_a_run_prints(shell, store, watch, tmp_path):
    begin = f"""
import pyarrow, pyiceberg.catalog
options = {{"uri": f"sqlite:///{tmp_path}/{{prefix[:-1]}}.db", "warehouse": url[:-1], "s3.region": "us-east-1"}}
catalog, rows = pyiceberg.catalog.load_catalog(**options), pyarrow.table({{"n": range(50_000)}})
{advised_line(shell, "pyiceberg")}
"""
    write = begin + "catalog.create_namespace('n'); catalog.create_table('n.t', rows.schema).append(rows)"
    read = begin + "print(sum(catalog.load_table('n.t').scan().to_arrow()['n'].to_pylist()))"
    check_program(shell, store, watch, "pyiceberg", write, read, AWS_ENDPOINT_URL_S3=store.endpoint)


def test_the_disk_tier_outlasts_a_stop_and_the_keys_do_not(shell, store):
    shell.memory = "256MiB"
    output_of(shell.run_directly("for n in range(12): put(str(n), os.urandom(3 << 20))"))
    read = "print([get(str(n)) for n in range(12)])"
    first = output_of(shell.run(read))
    output_of(shell.citius("stop"))
    assert not [file for file in shell.home.rglob("*") if file.is_file() and store.secret.encode() in file.read_bytes()]
    second = shell.run(read)
    assert output_of(second) == first and totals_of(second)["uncached_reads"] == 0, second.stderr
    assert totals_of(second)["saved_bytes"] == totals_of(second)["read_bytes"] > 0


@pytest.fixture(scope="module")
def amazon():
    """S3 and STS of moto, which issues other keys for each request."""
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    yield "http://{}:{}".format(*server.get_host_and_port())
    server.stop()


@pytest.mark.parametrize("source", ["role", "web identity", "process"])
def test_temporary_keys_are_those_of_the_programs_identity(shell, amazon, tmp_path, source):
    role = "arn:aws:iam::123456789012:role/etl"
    (tmp_path / "token").write_text("a token")
    (tmp_path / "keys").write_text(
        json.dumps({"Version": 1, "AccessKeyId": "ASIA1", "SecretAccessKey": "s", "SessionToken": "t"})
    )
    (tmp_path / "config").write_text(
        "[profile base]\naws_access_key_id = base\naws_secret_access_key = secret\n"
        f"[profile role]\nrole_arn = {role}\nsource_profile = base\ns3 =\n  addressing_style = path\n"
        f"[profile process]\ncredential_process = cat {tmp_path}/keys\n"
    )
    shell.variables.update(AWS_ENDPOINT_URL=amazon, AWS_CONFIG_FILE=str(tmp_path / "config"))
    shell.variables.update(AWS_ACCESS_KEY_ID=None, AWS_SECRET_ACCESS_KEY=None, AWS_DEFAULT_REGION="us-east-1")
    if source == "web identity":
        shell.variables.update(AWS_ROLE_ARN=role, AWS_WEB_IDENTITY_TOKEN_FILE=str(tmp_path / "token"))
    else:
        shell.variables.update(AWS_PROFILE=source)
    show = """
s3.create_bucket(Bucket=bucket), put("f", b"one")
print(get("f"), s3.meta.config.s3, boto3.client("sts").get_caller_identity()["Arn"].split("/")[:2])
import polars; print(polars.read_csv(url + "f").columns)
"""
    first, second = shell.run(show), shell.run(show)
    assert output_of(first) == output_of(second) == output_of(shell.run_directly(show))
    assert totals_of(second)["saved_bytes"] >= 3 and totals_of(second)["uncached_reads"] == 0
    without_token = "import urllib.request; urllib.request.urlopen(os.environ['AWS_CONTAINER_CREDENTIALS_FULL_URI'])"
    assert "403" in shell.run(without_token).stderr


def test_the_bucket_decides_each_read(shell, watch):
    output_of(
        shell.run_directly(
            "put('f', b'one'), put('empty', b''), put('f/below', b'x'), put('z', b'x', ContentEncoding='br')"
        )
    )
    read = """
print(get("f"), get("empty"), get("f/below"), get("z"), get("missing"), get("f", Range="bytes=9-"), get("f", Range="bytes=1-99"))
print(get("f", IfMatch='"other"'), get("f", IfNoneMatch=get("f")[1][3]), get("f", ResponseContentType="a/b"))
"""
    assert output_of(shell.run(read)) == output_of(shell.run_directly(read))
    replace = "for n in range(9): put('g', b'%d' % n); print(get('g'))"
    assert output_of(shell.run(replace)) == output_of(shell.run_directly(replace))
    watch["refuses"].value = 1
    assert output_of(shell.run("print(get('g'))")) == "AccessDenied\n"


def test_other_keys_and_endpoints_get_nothing_from_a_mount(shell, store, tmp_path_factory):
    first = output_of(shell.run("put('f', b'one'); print(get('f'))"))
    for wrong in [{"AWS_SECRET_ACCESS_KEY": "wrong"}, {"AWS_ACCESS_KEY_ID": "unknown"}]:
        denied = output_of(shell.run("print(get('f'))", **wrong))
        assert denied == output_of(shell.run_directly("print(get('f'))", **wrong)) != first
    with servers.seaweedfs(tmp_path_factory.mktemp("other")) as other:
        assert output_of(shell.run("print(get('f'))", **variables_of(other))) == "NoSuchKey\n"
        assert output_of(shell.run("put('f', b'two'); print(get('f'))", **variables_of(other))) != first
    assert output_of(shell.run("print(get('f'))")) == first
    mounts = [json.loads(line) for line in output_of(shell.citius("mount", "ls")).splitlines()]
    assert [mount["read_only"] for mount in mounts if mount["uri"].startswith("s3:")] == [True, True]


def test_a_caller_without_the_keys_gets_nothing_and_no_secret_shows(shell, store):
    output_of(shell.run("put('f', b'one'); get('f')"))
    process, url = shell.start("echo $AWS_ENDPOINT_URL_S3; cat", stdin=subprocess.PIPE, stderr=subprocess.PIPE)
    unsigned = (
        "s3 = boto3.client('s3', config=botocore.config.Config(signature_version=botocore.UNSIGNED)); print(get('f'))"
    )
    assert output_of(shell.run_directly(unsigned, AWS_ENDPOINT_URL=url)) == "AccessDenied\n"
    stranger = shell.run_directly("print(get('f'))", AWS_ENDPOINT_URL=url, AWS_SECRET_ACCESS_KEY="guessed")
    assert output_of(stranger) == "AccessDenied\n"
    assert shell.home.stat().st_mode & 0o077 == 0
    cache = Path("/proc") / (shell.home / "lock").read_text().strip()
    files = [cache / "cmdline", cache / "environ", *filter(Path.is_file, shell.home.rglob("*"))]
    assert not [file for file in files if store.secret.encode() in file.read_bytes()]
    assert store.secret not in process.communicate(timeout=TIMEOUT)[1] + output_of(shell.citius("mount", "ls"))


def test_a_stray_request_does_not_fail_the_run(shell):
    scan = """
import http.client
scanner = http.client.HTTPConnection(os.environ["AWS_ENDPOINT_URL_S3"].removeprefix("http://"))
scanner.request("GET", "/"), print(scanner.getresponse().status)
"""
    assert output_of(shell.run(scan)) == "403\n"


def test_a_change_that_cannot_be_passed_on_fails_the_run(shell):
    swallow = """
s3 = boto3.client("s3", aws_access_key_id="other", aws_secret_access_key="keys")
try: put("f", b"x")
except botocore.exceptions.ClientError as error: print(error)
"""
    result = shell.run(swallow)
    assert result.returncode == 1 and "other keys" in result.stdout and "did not reach the bucket" in result.stderr


def test_an_upload_that_is_left_open_fails_the_run(shell):
    begin = """
at = {"Bucket": bucket, "Key": prefix + "f"}
at["UploadId"] = s3.create_multipart_upload(**at)["UploadId"]
s3.upload_part(**at, PartNumber=1, Body=b"x")
"""
    result = shell.run(begin)
    assert result.returncode == 1 and f"s3://{shell.variables['PLACE']}f" in result.stderr
    output_of(shell.run(begin + "s3.abort_multipart_upload(**at)"))


def test_a_write_that_the_bucket_has_not_answered_fails_the_run(shell):
    swallow = "try: put('f', b'x')\nexcept botocore.exceptions.ClientError: pass"
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        result = shell.run(swallow, AWS_ENDPOINT_URL="http://{}:{}".format(*closed.getsockname()), AWS_MAX_ATTEMPTS="1")
    assert result.returncode == 1 and "may lack 1 change" in result.stderr


def test_a_write_that_the_bucket_has_rejected_fails_the_run(shell):
    def attempt(call):
        return f"try: {call}\nexcept botocore.exceptions.ClientError as error: print(error.response['Error']['Code'])\n"

    result = shell.run(attempt("put('f', b'')"), AWS_SECRET_ACCESS_KEY="wrong")
    assert result.returncode == 1 and "has rejected 1 write" in result.stderr and "403" in result.stderr
    assert output_of(shell.run(attempt("put('directory/', b'')"), AWS_SECRET_ACCESS_KEY="wrong"))
    damaged = attempt("put('f', b'x', ContentMD5='1B2M2Y8AsgTpgAmY7PhCfg==')")
    result = shell.run(damaged + "s3.delete_object(Bucket=bucket, Key=prefix + 'f')")
    assert result.returncode == 1 and "has rejected 1 write" in result.stderr
    assert output_of(shell.run(damaged + "put('f', b'x')"))
    assert output_of(shell.run(attempt("put('f', b'y', IfNoneMatch='*')"))) == "PreconditionFailed\n"


def test_an_endpoint_in_the_code_is_used_or_the_run_fails(shell, store, watch):
    """Polars wrote to the endpoint of the environment, although its code named another."""
    own = f"s3 = boto3.client('s3', endpoint_url='{store.endpoint}'); put('f', b'x'); get('f')"
    output_of(shell.run(own))
    assert watch["fetches"].value == 0
    options = {"aws_endpoint_url": store.endpoint}
    write = f"import polars; polars.DataFrame({{'n': [1]}}).write_parquet(url + 't', storage_options={options})"
    # An isolated Python ignores the hook of the run.
    result = shell.call(shell.command(sys.executable, "-I", "-c", PRELUDE + write))
    assert result.returncode == 1 and "set AWS_ENDPOINT_URL_S3" in result.stderr
    assert keys_below(store, shell.variables["PLACE"]) == [("f", 1)]
    output_of(shell.run(write))
    assert len(keys_below(store, shell.variables["PLACE"])) == 2


def test_python_keeps_its_path_and_its_sitecustomize(shell, tmp_path):
    (tmp_path / "sitecustomize.py").write_text("print('customized')")
    show = "import sitecustomize; print(sys.path, sitecustomize.__file__)"
    expected = output_of(shell.run_directly(show, PYTHONPATH=str(tmp_path)))
    assert output_of(shell.run(show, PYTHONPATH=str(tmp_path))) == expected and "customized" in expected
    assert output_of(shell.run("print(sys.path)")) == output_of(shell.run_directly("print(sys.path)"))


def test_other_services_keep_their_identity_and_a_profile_applies(shell, store, tmp_path):
    show = "print(boto3.client('sts').meta.endpoint_url, boto3.Session().get_credentials().get_frozen_credentials())"
    assert output_of(shell.run(show)) == output_of(shell.run_directly(show))
    (tmp_path / "config").write_text(
        f"[profile p]\nendpoint_url = {store.endpoint}\naws_access_key_id = {store.key}\n"
        f"aws_secret_access_key = {store.secret}\n[profile role]\nrole_arn = arn\nsource_profile = p\nmfa_serial = m\n"
    )
    profile = {**dict.fromkeys(variables_of(store)), "AWS_CONFIG_FILE": str(tmp_path / "config"), "AWS_PROFILE": "p"}
    result = shell.run("put('f', b'one'); get('f')", **profile)
    assert result.returncode == 0 and totals_of(result)["read_bytes"] == 3
    for variables, reason in [
        ({**profile, "AWS_PROFILE": "role"}, "export-credentials"),
        ({"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "true"}, "accept no other endpoint"),
        ({"AWS_ENDPOINT": "http://127.0.0.1:1"}, "only some programs"),
        ({"AWS_ENDPOINT_URL": "http://user:hidden@127.0.0.1:1"}, "does not have the form"),
    ]:
        refused = shell.call(shell.command("echo", "ran"), **variables)
        assert (refused.returncode, refused.stdout) == (2, "")
        assert reason in refused.stderr and "hidden" not in refused.stderr


def test_a_download_outlasts_the_cache(shell):
    code = """
import random, signal
content = random.Random(1).randbytes(48 << 20)
put("f", content)
body = s3.get_object(Bucket=bucket, Key=prefix + "f")["Body"]
first = body.read(1)
os.kill(int(open(os.environ["XDG_CACHE_HOME"] + "/citius/run/lock").read()), signal.SIGKILL)
assert first + body.read() == content
"""
    result = shell.run(code)
    assert result.returncode == 0 and totals_of(result)["uncached_reads"] == 1, result.stderr
    # Any other reason means that the read has waited for its timeout.
    assert totals_of(result)["uncached_reason"] == "the cache has stopped"
    output_of(shell.call(shell.command("true")))


def test_exit_codes_and_signals_pass_through(shell):
    for words, code in [(["sh", "-c", "exit 42"], 42), (["sh", "-c", "kill $$"], -signal.SIGTERM), (["missing"], 127)]:
        assert shell.call(shell.command(*words)).returncode == code
    for number in [signal.SIGTERM, signal.SIGUSR1]:
        process, _ = shell.start(f"trap 'exit 9' {int(number)}; echo; for n in $(seq 600); do sleep 0.1; done")
        process.send_signal(number)
        assert process.wait(TIMEOUT) == 9


def test_the_command_has_the_terminal_and_gets_one_interrupt(shell):
    code = """
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT, signal.SIGTERM])
print(os.tcgetpgrp(0) == os.getpgrp(), flush=True)
signal.sigwait([signal.SIGINT])
os.kill(os.getppid(), signal.SIGTERM), signal.sigwait([signal.SIGTERM])
print(signal.sigpending())
"""
    keyboard, terminal = pty.openpty()
    command = ["setsid", "--ctty", *shell.command(sys.executable, "-c", code)]
    with subprocess.Popen(command, env=shell.variables, stdin=terminal, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout.readline() == "True\n"
        os.write(keyboard, b"\x03")
        assert process.communicate(timeout=TIMEOUT)[0] == "set()\n" and process.returncode == 0
    os.close(keyboard), os.close(terminal)


def test_runs_share_one_cache_which_stops_when_idle(shell):
    script = 'cat "$XDG_CACHE_HOME/citius/run/lock"; cat'
    command = shell.command("sh", "-c", script, flags=["--idle-timeout=1s"])
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    runs = [subprocess.Popen(command, env=shell.variables, **pipes) for _ in range(3)]
    assert len({run.stdout.readline() for run in runs}) == 1
    runs[0].communicate(timeout=TIMEOUT)
    assert shell.call(shell.command("sleep", "2")).returncode == shell.citius("whoami").returncode == 0
    for run in runs[1:]:
        run.communicate(timeout=TIMEOUT)
    assert [run.returncode for run in runs] == [0, 0, 0]
    wait_until(lambda: not (shell.home / "endpoint").exists())


def test_a_bucket_as_a_folder_without_a_cluster(shell, store, tmp_path):
    output_of(shell.run_directly("put('old', b'one')"))
    folder, uri = tmp_path / "folder", f"s3://{shell.variables['PLACE']}"
    flags = ["--memory=256MiB", "--background", f"--log-file={tmp_path}/log", f"--spool-dir={tmp_path}"]
    output_of(shell.call([shell.program, "fuse", uri, folder, *flags]))
    try:
        (folder / "new").write_bytes(b"three")
        assert keys_below(store, shell.variables["PLACE"]) == [("new", 5), ("old", 3)]
        check = [shell.program, "load", "--check", folder]
        missing = shell.call(check)
        assert missing.stdout == f"{folder}/old\n", missing.stderr
        assert (folder / "old").read_bytes() == b"one"
        output_of(shell.call(check))
        (home,) = [it.parent for it in tmp_path.glob("citius/fuse/[0-9a-f][0-9a-f]*/endpoint")]
        assert output_of(shell.call([shell.program, "--home", home, "cat", uri + "new"])) == "three"
        output_of(shell.call(shell.command("true")))
        assert "is in a mount of the cluster" in shell.citius("rm", folder / "old").stderr
    finally:
        output_of(shell.call([shell.program, "umount", folder]))
    wait_until(lambda: not (home / "endpoint").exists() and not (home / "last-mount").read_text())
    os.utime(home / "last-mount", (0, 0))
    wait_until(lambda: subprocess.run(["flock", "--nonblock", home / "lock", "true"]).returncode == 0)
    output_of(shell.call([shell.program, "fuse", uri, tmp_path / "next", *flags]))
    output_of(shell.call([shell.program, "umount", tmp_path / "next"]))
    assert not home.exists()
    wait_until(lambda: not list(tmp_path.glob("citius/fuse/*/endpoint")))
