"""The programs of matrix.py that are written in Python: `matrix_clients.py KIND ROOT [ENDPOINT]`.

A program reads one call from each line: the operation, its target, a local source, and the files in the target, separated by
spaces. The target is a file or a directory below ROOT, and a change creates `TARGET-new`. The program answers with a line that
counts the entries or bytes that it has seen, or with `-` if it lacks the operation. perf/java/Matrix.java and
perf/src/matrix.rs do the same.
"""

import ctypes
import glob
import io
import os
import re
import shutil
import subprocess
import sys
import urllib.parse
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import fsspec

# For the interfaces that have no call for many files.
THREADS = ThreadPoolExecutor(16)
OFFSETS, RANGE_BYTES = range(0, 800_000, 200_000), 1000
LINE = b"a line\n"


@dataclass(frozen=True)
class Call:
    target: str
    local: str
    files: list[str]

    @property
    def new(self) -> str:
        return f"{self.target}-new"

    @property
    def is_bulk(self) -> bool:
        return self.files != [self.target]


Operations = dict[str, Callable[[Call], object]]


def each(step: Callable[[str], int]) -> Callable[[Call], int]:
    return lambda call: sum(THREADS.map(step, call.files))


def each_new(step: Callable[[str, str], object], is_local: bool) -> Callable[[Call], object]:
    """Calls `step` with each file or its local source, and with its new path."""

    def on_file(call: Call, path: str) -> object:
        return step(path.replace(call.target, call.local) if is_local else path, path.replace(call.target, call.new))

    return lambda call: list(THREADS.map(lambda path: on_file(call, path), call.files))


def folder() -> Operations:
    def ranges(path: str) -> int:
        with open(path, "rb", buffering=0) as file:
            return sum(len(os.pread(file.fileno(), RANGE_BYTES, offset)) for offset in OFFSETS)

    def copy(source: str, new: str) -> None:
        os.makedirs(os.path.dirname(new), exist_ok=True)
        shutil.copyfile(source, new)

    def append(call: Call) -> None:
        with open(call.target, "ab") as file:
            file.write(LINE)

    return {
        "stat": each(os.path.getsize),
        "list": lambda call: len(os.listdir(call.target)),
        "glob": lambda call: len(glob.glob(f"{call.target}/*/a*")),
        "walk": lambda call: sum(len(files) for _, _, files in os.walk(call.target)),
        "read": each(lambda path: len(Path(path).read_bytes())),
        "ranges": each(ranges),
        "write": each_new(copy, is_local=True),
        "append": append,
        "copy": each_new(copy, is_local=False),
        "rename": lambda call: os.rename(call.target, call.new),
        "delete": lambda call: list(THREADS.map(os.remove, call.files)),
    }


def rewrite(call: Call) -> None:
    """Appends in a mount that can only write whole files."""
    Path(call.target).write_bytes(Path(call.target).read_bytes() + LINE)


def file_system(fs: fsspec.AbstractFileSystem) -> Operations:
    def ranges(call: Call) -> int:
        paths, starts = zip(*[(path, offset) for path in call.files for offset in OFFSETS])
        ends = [start + RANGE_BYTES for start in starts]
        return sum(map(len, fs.cat_ranges(list(paths), list(starts), ends, on_error="raise")))

    def read(call: Call) -> int:
        return sum(map(len, fs.cat(call.files).values())) if call.is_bulk else len(fs.cat_file(call.target))

    def append(call: Call) -> None:
        with fs.open(call.target, "ab") as file:
            file.write(LINE)

    operations: Operations = {
        "stat": lambda call: sum(fs.sizes(call.files)),
        "list": lambda call: len(fs.ls(call.target)),
        "glob": lambda call: len(fs.glob(f"{call.target}/*/a*")),
        "walk": lambda call: len(fs.find(call.target)),
        "read": read,
        "ranges": ranges,
        "write": lambda call: fs.put(call.local, call.new, recursive=call.is_bulk),
        "append": append,
        "copy": lambda call: fs.copy(call.target, call.new, recursive=call.is_bulk),
        "rename": lambda call: fs.mv(call.target, call.new, recursive=call.is_bulk),
        "delete": lambda call: fs.rm(call.target, recursive=call.is_bulk),
    }
    if hasattr(fs, "client"):
        operations["load"] = lambda call: fs.client.load(call.target)
    else:
        # The `mv` of s3fs fails for a tree without directory markers. It takes the same two steps.
        operations["rename"] = lambda call: [operations[step](call) for step in ("copy", "delete")]
    return operations


