#!/usr/bin/env python3
"""Measures the POSIX mount beside tmpfs, in one run, interleaved. CITIUS_BIN names the program. Needs root.

    perf/python/mount.py [--only large,small] [--rounds 5] [--rclone PROGRAM]

The files lie in a bucket that is mounted with the default settings, and are in Citius' cache. "first" is a pass after the kernel has
dropped its pages and names, "again" the pass after that. "plain" is a mount as it is without root: no passthrough, and the kernel's
default read-ahead. Each part has a cluster of its own. The part `large` needs four times --large-mib of memory, and five with rclone.
"""

import argparse
import importlib.util
import mmap
import multiprocessing
import os
import random
import re
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from servers import START_TIMEOUT, citius_local, delayed, seaweedfs

MIB, FILE_BYTES, FILES_PER_DIRECTORY, MAPPERS, STORE_DELAY = 1 << 20, 100_000, 1000, 4, 0.02
# A directory gets no metadata lease for two seconds after a change.
QUIET_INTERVAL = 2.5


class Rig:
    """A bucket at /s3 of a cluster, a folder on tmpfs, and mounts."""

    def __init__(self, stack: ExitStack, options: argparse.Namespace, memory_mib: int, delay: float = 0):
        self.stack, self.options, self.supervisors = stack, options, {}
        self.folder, self.tmpfs = [
            Path(stack.enter_context(tempfile.TemporaryDirectory(dir=top))) for top in (None, "/dev/shm")
        ]
        self.bucket = stack.enter_context(seaweedfs(self.folder))
        self.citius = stack.enter_context(citius_local(self.folder, memory_mib, "--hugepage-pool=false"))
        self.citius.mount(
            "/s3", stack.enter_context(delayed(self.bucket, delay)) if delay else self.bucket, options.sync_interval
        )

    def upload(self) -> None:
        self.citius.run("cp", "--recursive", f"file:{self.tmpfs}/.", "/s3")
        self.citius.run("load", "/s3")
        os.sync()
        time.sleep(QUIET_INTERVAL)

    def mount(self, name: str, *flags: str) -> Path:
        top, bucket = self.folder / name, self.bucket
        command = [
            self.citius.program,
            "--quiet",
            "fuse",
            "--path=/s3",
            f"--passthrough={str(name != 'plain').lower()}",
            *flags,
        ]
        if name == "rclone":
            remote = f":s3,provider=Other,endpoint='{bucket.endpoint}',access_key_id={bucket.key},secret_access_key={bucket.secret}:{bucket.name}"
            command = [
                self.options.rclone,
                "mount",
                "-q",
                "--vfs-cache-mode=full",
                f"--cache-dir={self.folder}/cache",
                remote,
            ]
        top.mkdir()
        log = self.stack.enter_context(open(self.folder / f"{name}.log", "w"))
        process = self.supervisors[name] = self.stack.enter_context(subprocess.Popen([*command, top], stderr=log))
        self.stack.callback(process.terminate)
        deadline = time.monotonic() + START_TIMEOUT
        while not top.is_mount():
            assert process.poll() is None and time.monotonic() < deadline, Path(log.name).read_text()
            time.sleep(0.05)
        if name == "plain":
            Path(f"/sys/class/bdi/0:{os.minor(top.stat().st_dev)}/read_ahead_kb").write_text("128")
        return top

    def mounts(self, *names: str) -> list[Path]:
        return [self.mount(name) for name in [*names, *["rclone"] * bool(self.options.rclone)]]

    def compare(self, title: str, work: Callable[[Path], object], mounts: list[Path]) -> None:
        """Prints the speed of each mount as a multiple of that of tmpfs, and of rclone."""
        times: dict[Path, list] = {top: [] for top in [self.tmpfs, *mounts]}
        for _ in range(self.options.rounds):
            for top in times:
                drop_caches()
                times[top].append([seconds(work, top), seconds(work, top)])
        pairs = [(top, self.tmpfs, "tmpfs") for top in mounts] + [(mounts[0], mounts[-1], "rclone")] * bool(
            self.options.rclone
        )
        for index, state in enumerate(["first", "again"]):
            for top, base, name in pairs:
                ratio(
                    f"{title}, {state}: {top.name} to {name}",
                    [(own[index], other[index]) for own, other in zip(times[top], times[base])],
                )

    def store_requests(self) -> int:
        """Workers report theirs with a heartbeat."""
        time.sleep(QUIET_INTERVAL)
        mounts = subprocess.check_output([self.citius.program, "--json", "mount", "ls"], text=True)
        return sum(map(int, re.findall(r'"(?:read|other)_requests": ?(\d+)', mounts)))


def seconds(work: Callable, *arguments: object) -> float:
    began = time.perf_counter()
    work(*arguments)
    return time.perf_counter() - began


def row(title: str, result: str) -> None:
    print(f"| {title} | {result} |", flush=True)


