#!/usr/bin/env python3
"""Runs DLIO's unet3d workload on the POSIX mount and on tmpfs, in turns. CITIUS_BIN names the program. Needs root.

    perf/python/dlio.py DLIO_BENCHMARK [--rounds 3] [--files 84] [--file-mb 36]

DLIO_BENCHMARK is the program of the package dlio-benchmark 2.0. The workload is `unet3d_a100` with fewer and smaller files, two readers,
two epochs and no checkpoint. The files lie in a bucket 20 ms away, and are in Citius' cache.
"""

import argparse
import json
import statistics
import subprocess
from contextlib import ExitStack
from pathlib import Path

from mount import STORE_DELAY, Rig, drop_caches


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", metavar="DLIO_BENCHMARK")
    for name, default in {"rounds": 3, "files": 84, "file-mb": 36}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.set_defaults(sync_interval=None)
    options = parser.parse_args()
    with ExitStack() as stack:
        rig, length = Rig(stack, options, 2 * options.files * options.file_mb, STORE_DELAY), options.file_mb * 1_000_000

        def run(top: Path, *more: str) -> None:
            data = [
                f"data_folder={top}",
                f"num_files_train={options.files}",
                f"record_length={length}",
                f"record_length_stdev={length // 2}",
            ]
            settings = [
                *(f"dataset.{it}" for it in data),
                "reader.read_threads=2",
                "train.epochs=2",
                "workflow.checkpoint=False",
                *more,
            ]
            flags = [f"++workload.{it}" for it in [*settings, f"output.folder={rig.folder}/dlio"]]
            done = subprocess.run(
                [options.program, "workload=unet3d_a100", *flags], cwd=rig.folder, capture_output=True, text=True
            )
            assert done.returncode == 0, done.stderr

        def utilisation(top: Path) -> float:
            drop_caches()
            run(top)
            return json.loads((rig.folder / "dlio/summary.json").read_text())["metric"]["train_au_mean_percentage"]

        run(rig.tmpfs, "workflow.generate_data=True", "workflow.train=False")
        rig.upload()
        top = rig.mount("citius")
        rounds = [(utilisation(top), utilisation(rig.tmpfs)) for _ in range(options.rounds)]
        for own, base in rounds:
            print(f"accelerator utilisation: {own:.2f}% on the mount, {base:.2f}% on tmpfs")
        print(f"median ratio: {statistics.median(own / base for own, base in rounds):.3f}")


if __name__ == "__main__":
    main()
