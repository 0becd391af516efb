"""Records the reads of real programs in one file each, for `citius-perf read-ahead`.

    python3 perf/python/record_traces.py [NAME...]

Needs strace, tar, unzip, sqlite3, 2 GB in TMPDIR, and `pip install av duckdb h5py numpy pyarrow rasterio safetensors`.
The files are made up, and the programs are run with one thread. strace cannot see the page faults of a mapping.

A trace has a comment, the length of the file, and a line for each series of equal reads: the distance from the end of
the previous read, the length, and the number of reads.
"""

import itertools
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

TRACES = Path(__file__).resolve().parents[1] / "traces"
PRELUDE = "import random, sys; random.seed(1); path = sys.argv[1]\n"
NUMPY = "import numpy; rng = numpy.random.default_rng(1)\n"

# The Python code that writes each file.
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
}


class Program(NamedTuple):
    description: str
    file: str
    command: list[str]


def python(code: str) -> list[str]:
    return [sys.executable, "-c", PRELUDE + code]


def shell(code: str) -> list[str]:
    return ["sh", "-c", code, "sh"]


HDF5 = "import h5py; file = h5py.File(path)\n"
VIDEO = "import av; film = av.open(path)\n"
SCENE = "import rasterio; scene = rasterio.open(path)\n"
MODEL = "import safetensors; model = safetensors.safe_open(path, 'numpy', backend='pread')\n"
ZIP = "import zipfile; archive = zipfile.ZipFile(path); names = archive.namelist()\n"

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
CALL = re.compile(r"\d+ +(\w+)\(([^,]+),.*?(\d*)\) += (\d+)$")


def parse(log: str) -> Iterator[tuple[int, int]]:
    """The offset and length of each read in the output of strace."""
    positions: dict[str, int] = {}
    for match in filter(None, map(CALL.match, log.splitlines())):
        call, descriptor, last_argument, result = match.groups()
        if call == "openat":
            positions[result] = 0
        elif call == "lseek":
            positions[descriptor] = int(result)
        elif call == "pread64":
            yield int(last_argument), int(result)
        else:
            offset = positions.get(descriptor, 0)
            positions[descriptor] = offset + int(result)
            yield offset, int(result)


def record(program: Program, folder: Path) -> str:
    file, log = folder / program.file, folder / "strace.log"
    if not file.exists():
        subprocess.run([*python(FILES[program.file]), file], check=True)
    strace = "strace --follow-forks --seccomp-bpf --successful-only -s0 --trace=openat,lseek,read,pread64".split()
    subprocess.run([*strace, "-P", file, "-o", log, *program.command, file], stdout=subprocess.DEVNULL, check=True)
    reads = [(0, 0), *(read for read in parse(log.read_text()) if read[1] > 0)]
    steps = ((offset - sum(previous), length) for previous, (offset, length) in itertools.pairwise(reads))
    lines = (f"{skip} {length} {len(list(equal))}\n" for (skip, length), equal in itertools.groupby(steps))
    return f"# {program.description}\n{file.stat().st_size}\n{''.join(lines)}"


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        for name in sys.argv[1:] or PROGRAMS:
            (TRACES / f"{name}.txt").write_text(record(PROGRAMS[name], Path(folder)))


if __name__ == "__main__":
    main()
