"""Records the reads of real programs, for `citius-perf read-ahead`.

    CITIUS_BIN=target/debug/citius python3 perf/python/record_traces.py [NAME...]

Needs root, strace, tar, unzip, sqlite3, Java, 2 GB in TMPDIR, and
`pip install av duckdb h5py numpy pyarrow rasterio safetensors torch zarr`. The files are made up, and each process has one
thread that reads. strace cannot see page faults, so a program that maps its file runs in a POSIX mount, and the trace has
the kernel's reads. The libraries that an import maps are left out.

A trace has these lines:

    # COMMENT
    kernel               the reads are those of the kernel
    directory PATH       has the next files
    file NAME LENGTH     files are numbered from 0; those with an extension that the program never reads are left out
    open NUMBER          the next reads are in this file
    SKIP LENGTH COUNT    equal reads, each SKIP bytes after the end of the one before
    process              the next lines are those of another process
"""

import itertools
import re
import struct
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from memory_bucket import MemoryBucket, served
from servers import PROJECT, citius_local

TRACES = PROJECT / "perf/traces"
PRELUDE = "import random, sys; random.seed(1); path = sys.argv[1]\n"
NUMPY = "import numpy; rng = numpy.random.default_rng(1)\n"
PACKAGE = "import importlib.util, os; os.symlink(os.path.dirname(importlib.util.find_spec({!r}).origin), path)"

# The Python code that writes each file or tree.
FILES = {
    "images.tar": """
import io, tarfile
with tarfile.open(path, "w") as archive:
    for number in range(600):
        member = tarfile.TarInfo(f"{number}.jpg")
        member.size = random.randrange(20_000, 200_000)
        archive.addfile(member, io.BytesIO(bytes(member.size)))""",
    "photos.tar": """
import io, tarfile
with tarfile.open(path, "w") as archive:
    for number in range(800):
        member = tarfile.TarInfo(f"{number}.jpg")
        member.size = int(random.lognormvariate(12, 0.7))
        archive.addfile(member, io.BytesIO(bytes(member.size)))""",
    "images.zip": """
import zipfile
with zipfile.ZipFile(path, "w") as archive:
    for number in range(1500):
        archive.writestr(f"{number}.jpg", bytes(random.randrange(20_000, 200_000)))""",
    "climate.h5": NUMPY
    + """
import h5py
with h5py.File(path, "w") as file:
    file["flat"] = numpy.ones((450, 400, 400), "f4")
    file.create_dataset("chunked", data=numpy.ones((400, 400, 400), "f4"), chunks=(1, 100, 100))""",
    "sales.parquet": NUMPY
    + """
import pyarrow, pyarrow.parquet
columns = {f"c{number}": rng.integers(0, 4 << number * 2, 3_000_000) for number in range(16)}
pyarrow.parquet.write_table(pyarrow.table(columns), path, row_group_size=60_000)""",
    "shop.sqlite": """
import sqlite3
with sqlite3.connect(path) as db:
    db.execute("create table orders (id integer primary key, customer, note)")
    rows = ((random.randrange(1000), bytes(900)) for _ in range(150_000))
    db.executemany("insert into orders (customer, note) values (?, ?)", rows)
    db.execute("create index by_customer on orders (customer)")""",
    "film.mp4": NUMPY
    + """
import av
frames = [av.VideoFrame.from_ndarray(rng.integers(0, 256, (360, 320), "u1"), "yuv420p") for _ in range(7)]
with av.open(path, "w") as film:
    stream = film.add_stream("mpeg4", rate=25, width=320, height=240, bit_rate=20_000_000)
    for number in range(1500):
        frames[number % 7].pts = number
        film.mux(stream.encode(frames[number % 7]))
    film.mux(stream.encode())""",
    "scene.tif": NUMPY
    + """
import rasterio
place = rasterio.Affine(10, 0, 0, 0, -10, 0)
with rasterio.open(path, "w", "GTiff", 10240, 10240, 1, None, place, "uint16", tiled=True, compress="zstd") as scene:
    scene.write(rng.integers(0, 4096, (10240, 10240), "u2"), 1)""",
    "model.safetensors": NUMPY
    + """
import safetensors.numpy
shapes = {"attention": (1024, 1024), "mlp": (4096, 1024), "norm": (1024,)}
tensors = {f"layers.{layer}.{name}": numpy.ones(shape, "f2") for layer in range(24) for name, shape in shapes.items()}
safetensors.numpy.save_file(tensors, path)""",
    "server.log": 'open(path, "w").write(("x" * 199 + "\\n") * 1_000_000)',
    "tokens.bin": 'open(path, "w").truncate(512 << 20)',
    "images": """
import os
for number in range(3000):
    os.makedirs(f"{path}/{number % 30}", exist_ok=True)
    open(f"{path}/{number % 30}/{number}.jpg", "w").truncate(int(random.lognormvariate(11.3, 0.6)))""",
    "ocean.zarr": NUMPY
    + """
import zarr
zarr.create_array(path, data=rng.random((120, 400, 400), "f4"), chunks=(1, 100, 100))""",
    "events": NUMPY
    + """
import os, pyarrow, pyarrow.parquet
for number in range(300):
    os.makedirs(day := f"{path}/day={number // 10:02}", exist_ok=True)
    rows = random.randrange(3000, 12_000)
    columns = {f"c{column}": rng.integers(0, 16 << column * 3, rows) for column in range(8)}
    pyarrow.parquet.write_table(pyarrow.table(columns), f"{day}/part-{random.getrandbits(32):08x}.parquet")""",
    "sympy": PACKAGE.format("sympy"),
    "torch": PACKAGE.format("torch"),
}