def c_library(path: str) -> Operations:
    """Calls libcitius. The structs are those of include/citius.h, as arrays of 64-bit or 32-bit words."""
    library, word = ctypes.CDLL(path), ctypes.c_uint64
    library.citius_last_error.restype = ctypes.c_char_p

    def c(name: str, *arguments: object) -> int:
        encoded = [argument.encode() if isinstance(argument, str) else argument for argument in arguments]
        result: int = getattr(library, f"citius_{name}")(*encoded)
        assert result >= 0, library.citius_last_error()
        return result

    def handle(name: str, *arguments: object) -> ctypes.c_void_p:
        c(name, *arguments, ctypes.byref(made := ctypes.c_void_p()))
        return made

    def stat(path: str) -> int:
        c("stat", client, path, info := (word * 5)(40))
        return int(info[1])

    def count_entries(call: Call) -> int:
        listing, name = handle("list", client, call.target), ctypes.byref(ctypes.c_char_p())
        count = sum(iter(lambda: c("list_next", listing, name, None), 0))
        library.citius_list_close(listing)
        return count

    def read(path: str, is_whole: bool) -> int:
        file = handle("open", client, path)
        length, offsets = (c("size", file), range(1)) if is_whole else (RANGE_BYTES, OFFSETS)
        buffers = {offset: ctypes.create_string_buffer(length) for offset in offsets}
        ranges = [(word * 3)(ctypes.addressof(buffer), length, offset) for offset, buffer in buffers.items()]
        count = c("preadv", file, (word * 3 * len(ranges))(*ranges), word(len(ranges)))
        library.citius_close(file)
        return count

    def write(opener: str, path: str, content: bytes, options: object = None) -> None:
        writer = handle(opener, client, path, options)
        c("write", writer, content, word(len(content)))
        c("writer_close", writer)

    # A put replaces a file, and creates its parents.
    client, as_put = handle("connect", None), (ctypes.c_uint32 * 6)(24, 0, 1, 1)
    return {
        "stat": each(stat),
        "list": count_entries,
        "read": each(lambda path: read(path, is_whole=True)),
        "ranges": each(lambda path: read(path, is_whole=False)),
        "write": each_new(lambda source, new: write("create", new, Path(source).read_bytes(), as_put), is_local=True),
        "append": lambda call: write("edit", call.target, LINE),
        "rename": lambda call: c("rename", client, call.target, call.new, 1),
        "delete": each(lambda path: c("delete", client, path, 0)),
        "load": each(lambda path: c("load", client, path)),
    }


def amazons_c_library(endpoint: str) -> Operations:
    """Calls awscrt, with one request for each object or range. Only this column needs that package."""
    from awscrt import auth, http, s3

    region, host = os.environ["AWS_REGION"], endpoint.removeprefix("http://")
    keys = auth.AwsCredentialsProvider.new_environment()
    signing = s3.create_default_s3_signing_config(region=region, credential_provider=keys)
    client = s3.S3Client(region=region, signing_config=signing, tls_mode=s3.S3RequestTlsMode.DISABLED)

    def start(name: str, path: str, body: bytes = b"", *more: tuple[str, str]) -> Callable[[], tuple[int, bytes]]:
        """Returns a function that waits for the response, and returns its Content-Length and its body."""
        method = {"Head": "HEAD", "Put": "PUT", "Copy": "PUT", "Delete": "DELETE"}.get(name.split("Object")[0], "GET")
        sent = http.HttpHeaders([("Host", host), ("Content-Length", str(len(body))), *more])
        received, chunks = dict[str, str](), list[bytes]()
        request = client.make_request(
            type=s3.S3RequestType.DEFAULT,
            operation_name=name,
            request=http.HttpRequest(method, path, sent, io.BytesIO(body) if body else None),
            on_headers=lambda headers, **_: received.update(headers),
            on_body=lambda chunk, **_: chunks.append(chunk),
        )

        def wait() -> tuple[int, bytes]:
            request.finished_future.result()
            return int(received["Content-Length"]), b"".join(chunks)

        return wait

    def count_entries(call: Call) -> int:
        _, bucket, prefix = call.target.split("/", 2)
        query, count = {"list-type": "2", "delimiter": "/", "prefix": f"{prefix}/"}, 0
        while True:
            page = start("ListObjectsV2", f"/{bucket}?{urllib.parse.urlencode(query)}")()[1].decode()
            count += page.count("<Contents>")
            if not (token := re.search("<NextContinuationToken>(.*?)<", page)):
                return count
            query["continuation-token"] = token[1]

    def ranges(path: str) -> int:
        waits = [start("GetObject", path, b"", ("Range", f"bytes={at}-{at + RANGE_BYTES - 1}")) for at in OFFSETS]
        return sum(len(wait()[1]) for wait in waits)

    def rename(path: str, new: str) -> None:
        start("CopyObject", new, b"", ("x-amz-copy-source", path))()
        start("DeleteObject", path)()

    return {
        "stat": each(lambda path: start("HeadObject", path)()[0]),
        "list": count_entries,
        "read": each(lambda path: len(start("GetObject", path)()[1])),
        "ranges": each(ranges),
        "write": each_new(lambda source, new: start("PutObject", new, Path(source).read_bytes())(), is_local=True),
        "append": lambda call: start("PutObject", call.target, start("GetObject", call.target)()[1] + LINE)(),
        "rename": each_new(rename, is_local=False),
        "delete": each(lambda path: start("DeleteObject", path)()[0]),
    }


