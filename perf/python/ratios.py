#!/usr/bin/env python3
"""Measures the Python package beside what Python programs do without Citius, in one run, interleaved.

    pip install ./ffi/python numpy pillow s3fs safetensors torch
    cargo build --release -p citius
    CITIUS_BIN=target/release/citius perf/python/ratios.py [--only NAME] [--rounds 5] [--scale 1]

map          The sum of a NumPy array of 2 GiB over file.map(), and over np.memmap of the same file in the page cache.
safetensors  A checkpoint of 4 GiB, from its URL until PyTorch has all tensors, beside s3fs with the format's own library.
dataloader   50,000 JPEG images of 100 KB in random order through a DataLoader with 2 workers, beside s3fs and a folder in the
             page cache: once decoded, and once as their bytes. Each round reads a new random sample.

Each measurement is a new process. Files are cached in Citius. It needs 16 GiB of memory.
"""

import argparse
import io
import multiprocessing
import os
import random
import statistics
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

import numpy
import s3fs
import safetensors.torch
import torch
from PIL import Image
from servers import Bucket, Citius, citius_local, seaweedfs

import citius
import citius.safetensors

ARRAY_BYTES = 2 << 30
TENSORS, TENSOR_BYTES = 256, 16 << 20
IMAGES, IMAGE_BYTES, IMAGES_PER_ROUND, BATCH = 50_000, 100_000, 3_200, 64
# The usual size in ImageNet.
IMAGE_SHAPE = (375, 500, 3)

# Of one measurement: `seconds`, a `digest` of what was read, and further figures.
Figures = dict[str, float]


def interleave(sides: dict[str, Callable[[], Figures]], rounds: int) -> list[dict[str, Figures]]:
    """Measures all sides in each round, with the same seed. Each round starts with another side."""
    results, names = [], list(sides)
    for seed in range(rounds):
        result = {}
        for name in names:
            with ProcessPoolExecutor(1, multiprocessing.get_context("fork"), random.seed, (seed,)) as process:
                result[name] = process.submit(sides[name]).result()
        assert len({figures["digest"] for figures in result.values()}) == 1, f"the sides read different data: {result}"
        results.append(result)
        names.append(names.pop(0))
    return results


def report(name: str, results: list[dict[str, Figures]], ours: str, baseline: str, figure: str = "seconds") -> None:
    ratios = [result[baseline][figure] / result[ours][figure] for result in results]
    seconds = [
        f"{side} {statistics.median(result[side][figure] for result in results):.3f} s" for side in [ours, baseline]
    ]
    print(
        f"| {name} | {' | '.join(seconds)} | {statistics.median(ratios):.2f} | {min(ratios):.2f} to {max(ratios):.2f} |",
        flush=True,
    )


def s3(bucket: Bucket) -> s3fs.S3FileSystem:
    """fsspec keeps one instance in each process."""
    return s3fs.S3FileSystem(endpoint_url=bucket.endpoint, key=bucket.key, secret=bucket.secret)


def upload_and_load(server: Citius, source: Path) -> None:
    server.run("cp", "--recursive", f"file:{source}", "/s3")
    server.run("load", f"/s3/{source.name}")
    os.sync()


# --- python.map


def private_kib() -> int:
    """Memory of this process besides the pages that all processes share: its heap and its page tables."""
    lines = Path("/proc/self/status").read_text().splitlines()
    return sum(int(line.split()[1]) for line in lines if line.startswith(("RssAnon", "VmPTE")))


def sum_array(path: str | Path) -> Figures:
    before, began = private_kib(), time.perf_counter()
    if isinstance(path, Path):
        numbers = numpy.memmap(path, dtype=numpy.int64, mode="r")
    else:
        numbers = numpy.frombuffer(citius.connect().open(path).map(), dtype=numpy.int64)
    mapped = time.perf_counter()
    digest = int(numbers.sum())
    ended = time.perf_counter()
    return {"seconds": ended - mapped, "with_map": ended - began, "digest": digest, "kib": private_kib() - before}


