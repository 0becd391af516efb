"""The part `trees` of distant.py: tar, rm, git and checkpoints, by each kind of mount and by boto3."""

import os
import subprocess
import sysconfig
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from mount import FILE_BYTES, MIB, write_in_order
from s3 import client
from servers import START_TIMEOUT, Bucket, citius_local

CLONED_FILES, FEW_FILES, THREADS, THREAD_FILES = 100, 15, 8, 400
# Longer than any change relies on the metadata cache.
PAUSE = 5
# The requests of a workload include those in the background, which have ended after this much silence.
SILENCE = 2.5
RCLONE_SILENCE = 7


class Sources:
    """The first modules of this Python, as an archive and, fewer of them, as a repository."""

    def __init__(self, folder: Path, count: int):
        tops = {Path(sysconfig.get_path(name)) for name in ["stdlib", "purelib"]}
        found = sorted((path, path.relative_to(top)) for top in tops for path in top.rglob("*.py") if path.is_file())
        self.files = {str(name): path.read_bytes() for path, name in found[:count]}
        self.archive, self.repository = folder / "sources.tar", folder / "repository"
        for top, names in (folder / "sources", list(self.files)), (self.repository, list(self.files)[:CLONED_FILES]):
            for name in names:
                (top / name).parent.mkdir(parents=True, exist_ok=True)
                (top / name).write_bytes(self.files[name])
        self.directories = sum(1 for _ in os.walk(folder / "sources"))
        run(f"tar cf {self.archive} -C {folder} sources", folder)
        run("git init -q && git add . && git -c user.name=perf -c user.email=perf@example.org commit -qm sources && git gc -q", self.repository)


def run(script: str, folder: Path) -> None:
    subprocess.run(script, shell=True, check=True, cwd=folder)


@contextmanager
def mounted(command: list[str], top: Path, bucket: Bucket) -> Iterator[Path]:
    top.mkdir()
    with subprocess.Popen(command, env=os.environ | {"AWS_ACCESS_KEY_ID": bucket.key, "AWS_SECRET_ACCESS_KEY": bucket.secret}) as process:
        try:
            deadline = time.monotonic() + START_TIMEOUT
            while not top.is_mount():
                assert process.poll() is None and time.monotonic() < deadline, f"{command[0]} does not mount"
                time.sleep(0.05)
            yield top
        finally:
            process.terminate()


@contextmanager
def by_citius(program: str, flag: str, folder: Path, bucket: Bucket) -> Iterator[Path]:
    with ExitStack() as stack:
        stack.callback(os.environ.update, CITIUS_BIN=os.environ["CITIUS_BIN"])
        os.environ["CITIUS_BIN"] = program
        citius = stack.enter_context(citius_local(folder, 3072, "--hugepage-pool=false"))
        citius.mount("/far", bucket, sync_interval=None)
        command = [program, "--quiet", "fuse", "--path=/far", flag, str(folder / "mount")]
        yield stack.enter_context(mounted(command, folder / "mount", bucket))


def by_rclone(program: str, folder: Path, bucket: Bucket):
    remote = f":s3,provider=Other,env_auth,endpoint='{bucket.endpoint}':{bucket.name}"
    command = [program, "mount", "-q", "--vfs-cache-mode=full", f"--cache-dir={folder}/cache", "--transfers=32", remote, str(folder / "mount")]
    return mounted(command, folder / "mount", bucket)


def measure(requests, side: str, workload: str, work: Callable[[], object], count: int, unit: str = "files") -> None:
    before, began = requests.value, time.perf_counter()
    work()
    taken, seen = time.perf_counter() - began, None
    while seen != (seen := requests.value):
        time.sleep(RCLONE_SILENCE if side.startswith("rclone") else SILENCE)
    print(f"| {workload} | {side} | {count / taken:,.1f} {unit}/s, {taken:.2f} s | {seen - before:,} |", flush=True)


