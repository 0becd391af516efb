"""The part `trees` of distant.py: tar, rm, git and checkpoints, by each kind of mount and by boto3."""

import os
import statistics
import subprocess
import sysconfig
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from mount import FILE_BYTES, write_in_order
from s3 import client
from servers import START_TIMEOUT, Bucket, citius_local

CLONED_FILES, FEW_FILES, THREADS, THREAD_FILES = 100, 15, 8, 400
# Longer than any change relies on the metadata cache.
PAUSE = 5
# The requests of a workload include those in the background, which have ended after this much silence.
SILENCE = 2.5
RCLONE_SILENCE = 7
MEMORY_MIB = 3072
# An earlier build gets one in this many source files. With all of them, 5d135339 takes a quarter of an hour.
BEFORE_SHARE = 8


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
        run(
            "git init -q && git add . && git -c user.name=perf -c user.email=perf@example.org commit -qm sources && git gc -q",
            self.repository,
        )


def run(script: str, folder: Path) -> None:
    subprocess.run(script, shell=True, check=True, cwd=folder)


@contextmanager
def mounted(command: list[str], top: Path, bucket: Bucket) -> Iterator[Path]:
    top.mkdir()
    with subprocess.Popen(
        command, env=os.environ | {"AWS_ACCESS_KEY_ID": bucket.key, "AWS_SECRET_ACCESS_KEY": bucket.secret}
    ) as process:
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
        citius = stack.enter_context(citius_local(folder, MEMORY_MIB, "--hugepage-pool=false"))
        citius.mount("/far", bucket, sync_interval=None)
        command = [program, "--quiet", "fuse", "--path=/far", flag, str(folder / "mount")]
        yield stack.enter_context(mounted(command, folder / "mount", bucket))


def by_rclone(program: str, folder: Path, bucket: Bucket):
    remote = f":s3,provider=Other,env_auth,endpoint='{bucket.endpoint}':{bucket.name}"
    command = [
        program,
        "mount",
        "-q",
        "--vfs-cache-mode=full",
        f"--cache-dir={folder}/cache",
        "--transfers=32",
        remote,
        str(folder / "mount"),
    ]
    return mounted(command, folder / "mount", bucket)


@dataclass
class Side:
    """One way to the bucket. Each of its workloads gets a new name for each round."""

    name: str
    write: Callable[[str, bytes], object]
    make_directory: Callable[[str], object] = lambda name: None
    write_checkpoint: Callable[[str], object] | None = None
    remove: Callable[[str], object] | None = None
    # The folder of a file system.
    top: Path | None = None


def on_mount(name: str, top: Path, large_mib: int) -> Side:
    top.mkdir()
    return Side(
        name,
        write=lambda file, content: (top / file).write_bytes(content),
        make_directory=lambda directory: (top / directory).mkdir(),
        write_checkpoint=lambda file: write_in_order(open, top / file, large_mib),
        remove=lambda file: (top / file).unlink(),
        top=top,
    )


def on_boto3(name: str, bucket: Bucket, checkpoint: Path) -> Side:
    boto3 = client(bucket, 2 * THREADS)
    return Side(
        name,
        write=lambda file, content: boto3.put_object(Bucket=bucket.name, Key=f"{name}/{file}", Body=content),
        write_checkpoint=lambda file: boto3.upload_file(str(checkpoint), bucket.name, f"{name}/{file}"),
        remove=lambda file: boto3.delete_object(Bucket=bucket.name, Key=f"{name}/{file}"),
    )


