"""Times the commands that are jobs, beside a release in which the command did the work itself.

python3 perf/python/jobs.py BINARY_BEFORE BINARY_NOW
"""

import contextlib
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROUNDS = 5
COMMANDS = {
    "`load`, 1 file": "load /data/few/0",
    "`load`, 5,000 files of 4 KiB": "load /data/many",
    "`free`, the same": "free /data/many",
    "`cp -r`, 100 files of 4 KiB": "cp -r -f /data/few /",
    "`cp`, 64 MiB to another mount": "cp -f /data/large /",
}


@contextlib.contextmanager
def cluster(binary, data):
    """Runs `citius local`, and yields a function that returns the milliseconds of a command."""
    with tempfile.TemporaryDirectory() as home:
        env = {**os.environ, "CITIUS_HOME": home, "CITIUS_KEEP_MEMORY": "0"}
        flags = ["--listen=127.0.0.1:0", "--memory=1GiB", "--shards=1", f"--mount=/data={data}"]

        def timed(command):
            start = time.perf_counter()
            subprocess.run([binary, "--quiet", *command.split()], env=env, check=True)
            return (time.perf_counter() - start) * 1000

        with subprocess.Popen([binary, "local", *flags], env=env, stdout=subprocess.PIPE) as server:
            try:
                server.stdout.readline()
                yield timed
            finally:
                server.terminate()


def main():
    with tempfile.TemporaryDirectory() as data:
        for name, count in [("few", 100), ("many", 5000)]:
            Path(data, name).mkdir()
            for number in range(count):
                Path(data, name, str(number)).write_bytes(bytes(4096))
        Path(data, "large").write_bytes(bytes(64 << 20))
        with cluster(sys.argv[1], data) as before, cluster(sys.argv[2], data) as now:
            rounds = [[(before(command), now(command)) for command in COMMANDS.values()] for _ in range(ROUNDS)]
    print("| command | before, ms | as a job, ms |\n|---|---|---|")
    for name, *pairs in zip(COMMANDS, *rounds, strict=True):
        sides = zip(*pairs, strict=True)
        cells = [f"{statistics.median(ms):.0f} ({min(ms):.0f} to {max(ms):.0f})" for ms in sides]
        print(f"| {name} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