def write_files(step: Callable, write: Callable[[str, bytes], object], make_directory: Callable[[str], object]) -> None:
    content = os.urandom(FILE_BYTES)
    [make_directory(name) for name in ["few", "threads"]]
    time.sleep(PAUSE)
    step(f"{FEW_FILES} files, after a pause", lambda: [write(f"few/{number}", content[:4096]) for number in range(FEW_FILES)], FEW_FILES)
    with ThreadPoolExecutor(THREADS) as threads:
        work = lambda: list(threads.map(lambda number: write(f"threads/{number}", content), range(THREAD_FILES)))  # noqa: E731
        step(f"{THREADS} threads, files of 100 KB", work, THREAD_FILES)


def on_mount(step: Callable, top: Path, sources: Sources, large_mib: int) -> None:
    top.mkdir()
    count = len(sources.files)
    step(f"untar of {count:,} files in {sources.directories} directories", partial(run, f"tar xf {sources.archive} --no-same-owner", top), count)
    step("`rm -rf` of that tree", partial(run, "rm -rf sources", top), count)
    step(f"`git clone` of {CLONED_FILES} files", partial(run, f"git clone -q --no-hardlinks {sources.repository} clone", top), CLONED_FILES)
    write_files(step, lambda name, content: (top / name).write_bytes(content), lambda name: (top / name).mkdir())
    step("a checkpoint, until `close`", partial(write_in_order, open, top / "checkpoint", large_mib), large_mib, "MiB")
    (top / "checkpoint").unlink()


def on_boto3(step: Callable, bucket: Bucket, prefix: str, sources: Sources, large_mib: int) -> None:
    boto3 = client(bucket, 2 * THREADS)

    def put(name: str, content: bytes) -> None:
        boto3.put_object(Bucket=bucket.name, Key=f"{prefix}/{name}", Body=content)

    step("the files of the archive, in a row", lambda: [put(*file) for file in sources.files.items()], len(sources.files))
    write_files(step, put, lambda name: None)
    with tempfile.NamedTemporaryFile(dir="/dev/shm") as checkpoint:
        write_in_order(open, checkpoint.name, large_mib)
        step("a checkpoint, until `close`", partial(boto3.upload_file, checkpoint.name, bucket.name, f"{prefix}/checkpoint"), large_mib, "MiB")


def on_other_interfaces(requests, folder: Path, bucket: Bucket, sources: Sources, large_mib: int) -> None:
    # The other users of this module need no client.
    import citius

    with citius_local(folder, 3072, "--hugepage-pool=false") as cluster:
        cluster.mount("/far", bucket, sync_interval=None)
        python = citius.connect()
        variables = cluster.json("s3", "env")
        endpoint = Bucket(*(variables[f"AWS_{name}"] for name in ["ENDPOINT_URL", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY"]), "far")
        on_boto3(partial(measure, requests, "boto3 through the endpoint"), endpoint, "endpoint", sources, large_mib)

        def write(name: str, content: bytes) -> None:
            with python.open(f"/far/python/{name}", "wb") as file:
                file.write(content)

        write_files(partial(measure, requests, "Python"), write, lambda name: None)


def compare(bucket: Bucket, requests, options) -> None:
    builds = {"citius": os.path.abspath(os.environ["CITIUS_BIN"])} | ({"before": options.before} if options.before else {})
    sides = {f"{name}, {kind}": partial(by_citius, builds[name], f"--write-type={kind}") for kind in ["cache-through", "async-through"] for name in builds}
    sides["citius, write-back"] = partial(by_citius, builds["citius"], "--write-back")
    sides |= {"rclone mount": partial(by_rclone, options.rclone)} if options.rclone else {}
    with tempfile.TemporaryDirectory() as folder:
        sources = Sources(Path(folder), options.source_files)
        on_boto3(partial(measure, requests, "boto3"), bucket, "boto3", sources, options.large_mib)
        on_other_interfaces(requests, Path(folder), bucket, sources, options.large_mib)
        with tempfile.TemporaryDirectory(dir="/dev/shm") as memory:
            on_mount(partial(measure, requests, "tmpfs"), Path(memory) / "top", sources, options.large_mib)
        for number, (side, mount) in enumerate(sides.items()):
            with tempfile.TemporaryDirectory() as scratch, mount(Path(scratch), bucket) as top:
                on_mount(partial(measure, requests, side), top / f"side-{number}", sources, options.large_mib)