@contextmanager
def on_other_interfaces(folder: Path, bucket: Bucket, checkpoint: Path) -> Iterator[list[Side]]:
    # The other users of this module need no client.
    import citius

    def write(name: str, content: bytes) -> None:
        with python.open(f"/far/python/{name}", "wb") as file:
            file.write(content)

    with citius_local(folder, MEMORY_MIB, "--hugepage-pool=false") as cluster:
        cluster.mount("/far", bucket, sync_interval=None)
        python = citius.connect()
        variables = cluster.json("s3", "env")
        endpoint = Bucket(
            *(variables[f"AWS_{name}"] for name in ["ENDPOINT_URL", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY"]), "far"
        )
        yield [
            on_boto3("endpoint", endpoint, checkpoint),
            Side("Python", write, lambda name: python.mkdir(f"/far/python/{name}", parents=True)),
        ]


def measure(side: Side, requests, sources: Sources, options) -> None:
    """Prints the rows of a side. The tree and the checkpoint are measured once, and the short workloads in rounds."""

    def once(work: Callable[[], object]) -> tuple[float, int]:
        before, began = requests.value, time.perf_counter()
        work()
        taken, seen = time.perf_counter() - began, None
        while seen != (seen := requests.value) and side.name != "tmpfs":
            time.sleep(RCLONE_SILENCE if side.name.startswith("rclone") else SILENCE)
        return taken, seen - before

    def row(workload: str, count: int, samples: list[tuple[float, int]], unit: str = "files") -> None:
        taken, sent = statistics.median_low(samples)
        print(f"| {workload} | {side.name} | {count / taken:,.1f} {unit}/s, {taken:.2f} s | {sent:,} |", flush=True)

    def script(text: str) -> tuple[float, int]:
        return once(partial(run, text, side.top))

    def write_files(name: str, each: Callable, count: int, length: int) -> tuple[float, int]:
        content = os.urandom(length)
        return once(lambda: list(each(lambda number: side.write(f"{name}/{number}", content), range(count))))

    count, rounds = len(sources.files), range(options.rounds)
    if side.top:
        row(
            f"untar of {count:,} files in {sources.directories} directories",
            count,
            [script(f"tar xf {sources.archive} --no-same-owner")],
        )
        row("`rm -rf` of that tree", count, [script("rm -rf sources")])
        row(
            f"`git clone` of {CLONED_FILES} files",
            CLONED_FILES,
            [script(f"git clone -q --no-hardlinks {sources.repository} clone")],
        )
    elif side.name == "boto3":
        row(
            "the files of the archive, in a row",
            count,
            [once(lambda: [side.write(*file) for file in sources.files.items()])],
        )
    [side.make_directory(f"{name}-{round}") for name in ["few", "threads"] for round in rounds]
    time.sleep(PAUSE)
    row(
        f"{FEW_FILES} files, after a pause",
        FEW_FILES,
        [write_files(f"few-{round}", map, FEW_FILES, 4096) for round in rounds],
    )
    with ThreadPoolExecutor(THREADS) as threads:
        samples = [write_files(f"threads-{round}", threads.map, THREAD_FILES, FILE_BYTES) for round in rounds]
    row(f"{THREADS} threads, files of 100 KB", THREAD_FILES, samples)
    if side.write_checkpoint:
        row(
            "a checkpoint, until `close`",
            options.large_mib,
            [once(partial(side.write_checkpoint, "checkpoint"))],
            "MiB",
        )
        side.remove("checkpoint")
    # The next side must not pay for the pages that this one has left to the kernel.
    os.sync()


def compare(bucket: Bucket, requests, options) -> None:
    builds = {"citius": os.path.abspath(os.environ["CITIUS_BIN"])} | (
        {"before": options.before} if options.before else {}
    )
    mounts = {
        f"{name}, {kind}": partial(by_citius, builds[name], f"--write-type={kind}")
        for kind in ["cache-through", "async-through"]
        for name in builds
    }
    mounts["citius, write-back"] = partial(by_citius, builds["citius"], "--write-back")
    mounts |= {"rclone mount": partial(by_rclone, options.rclone)} if options.rclone else {}
    with ExitStack() as stack:
        folder, memory = [Path(stack.enter_context(tempfile.TemporaryDirectory(dir=top))) for top in (None, "/dev/shm")]
        sources, fewer = (
            Sources(folder / "all", options.source_files),
            Sources(folder / "fewer", options.source_files // BEFORE_SHARE),
        )
        write_in_order(open, checkpoint := memory / "checkpoint", options.large_mib)
        with on_other_interfaces(folder, bucket, checkpoint) as sides:
            for side in sides:
                measure(side, requests, sources, options)
        measure(on_boto3("boto3", bucket, checkpoint), requests, sources, options)
        for number, (name, mount) in enumerate(mounts.items()):
            with tempfile.TemporaryDirectory() as scratch, mount(Path(scratch), bucket) as top:
                measure(
                    on_mount(name, top / f"side-{number}", options.large_mib),
                    requests,
                    fewer if name.startswith("before") else sources,
                    options,
                )
        measure(on_mount("tmpfs", memory / "top", options.large_mib), requests, sources, options)