def ratio(title: str, rounds: list[tuple[float, float]]) -> None:
    """Each round has the time of the mount, and that of its baseline."""
    speeds, (own, base) = (
        [base / own for own, base in rounds],
        [statistics.median(side) * 1000 for side in zip(*rounds)],
    )
    row(
        title,
        f"{statistics.median(speeds):.2f}x ({min(speeds):.2f} to {max(speeds):.2f}); {own:.0f} ms and {base:.0f} ms",
    )


def drop_caches() -> None:
    Path("/proc/sys/vm/drop_caches").write_text("3")


def write_in_order(opener: Callable, path: str | Path, mib: int, chunk: bytes = os.urandom(MIB)) -> None:
    with opener(path, "wb") as file:
        for _ in range(mib):
            file.write(chunk)


def write_files(top: Path, count: int, length: int) -> list[str]:
    names = [f"{number // FILES_PER_DIRECTORY}/{number}" for number in range(count)]
    for name in names:
        (top / name).parent.mkdir(exist_ok=True)
        (top / name).write_bytes(os.urandom(length))
    return names


def read_in_order(top: Path) -> None:
    buffer = bytearray(MIB)
    with open(top / "large", "rb", buffering=0) as file:
        while file.readinto(buffer):
            pass


def read_at(offsets: list[int], top: Path) -> None:
    with open(top / "large", "rb", buffering=0) as file:
        for offset in offsets:
            os.pread(file.fileno(), 4096, offset)


def read_files(names: list[str], top: Path) -> None:
    for name in names:
        with open(f"{top}/{name}", "rb") as file:
            assert len(file.read()) == FILE_BYTES


def list_tree(top: Path) -> None:
    subprocess.run(["find", top, "-ls"], stdout=subprocess.DEVNULL, check=True)


def map_and_touch(top: Path, while_mapped: Callable[[], object] = lambda: None) -> None:
    """Privately and writably, as safetensors are mapped for PyTorch."""
    with open(top / "large", "rb") as file, mmap.mmap(file.fileno(), 0, flags=mmap.MAP_PRIVATE) as memory:
        memory[::4096]
        while_mapped()


def memory_bytes() -> int:
    """Page cache, shared and private memory, and page tables of the whole machine."""
    return (
        sum(
            map(
                int,
                re.findall(
                    r"^(?:Cached|AnonPages|PageTables): +(\d+)", Path("/proc/meminfo").read_text(), re.MULTILINE
                ),
            )
        )
        << 10
    )


def bytes_added_by_mappers(top: Path) -> int:
    context = multiprocessing.get_context("fork")
    barrier = context.Barrier(MAPPERS + 1, timeout=600)
    mappers = [
        context.Process(target=map_and_touch, args=(top, lambda: (barrier.wait(), barrier.wait())))
        for _ in range(MAPPERS)
    ]
    drop_caches()
    before = memory_bytes()
    [mapper.start() for mapper in mappers]
    barrier.wait()
    added = memory_bytes() - before
    barrier.wait()
    [mapper.join() for mapper in mappers]
    return added


def large(stack: ExitStack, options: argparse.Namespace) -> None:
    rig, length = Rig(stack, options, 2 * options.large_mib + 512), options.large_mib * MIB
    offsets = random.Random(1).choices(range(0, length, 4096), k=options.random_reads)
    write_in_order(open, rig.tmpfs / "large", options.large_mib)
    rig.upload()
    mounts = rig.mounts("passthrough", "plain")
    # It waits until the file is joined.
    rig.citius.run("load", "/s3")
    with open(mounts[0] / "large", "rb") as file:
        assert os.getxattr(file.fileno(), "user.citius.passthrough") == b"1", "no passthrough: see `citius doctor`"
    [read_in_order(top) for top in mounts]
    os.sync()
    for title, work in (
        ("reads of 1 MiB", read_in_order),
        ("random 4 KiB", partial(read_at, offsets)),
        ("map and touch", map_and_touch),
    ):
        rig.compare(title, work, mounts)
    for top in mounts:
        row(f"memory that {MAPPERS} mappers add: {top.name}", f"{bytes_added_by_mappers(top) / length:.1%} of one copy")


def cold(stack: ExitStack, options: argparse.Namespace) -> None:
    rig = Rig(stack, options, options.cold_mib + 512, STORE_DELAY)
    write_in_order(open, rig.tmpfs / "large", options.cold_mib)
    rig.upload()

    def uncached(*work) -> float:
        rig.citius.run("free", "/s3/large")
        # Mounts unmap the freed blocks within this time.
        time.sleep(QUIET_INTERVAL)
        drop_caches()
        return seconds(*work)

    for top in rig.mount("citius"), rig.mount("plain"):
        rounds = [
            (uncached(read_in_order, top), uncached(rig.citius.run, "cat", "/s3/large")) for _ in range(options.rounds)
        ]
        ratio(f"uncached, {STORE_DELAY * 1000:.0f} ms away: {top.name} to `citius cat`", rounds)


