"""Under `citius run`, each library reaches the server that it reaches without: Amazon, a profile's, or its code's."""

import contextlib
import fcntl
import os
import socket
import socketserver
import ssl
import struct
import subprocess
import threading
from dataclasses import dataclass, field

import pytest
from conftest import NUMBERS
from moto.server import DomainDispatcherApplication, create_backend_app
from test_run import PROGRAMS, Shell, output_of, totals_of
from werkzeug.serving import make_server

REGION = "eu-west-1"
SIOCSIFFLAGS, IFF_UP = 0x8914, 1
NAMES = [f"DNS:*.{it}amazonaws.com" for it in ["", "s3.", "us-east-1.", "s3.us-east-1.", f"{REGION}.", f"s3.{REGION}."]]
ON_OBJECT_STORE = ["polars", "deltalake", "lance"]
# Each writes to `url` with `options`.
WRITES = """
import deltalake, lance, polars, pyarrow
rows = pyarrow.table({"n": [1]})
polars.from_arrow(rows).write_parquet(url + "p", storage_options=options)
deltalake.write_deltalake(url + "d", rows, storage_options=options)
lance.write_dataset(rows, url + "l", storage_options=options)
"""


@dataclass
class Servers:
    """moto as Amazon behind a proxy, and under two addresses as other servers. All have the same buckets."""

    one: str = ""
    two: str = ""
    variables: dict = field(default_factory=dict)
    # The server, the method, the path and the `Authorization` of each request.
    requests: list = field(default_factory=list)

    def written(self):
        """The servers that have got a change since the last call."""
        servers = {server for server, method, *_ in self.requests if method in ("PUT", "POST")}
        self.requests.clear()
        return servers


@contextlib.contextmanager
def own_network():
    """A library that ignores the proxy must not reach Amazon. Threads and processes inherit the namespace."""
    with open("/proc/thread-self/ns/net") as outer:
        os.unshare(os.CLONE_NEWNET)
        try:
            with socket.socket() as control:
                fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
            yield
        finally:
            os.setns(outer, os.CLONE_NEWNET)


def certificates(folder):
    """Returns the file of an authority, and a context with its certificate for Amazon."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2".split()
    authority = "-subj /CN=authority -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign"
    server = "-subj /CN=server -keyout key -out pem -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE"
    for flags in authority, f"{server} -addext subjectAltName={','.join(NAMES)}":
        subprocess.run(request + flags.split(), cwd=folder, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "pem", folder / "key")
    return str(folder / "ca.pem"), context


@pytest.fixture
def servers(tmp_path):
    found, moto = Servers(), DomainDispatcherApplication(create_backend_app)
    authority, context = certificates(tmp_path)

    def application(request, start):
        host = request["HTTP_HOST"]
        server = "amazon" if "amazonaws.com" in host else f"http://{host}"
        signature = request.get("HTTP_AUTHORIZATION", "")
        found.requests.append((server, request["REQUEST_METHOD"], request["PATH_INFO"], signature))
        region = ("x-amz-bucket-region", REGION)
        return moto(
            request, lambda status, headers: start(status, [it for it in headers if it[0] != region[0]] + [region])
        )

    class Proxy(socketserver.StreamRequestHandler):
        def handle(self):
            while self.rfile.readline().strip():
                pass
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            with contextlib.suppress(OSError), context.wrap_socket(self.request, server_side=True) as stream:
                one.finish_request(stream, self.client_address)

    with own_network(), contextlib.ExitStack() as stack:
        one, two = (make_server("127.0.0.1", 0, application, threaded=True) for _ in range(2))
        proxy = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Proxy)
        proxy.daemon_threads = True
        for server in one, two, proxy:
            threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
            stack.callback(server.server_close)
            stack.callback(server.shutdown)
        found.one, found.two, url = (f"http://127.0.0.1:{it.server_address[1]}" for it in (one, two, proxy))
        found.variables = {"https_proxy": url, "SSL_CERT_FILE": authority, "AWS_CA_BUNDLE": authority}
        yield found


@pytest.fixture
def shell(servers, tmp_path):
    """A user of Amazon, whose keys are in a file."""
    (tmp_path / "credentials").write_text("[default]\naws_access_key_id = mine\naws_secret_access_key = secret\n")
    (tmp_path / "config").write_text("[default]\nregion = us-east-1\n")
    own = {name: value for name, value in os.environ.items() if not name.lower().startswith(("aws_", "no_proxy"))}
    shell = Shell(
        {
            **{name: value for name, value in own.items() if not name.lower().endswith("_proxy")},
            **servers.variables,
            "AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "credentials"),
            "AWS_CONFIG_FILE": str(tmp_path / "config"),
            "AWS_ALLOW_HTTP": "true",
            # moto gives the checksum of an upload in parts the form of a whole object's.
            "AWS_RESPONSE_CHECKSUM_VALIDATION": "when_required",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_METADATA_ENDPOINT": "http://127.0.0.1:1",
            "CITIUS_HUGEPAGE_POOL": "false",
            "XDG_CACHE_HOME": str(tmp_path),
            "PLACE": f"bucket-{next(NUMBERS)}/run/",
        }
    )
    output_of(shell.run_directly("s3.create_bucket(Bucket=bucket)"))
    servers.written()
    yield shell
    shell.citius("stop")


@pytest.mark.parametrize("library", ["boto3", "pyarrow", *ON_OBJECT_STORE])
def test_amazon_with_keys(shell, servers, library):
    write, read = PROGRAMS[library]
    first = shell.run(write + "\n" + read)
    output_of(first)
    signatures = {signature.split(",")[0] for _, method, _, signature in servers.requests if method == "PUT"}
    assert servers.written() == {"amazon"}
    assert all("Credential=mine/" in it and f"/{REGION}/s3/" in it for it in signatures), signatures
    second = shell.run(read)
    assert output_of(second) == output_of(first)
    assert library != "boto3" or output_of(shell.run_directly(read)) == output_of(first)
    assert totals_of(second)["saved_bytes"] == totals_of(second)["read_bytes"] > 0, second.stderr


def test_anonymous_reads_of_amazon(shell, servers):
    output_of(shell.run_directly("options = None" + WRITES + "s3.put_bucket_acl(Bucket=bucket, ACL='public-read')"))
    read = """