def commands(program: list[str], lines: dict[str, tuple[str, str]]) -> Operations:
    """`lines` has the arguments of each operation, for one file and in bulk."""

    def run(name: str, call: Call) -> int:
        words = lines[name][call.is_bulk].format(target=call.target, new=call.new, local=call.local).split()
        words = [each for word in words for each in (call.files if word == "FILES" else [word])]
        printed = subprocess.check_output([*program, *words])
        if name == "read" and call.is_bulk:
            return sum(path.stat().st_size for path in Path(f"{call.local}-new").rglob("*") if path.is_file())
        return len(printed) if name == "read" else printed.count(b"\n")

    def operation(name: str) -> Callable[[Call], int]:
        return lambda call: run(name, call)

    return {name: operation(name) for name in lines}


CITIUS = {
    "list": ("", "ls {target}"),
    "glob": ("", "ls -d {target}/*/a*"),
    "walk": ("", "find {target} --type f"),
    "read": ("cat {target}", "cp -r {target} file:{local}-new"),
    "write": ("cp file:{local} {new}", "cp -r file:{local} {new}"),
    "copy": ("cp {target} {new}", "cp -r {target} {new}"),
    "rename": ("mv {target} {new}", "mv {target} {new}"),
    "delete": ("rm {target}", "rm -r {target}"),
    "load": ("load {target}", "load FILES"),
    "pin": ("pin {target}", "pin {target}"),
}
S5CMD = {
    "list": ("", "ls {target}/"),
    "glob": ("", "ls {target}/*/a*"),
    "walk": ("", "ls {target}/*"),
    "read": ("cat {target}", "cp {target}/* {local}-new/"),
    "write": ("cp {local} {new}", "cp {local}/ {new}/"),
    "copy": ("cp {target} {new}", "cp {target}/* {new}/"),
    "rename": ("mv {target} {new}", "mv {target}/* {new}/"),
    "delete": ("rm {target}", "rm {target}/*"),
}


def main() -> None:
    kind, root, *endpoint = sys.argv[1:]
    kinds: dict[str, Callable[[], Operations]] = {
        "folder": folder,
        "rclone": lambda: folder() | {"append": rewrite},
        "fsspec": lambda: file_system(fsspec.filesystem("citius")),
        "s3fs": lambda: file_system(fsspec.filesystem("s3", endpoint_url=endpoint[0])),
        "c": lambda: c_library(str(Path(os.environ["CITIUS_BIN"]).with_name("libcitius.so"))),
        "awscrt": lambda: amazons_c_library(endpoint[0]),
        "citius": lambda: commands([os.environ["CITIUS_BIN"], "--quiet"], CITIUS),
        "s5cmd": lambda: commands(["s5cmd", "--endpoint-url", endpoint[0]], S5CMD),
    }
    operations = kinds[kind]()
    for name, target, local, *files in map(str.split, sys.stdin):
        call = Call(f"{root}/{target}", local, [f"{root}/{file}" for file in files])
        seen = operations[name](call) if name in operations else "-"
        print(seen if isinstance(seen, (int, str)) else 0, flush=True)


if __name__ == "__main__":
    main()