class Program(NamedTuple):
    description: str
    file: str
    command: list[str]
    maps: bool = False
    forks: bool = False


class Read(NamedTuple):
    process: str
    file: str
    offset: int
    length: int


def python(code: str) -> list[str]:
    return [sys.executable, "-c", PRELUDE + code]


def shell(code: str) -> list[str]:
    return ["sh", "-c", code, "sh"]


HDF5 = "import h5py; file = h5py.File(path)\n"
VIDEO = "import av; film = av.open(path)\n"
SCENE = "import rasterio; scene = rasterio.open(path)\n"
MODEL = "import safetensors; model = safetensors.safe_open(path, 'numpy', backend='pread')\n"
ZIP = "import zipfile; archive = zipfile.ZipFile(path); names = archive.namelist()\n"
ZARR = """import zarr; zarr.config.set({"async.concurrency": 1, "threading.max_workers": 1})
array = zarr.open_array(path, mode="r")
"""
MEMMAP = "import numpy; tokens = numpy.memmap(path, 'u2', 'r')\n"
LOADER = """import glob, itertools, multiprocessing, torch
class Images(torch.utils.data.Dataset):
    paths = sorted(glob.glob(path + "/*/*.jpg"))
    def __len__(self): return len(self.paths)
    def __getitem__(self, index): return len(open(self.paths[index], "rb").read())
torch.manual_seed(1); multiprocessing.set_start_method("fork")
"""
SPARK = """import subprocess
sys.path.append({perf!r}); from spark_jobs import libraries
jars = libraries("ffi/java/tests/spark4.xml")
opens = [f"--add-opens=java.base/{{name}}=ALL-UNNAMED" for name in ("java.nio", "sun.nio.ch")]
settings = "master=local[1]", "ui.enabled=false", "driver.host=127.0.0.1", "driver.bindAddress=127.0.0.1"
java = ["java", "-XX:TieredStopAtLevel=1", *opens, *(f"-Dspark.{{setting}}" for setting in settings), "-cp", f"{{jars}}/*"]
subprocess.run([*java, {job!r}], input=f"select sum(c3), sum(c6), sum(c7) from parquet.`{{path}}`", text=True, check=True)
""".format(perf=str(PROJECT / "perf/python"), job=str(PROJECT / "perf/spark/Sql.java"))