for it in s3.list_objects_v2(Bucket=bucket)["Contents"]: s3.put_object_acl(Bucket=bucket, Key=it["Key"], ACL="public-read")
import deltalake, lance, polars
options = {"aws_skip_signature": "true"}
print(len(polars.read_parquet(url + "p", storage_options=options)), lance.dataset(url + "l", storage_options=options).count_rows())
print(deltalake.DeltaTable(url + "d", storage_options=options).version())
"""
    assert output_of(shell.run(read)) == "1 1\n0\n"
    assert any(method == "GET" and not signature for _, method, _, signature in servers.requests)


@pytest.mark.parametrize("default", ["amazon", "variable", "profile"])
def test_the_code_chooses_the_server_and_the_keys(shell, servers, tmp_path, default):
    if default == "variable":
        shell.variables["AWS_ENDPOINT_URL"] = servers.one
    elif default == "profile":
        (tmp_path / "config").write_text(f"[default]\nendpoint_url = {servers.one}\n")
    options = {"aws_endpoint_url": servers.two, "aws_access_key_id": "other", "aws_secret_access_key": "keys"}
    output_of(shell.run(f"options = {options | {'aws_region': REGION}}" + WRITES))
    assert all("Credential=other/" in signature for _, method, _, signature in servers.requests if method == "PUT")
    assert servers.written() == {servers.two}


def test_pyarrow_beside_polars_keeps_its_server(shell, servers):
    write = "import polars, pyarrow.parquet; pyarrow.parquet.write_table(pyarrow.table({'n': [1]}), url + 't%s')"
    output_of(shell.run(write % ""))
    assert servers.written() == {"amazon"}
    output_of(shell.run(write % f"?region={REGION}&endpoint_override={servers.two}"))
    assert servers.written() == {servers.two}
    output_of(shell.run(f"import polars; os.environ['AWS_ENDPOINT_URL'] = '{servers.one}'\n" + write % ""))
    assert servers.written() == {servers.one}


def test_only_some_libraries_follow_a_profile(shell, servers, tmp_path):
    (tmp_path / "config").write_text(f"[default]\nregion = us-east-1\nendpoint_url = {servers.one}\n")
    for library, server in [("polars", servers.one), ("deltalake", "amazon"), ("lance", "amazon")]:
        output_of(shell.run_directly(PROGRAMS[library][0], PLACE=shell.variables["PLACE"] + "direct/"))
        assert servers.written() == {server}
        output_of(shell.run(PROGRAMS[library][0]))
        assert servers.written() == {server}
    # pyarrow asks Amazon, without the proxy.
    for run in shell.run_directly, shell.run:
        assert "resolving region" in run(PROGRAMS["pyarrow"][0]).stderr and not servers.written()


def test_a_program_that_sets_its_own_variable_leaves_the_run(shell, servers):
    shell.variables.update(AWS_ENDPOINT_URL=servers.one, AWS_ACCESS_KEY_ID="mine", AWS_SECRET_ACCESS_KEY="secret")
    choose = f"os.environ['AWS_ENDPOINT_URL'] = '{servers.two}'; s3 = boto3.Session().client('s3'); put('f', b'x')\n"
    for number, before in enumerate(["", "import polars\n"]):
        output_of(shell.run(f"url += '{number}'; options = None\n" + before + choose + WRITES))
        assert servers.written() == {servers.two}
    output_of(shell.run("del os.environ['AWS_ENDPOINT_URL']; boto3.Session().client('s3').create_bucket(Bucket='b-1')"))
    assert servers.written() == {"amazon"}
    child = "import boto3; boto3.client('s3').put_object(Bucket=%r, Key='child')"
    spawn = f"subprocess.run(['env', 'AWS_ENDPOINT_URL={servers.two}', sys.executable, '-c', {child!r} % bucket])"
    output_of(shell.run("import subprocess; " + spawn))
    assert servers.written() == {servers.two}


def test_a_bucket_in_the_host_is_never_taken_from_the_key(shell, servers):
    write = "import polars; polars.DataFrame({'n': [1]}).write_parquet(url + 't', storage_options=%r)"
    result = shell.run(write % {"aws_virtual_hosted_style_request": "true"})
    assert result.returncode == 1 and "names no bucket" in result.stderr and not servers.written()
    output_of(shell.run(write % None, AWS_VIRTUAL_HOSTED_STYLE_REQUEST="true"))
    assert {path for _, method, path, _ in servers.requests if method == "PUT"} == {"/run/t"}