def small(stack: ExitStack, options: argparse.Namespace) -> None:
    rig = Rig(stack, options, 2 * options.small_files * FILE_BYTES // MIB + 512)
    names = write_files(rig.tmpfs, options.small_files, FILE_BYTES)
    random.Random(1).shuffle(names)
    read = partial(read_files, names)
    rig.upload()
    mounts = rig.mounts("citius")
    [read(top) for top in mounts]
    os.sync()
    rig.compare(f"{len(names)} files of 100 KB", read, mounts)


def find(stack: ExitStack, options: argparse.Namespace) -> None:
    rig = Rig(stack, options, 1024)
    write_files(rig.tmpfs, options.listed_files, 0)
    rig.upload()
    mounts = rig.mounts("citius")
    counts = [rig.store_requests()] + [list_tree(mounts[0]) or rig.store_requests() for _ in range(2)]
    row(
        "requests to the store by a first and a second `find -ls`",
        f"{counts[1] - counts[0]} and {counts[2] - counts[1]}",
    )
    rig.compare(f"`find -ls` of {options.listed_files} files", list_tree, mounts)


def write(stack: ExitStack, options: argparse.Namespace) -> None:
    title = f"{options.written_mib} MiB written in order, without spool space: citius to the Python client"
    if not importlib.util.find_spec("citius"):
        return row(title, "not measured: the package `citius` is missing")
    rig = Rig(stack, options, max(options.written_mib // 4, 256))
    # The first write into a bucket waits for its volumes.
    write_in_order(open, rig.tmpfs / "first", 1)
    rig.upload()
    top, client = rig.mount("citius", "--spool-size=0"), importlib.import_module("citius").connect()

    def once(opener: Callable, path: str | Path) -> float:
        taken = seconds(write_in_order, opener, path, options.written_mib)
        (top / "written").unlink()
        os.sync()
        return taken

    ratio(title, [(once(open, top / "written"), once(client.open, "/s3/written")) for _ in range(options.rounds)])


def drafts(stack: ExitStack, options: argparse.Namespace) -> None:
    """The cost of saving drafts. A mount whose folder for them is gone keeps short ones in memory, and long ones in a file without a name."""
    rig, piece = Rig(stack, options, 1024), os.urandom(4096)
    rig.upload()
    (rig.folder / "spool").mkdir()
    unsaved = rig.mount("unsaved", "--write-type=must-cache", f"--spool-dir={rig.folder}/spool")
    os.statvfs(unsaved)
    [folder.rmdir() for folder in (rig.folder / "spool").iterdir()]
    saved = rig.mount("saved", "--write-type=must-cache", f"--spool-dir={rig.folder}/spool")

    def write(top: Path, files: int, writes: int, data: bytes) -> None:
        for number in range(files):
            with open(top / f"{top.name}-{number}", "wb", buffering=0) as file:
                [file.write(data) for _ in range(writes)]

    for title, *work in (
        ("200 files of 4 KiB", 200, 1, piece),
        ("64 MiB by 4 KiB", 1, 16384, piece),
        ("128 MiB by 1 MiB", 1, 128, piece * 256),
    ):
        ratio(
            f"{title}: saved to unsaved",
            [(seconds(write, saved, *work), seconds(write, unsaved, *work)) for _ in range(options.rounds)],
        )


def kill(stack: ExitStack, options: argparse.Namespace) -> None:
    rig = Rig(stack, options, 512)
    names = write_files(rig.tmpfs, min(options.small_files, FILES_PER_DIRECTORY), FILE_BYTES)
    rig.upload()
    top, pauses = rig.mount("citius"), []
    pid = rig.supervisors["citius"].pid
    [(top / name).read_bytes() for name in names]
    for name in random.Random(1).choices(names, k=options.kills):
        os.kill(int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[-1]), signal.SIGKILL)
        pauses.append(seconds((top / name).read_bytes) * 1000)
    row(
        f"pause of a reader after each of {options.kills} kills",
        f"{statistics.median(pauses):.0f} ms, at most {max(pauses):.0f} ms",
    )


def main() -> None:
    parts = {part.__name__: part for part in [large, cold, small, find, write, drafts, kill]}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default=",".join(parts), metavar="PARTS", help="default: %(default)s")
    parser.add_argument("--rclone", metavar="PROGRAM", help="also measure `rclone mount --vfs-cache-mode full`")
    parser.add_argument("--sync-interval", metavar="TIME", help="that of the bucket, instead of the default")
    sizes = {
        "rounds": 5,
        "large-mib": 4096,
        "random-reads": 50_000,
        "cold-mib": 512,
        "small-files": 20_000,
        "listed-files": 100_000,
    }
    for name, default in {**sizes, "written-mib": 4096, "kills": 100}.items():
        parser.add_argument(f"--{name}", type=int, default=default, metavar="N", help="default: %(default)s")
    options = parser.parse_args()
    chosen = [parts.get(name) or parser.error(f"there is no part {name}") for name in options.only.split(",")]
    print("| measurement | result: speed (range); median times |\n|---|---|")
    for part in chosen:
        with ExitStack() as stack:
            part(stack, options)


if __name__ == "__main__":
    main()