PROGRAMS = {
    "tuning/sha256sum": Program("sha256sum reads a log", "server.log", ["sha256sum"]),
    "tuning/tar-list": Program("tar lists 600 members", "images.tar", ["tar", "tf"]),
    "tuning/zip-shuffled": Program(
        "zipfile reads 1,500 members, shuffled",
        "images.zip",
        python(ZIP + "random.shuffle(names)\nfor name in names: archive.read(name)"),
    ),
    "tuning/hdf5-series": Program(
        "h5py reads one point of 450 grids", "climate.h5", python(HDF5 + "file['flat'][:, 200, 200]")
    ),
    "tuning/parquet-pyarrow": Program(
        "pyarrow scans 3 of 16 columns",
        "sales.parquet",
        python(
            "import pyarrow.parquet; file = pyarrow.parquet.ParquetFile(path, pre_buffer=False)\n"
            "for group in range(file.num_row_groups): file.read_row_group(group, ['c2', 'c7', 'c12'], False)"
        ),
    ),
    "tuning/sqlite-lookups": Program(
        "SQLite finds 40 rows by their keys",
        "shop.sqlite",
        python(
            "import sqlite3; db = sqlite3.connect(path)\n"
            "for key in random.sample(range(150_000), 40):\n"
            "    db.execute('select * from orders where id = ?', [key]).fetchall()"
        ),
    ),
    "tuning/video-start": Program(
        "FFmpeg reads the first two seconds",
        "film.mp4",
        python(VIDEO + "for _ in zip(range(50), film.demux()): pass"),
    ),
    "tuning/geotiff-window": Program(
        "GDAL reads a window of 2,000 by 2,000 pixels",
        "scene.tif",
        python(SCENE + "scene.read(1, window=((3000, 5000), (3000, 5000)))"),
    ),
    "tuning/safetensors-all": Program(
        "safetensors reads all tensors",
        "model.safetensors",
        python(MODEL + "for name in model.keys(): model.get_tensor(name)"),
    ),
    "tuning/zarr-series": Program(
        "zarr reads one point of 120 grids", "ocean.zarr", python(ZARR + "array[:, 250, 250]")
    ),
    "tuning/dataloader-epoch": Program(
        "a DataLoader with 4 workers reads 3,000 images, shuffled",
        "images",
        python(LOADER + "list(torch.utils.data.DataLoader(Images(), 32, shuffle=True, num_workers=4))"),
        forks=True,
    ),
    "tuning/import-sympy": Program("Python imports SymPy", "sympy", python("import sympy")),
    "tuning/parquet-table": Program(
        "pyarrow reads a table of 300 files in 30 directories",
        "events",
        python(
            "import pyarrow.dataset\n"
            "for fragment in pyarrow.dataset.dataset(path).get_fragments(): fragment.to_table(use_threads=False)"
        ),
    ),
    "tuning/memmap-batches": Program(
        "numpy.memmap reads 2,000 random runs of 1,024 tokens",
        "tokens.bin",
        python(MEMMAP + "for at in random.sample(range(len(tokens) - 1024), 2000): tokens[at : at + 1024].sum()"),
        maps=True,
    ),
    "held-out/zarr-region": Program(
        "zarr reads a region of 100 grids", "ocean.zarr", python(ZARR + "array[10:110, 50:250, 120:380]")
    ),
    "held-out/dataloader-half": Program(
        "a DataLoader with 8 workers reads half of 3,000 images, shuffled",
        "images",
        python(
            LOADER
            + "list(torch.utils.data.DataLoader(Images(), 16, sampler=random.sample(range(3000), 1500), num_workers=8))"
        ),
        forks=True,
    ),
    "held-out/import-torch": Program("Python imports PyTorch", "torch", python("import torch")),
    "held-out/parquet-spark": Program("Spark sums 3 of 8 columns in 300 files", "events", python(SPARK)),
    "held-out/memmap-rows": Program(
        "numpy.memmap reads 20 random rows of 2 KiB, and sums 64 MiB",
        "tokens.bin",
        python(
            MEMMAP + "rows = tokens.reshape(-1, 1024)\n"
            "rows[random.sample(range(len(rows)), 20)].sum(); rows[100_000:132_768].sum()"
        ),
        maps=True,
    ),
    "held-out/tac": Program(
        "tac reads the last 200,000 lines of a log", "server.log", shell('tac "$1" | head -200000')
    ),
    "held-out/tarfile-names": Program(
        "tarfile lists 800 members of very different sizes",
        "photos.tar",
        python("import tarfile; tarfile.open(path).getnames()"),
    ),
    "held-out/unzip-some": Program("unzip tests every tenth member", "images.zip", shell('unzip -t "$1" "*0.jpg"')),
    "held-out/hdf5-chunks": Program(
        "h5py reads a region of 400 chunked grids", "climate.h5", python(HDF5 + "file['chunked'][:, 50:150, 20:80]")
    ),
    "held-out/parquet-duckdb": Program(
        "DuckDB sums 2 of 16 columns",
        "sales.parquet",
        python(
            "import duckdb; duckdb.sql('set threads = 1')\n"
            "duckdb.execute('select sum(c4), sum(c14) from read_parquet(?)', [path]).fetchall()"
        ),
    ),
    "held-out/sqlite-index": Program(
        "SQLite reads the rows of 20 customers through an index",
        "shop.sqlite",
        shell('sqlite3 "$1" "select sum(length(hex(note))) from orders where customer between 100 and 119"'),
    ),
    "held-out/video-thumbnails": Program(
        "FFmpeg decodes a frame every three seconds",
        "film.mp4",
        python(VIDEO + "for second in range(0, 60, 3): film.seek(second * av.time_base); next(film.decode())"),
    ),
    "held-out/geotiff-points": Program(
        "GDAL samples 60 random points",
        "scene.tif",
        python(SCENE + "list(scene.sample((random.randrange(102400), -random.randrange(102400)) for _ in range(60)))"),
    ),
    "held-out/safetensors-stage": Program(
        "safetensors reads 6 of 24 layers",
        "model.safetensors",
        python(
            MODEL + "for layer in range(6, 12):\n"
            "    for name in 'norm', 'attention', 'mlp': model.get_tensor(f'layers.{layer}.{name}')"
        ),
    ),
}
CALL = re.compile(r"(\d+) +(\w+)\((\w+)(?:<([^>]*)>)?,.*?(\d*)\) += (\d+)(?:<(.*)>)?$")
# The first 60 bytes of a request: its header, and the handle, offset and length of a FUSE_READ.
FUSE_REQUEST, FUSE_READ = struct.Struct("<4xI40xQI"), 15