def measure_map(server: Citius, bucket: Bucket, folder: Path, rounds: int, scale: float) -> None:
    numpy.random.default_rng(1).integers(0, 1 << 30, int(ARRAY_BYTES * scale) // 8).tofile(folder / "array")
    upload_and_load(server, folder / "array")
    results = interleave(
        {"citius": partial(sum_array, "/s3/array"), "local": partial(sum_array, folder / "array")}, rounds
    )
    report("python.map", results, "citius", "local")
    report("python.map, with the time to map", results, "citius", "local", "with_map")
    mib = [f"{side} {max(result[side]['kib'] for result in results) / 1024:.1f} MiB" for side in ["citius", "local"]]
    print(f"| python.map, memory of a further process | {' | '.join(mib)} | | |")


# --- python.safetensors


def load_checkpoint(bucket: Bucket | None) -> Figures:
    began = time.perf_counter()
    if bucket:
        tensors = safetensors.torch.load(s3(bucket).cat_file(f"{bucket.name}/model"))
    else:
        tensors = citius.safetensors.load("citius:///s3/model")
    return {"seconds": time.perf_counter() - began, "digest": sum(int(tensor[-1]) for tensor in tensors.values())}


def measure_safetensors(server: Citius, bucket: Bucket, folder: Path, rounds: int, scale: float) -> None:
    weights = numpy.random.default_rng(1).integers(0, 1 << 30, TENSOR_BYTES // 4, dtype=numpy.int32)
    numbers = range(int(TENSORS * scale))
    safetensors.torch.save_file(
        {f"layer.{number}": torch.from_numpy(weights + number) for number in numbers}, folder / "model"
    )
    upload_and_load(server, folder / "model")
    (folder / "model").unlink()
    results = interleave({"citius": partial(load_checkpoint, None), "s3fs": partial(load_checkpoint, bucket)}, rounds)
    report("python.safetensors", results, "citius", "s3fs")


# --- python.dataloader


class Images(torch.utils.data.Dataset):
    """Images by their names. `read` returns the contents for a list of names."""

    def __init__(self, read: Callable[[list[str]], list[bytes]], is_decoded: bool):
        self.read, self.is_decoded = read, is_decoded

    def __getitems__(self, names: list[str]) -> list[torch.Tensor]:
        return [torch.from_numpy(self.array(content)) for content in self.read(names)]

    def array(self, content: bytes) -> numpy.ndarray:
        if self.is_decoded:
            return numpy.array(Image.open(io.BytesIO(content)).crop((0, 0, 224, 224)))
        return numpy.frombuffer(content, dtype=numpy.uint8).copy()


def load_images(side: str, bucket: Bucket, folder: Path, names: list[str], is_decoded: bool) -> Figures:
    client = citius.connect()
    read = {
        "citius open": lambda batch: [client.open(f"/s3/{name}").read() for name in batch],
        "citius read_files": lambda batch: client.read_files([f"/s3/{name}" for name in batch]),
        # The fastest way of s3fs: all requests of a batch at the same time.
        "s3fs": lambda batch: s3(bucket).cat_ranges([f"{bucket.name}/{name}" for name in batch], None, None),
        "local": lambda batch: [(folder / name).read_bytes() for name in batch],
    }[side]
    # Without decoding, a round would be too short.
    sample = random.sample(names, min(len(names), IMAGES_PER_ROUND * (1 if is_decoded else 2)))
    batches = iter(torch.utils.data.DataLoader(Images(read, is_decoded), BATCH, sampler=sample, num_workers=2))
    # The time starts when both workers have connected.
    next(batches), next(batches)
    began, digest = time.perf_counter(), 0
    for batch in batches:
        digest += int(batch.flatten(1)[:, -1].sum())
        ended = time.perf_counter()
    return {"seconds": ended - began, "digest": digest}


def jpeg() -> bytes:
    """An image of nearly IMAGE_BYTES."""
    image = Image.fromarray(numpy.random.default_rng(1).integers(0, 96, IMAGE_SHAPE, dtype=numpy.uint8))
    for quality in range(95, 0, -1):
        image.save(file := io.BytesIO(), "JPEG", quality=quality)
        if file.tell() < IMAGE_BYTES:
            break
    return file.getvalue()


def measure_dataloader(server: Citius, bucket: Bucket, folder: Path, rounds: int, scale: float) -> None:
    names, image = [f"images/{number // 1000}/{number}.jpg" for number in range(int(IMAGES * scale))], jpeg()
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        # Decoders ignore bytes after the end of the image.
        (folder / name).write_bytes(image + random.randbytes(IMAGE_BYTES - len(image)))
    upload_and_load(server, folder / "images")
    for name in names:
        (folder / name).read_bytes()
    ours, baselines = ["citius open", "citius read_files"], ["s3fs", "local"]
    for title, is_decoded in [("python.dataloader, decoded", True), ("python.dataloader, bytes", False)]:
        sides = {side: partial(load_images, side, bucket, folder, names, is_decoded) for side in ours + baselines}
        results = interleave(sides, rounds)
        for baseline in baselines:
            for side in ours:
                report(title, results, side, baseline)


def main() -> None:
    measurements = {"map": measure_map, "safetensors": measure_safetensors, "dataloader": measure_dataloader}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=measurements, action="append", help="measurement to run; can be repeated")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--scale", type=float, default=1, help="factor for the size of the data, such as 0.1")
    arguments = parser.parse_args()
    print("| ratio | Citius | baseline | times as fast, median | range |\n|---|---|---|---|---|", flush=True)
    for name in arguments.only or measurements:
        with (
            tempfile.TemporaryDirectory() as folder,
            seaweedfs(Path(folder)) as bucket,
            citius_local(Path(folder), 256 + int(6500 * arguments.scale)) as server,
        ):
            server.mount("/s3", bucket)
            measurements[name](server, bucket, Path(folder), arguments.rounds, arguments.scale)


if __name__ == "__main__":
    main()
