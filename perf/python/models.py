#!/usr/bin/env python3
"""Measures `from_pretrained` and the first use of the model: through the mount, and from huggingface_hub's own warm cache
on tmpfs. It needs transformers and PyTorch, and downloads the model twice. CITIUS_BIN names the program."""

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

import torch
import transformers
from servers import citius_local

ROUNDS = 21


def seconds_to_load(name: str, **options) -> float:
    began = time.monotonic()
    with torch.inference_mode():
        transformers.AutoModel.from_pretrained(name, **options)(torch.tensor([[1, 2, 3]]))
    return time.monotonic() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", help="a text model, such as distilbert/distilgpt2")
    model = parser.parse_args().model
    transformers.logging.disable_progress_bar()
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm") as top,
        citius_local(Path(top), 2048, "--mount=/hub=hf://") as cluster,
    ):
        mount = subprocess.Popen([cluster.program, "fuse", f"{top}/mount"])
        try:
            while mount.poll() is None and not os.path.ismount(f"{top}/mount"):
                time.sleep(0.1)
            cluster.run("load", f"/hub/{model}/*.safetensors", f"/hub/{model}/config.json")
            seconds_to_load(model, cache_dir=top)
            ways = {
                "the mount": lambda: seconds_to_load(f"{top}/mount/hub/{model}"),
                "its cache": lambda: seconds_to_load(model, cache_dir=top),
                "its cache, offline": lambda: seconds_to_load(model, cache_dir=top, local_files_only=True),
            }
            rounds = [[way() for way in ways.values()] for _ in range(ROUNDS)]
        finally:
            mount.terminate()
            mount.wait()
    print("| from | first, ms | median, ms |\n|---|--:|--:|")
    for name, seconds in zip(ways, zip(*rounds)):
        print(f"| {name} | {seconds[0] * 1000:.0f} | {statistics.median(seconds) * 1000:.0f} |")


if __name__ == "__main__":
    main()