def parse(log: str, forks: bool) -> Iterator[Read]:
    """The reads in the output of strace."""
    positions: dict[tuple[str, str], int] = {}
    for match in filter(None, map(CALL.match, log.splitlines())):
        thread, call, descriptor, file, last_argument, result, opened = match.groups()
        process = thread if forks else ""
        if call == "openat":
            positions[opened, result] = 0
        elif call == "lseek":
            positions[file, descriptor] = int(result)
        elif call == "pread64":
            yield Read(process, file, int(last_argument), int(result))
        else:
            offset = positions.get((file, descriptor), 0)
            positions[file, descriptor] = offset + int(result)
            yield Read(process, file, offset, int(result))


def reads_of_calls(program: Program, top: Path, log: Path) -> list[Read]:
    strace = "strace --follow-forks --seccomp-bpf --successful-only -y -s0 --trace=openat,lseek,read,pread64".split()
    subprocess.run([*strace, "-o", log, *program.command, top], cwd=log.parent, stdout=subprocess.DEVNULL, check=True)
    reads = parse(log.read_text(), program.forks)
    return [read for read in reads if read.length > 0 and Path(read.file or "").is_relative_to(top)]


def reads_of_kernel(program: Program, file: Path, log: Path) -> list[Read]:
    store, mount = MemoryBucket(0), log.parent / "mount"
    store.fill([(file.name, memoryview(bytes(file.stat().st_size)))])
    mount.mkdir()
    with served(store) as bucket, citius_local(log.parent, 1024) as local:
        local.mount("/lake", bucket)
        strace = f"strace --follow-forks --successful-only -xx -s{FUSE_REQUEST.size} --trace=read -P /dev/fuse".split()
        with subprocess.Popen([*strace, "-o", log, local.program, "--quiet", "fuse", mount]) as server:
            try:
                while not mount.is_mount():
                    assert server.poll() is None, "the mount has failed"
                    time.sleep(0.1)
                subprocess.run([*program.command, mount / "lake" / file.name], check=True)
            finally:
                subprocess.run(["fusermount3", "-u", mount], check=False)
    requests = (bytes.fromhex(text.replace("\\x", "")) for text in re.findall('read\\(\\d+, "(.*?)"', log.read_text()))
    fields = (FUSE_REQUEST.unpack(request) for request in requests if len(request) == FUSE_REQUEST.size)
    return [Read("", str(file), offset, length) for opcode, offset, length in fields if opcode == FUSE_READ]


def record(program: Program, folder: Path) -> Iterator[str]:
    """The lines of a trace."""
    if not (folder / program.file).exists():
        subprocess.run([*python(FILES[program.file]), folder / program.file], check=True)
    top = (folder / program.file).resolve()
    reads = (reads_of_kernel if program.maps else reads_of_calls)(
        program, top, Path(tempfile.mkdtemp(dir=folder), "log")
    )
    extensions = {Path(read.file).suffix for read in reads}
    files = [file for file in [top, *top.rglob("*")] if file.is_file() and file.suffix in extensions]
    files.sort(key=lambda file: (file.parent, file.name))
    yield f"# {program.description}"
    yield from ["kernel"] * program.maps
    for directory, names in itertools.groupby(files, lambda file: file.parent):
        yield from [f"directory /{directory.relative_to(top.parent)}/"] * top.is_dir()
        yield from (f"file {file.name} {file.stat().st_size}" for file in names)
    numbers, processes = {str(file): number for number, file in enumerate(files)}, defaultdict[str, list[Read]](list)
    for read in reads:
        processes[read.process].append(read)
    for index, own in enumerate(processes.values()):
        yield from ["process"] * (index > 0)
        for file, in_file in itertools.groupby(own, lambda read: read.file):
            yield f"open {numbers[file]}"
            pairs = itertools.pairwise([Read("", file, 0, 0), *in_file])
            steps = ((read.offset - last.offset - last.length, read.length) for last, read in pairs)
            yield from (f"{skip} {length} {len(list(equal))}" for (skip, length), equal in itertools.groupby(steps))


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        for name in sys.argv[1:] or PROGRAMS:
            (TRACES / f"{name}.txt").write_text("".join(f"{line}\n" for line in record(PROGRAMS[name], Path(folder))))


if __name__ == "__main__":
    main()
