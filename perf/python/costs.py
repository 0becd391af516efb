"""Counts what a piece of work costs the master and the bucket. The tests of all interfaces share these budgets."""

import contextlib
import multiprocessing
import os
import random
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path
from unittest import mock

import servers

# Of 1,000 files each.
DIRECTORIES = 100 if os.environ.get("CITIUS_LONG") else 2
# Polls for recalls, heartbeats and reports make 9 to 12 calls a second, however many files are read.
BACKGROUND_CALLS_PER_SECOND = 16


@dataclass
class Cost:
    log_entries: int
    # To the master.
    calls: int
    # To the bucket, and those of them that read content.
    requests: int = 0
    fetches: int = 0
    seconds: float = 0

    def own_calls(self) -> float:
        """The calls without those that an idle cluster would have made meanwhile."""
        return self.calls - BACKGROUND_CALLS_PER_SECOND * self.seconds


def cost_meter(cluster: servers.Citius, *store_counters) -> Callable[[Callable], Cost]:
    """Returns a function that runs another, and returns the cost."""
    token, address = (cluster.home / "token").read_text().strip(), cluster.json("cluster")["endpoints"]["http"]

    def totals() -> list[int]:
        request = urllib.request.Request(f"http://{address}/metrics", headers={"Authorization": f"Bearer {token}"})
        values = dict(line.rsplit(" ", 1) for line in urllib.request.urlopen(request).read().decode().splitlines())
        of_master = [int(values[f"citius_master_{name}_total"]) for name in ("log_entries", "rpc_requests")]
        return of_master + [counter.value for counter in store_counters]

    def measure(work: Callable) -> Cost:
        began, before = time.monotonic(), totals()
        work()
        return Cost(*(after - earlier for after, earlier in zip(totals(), before)), seconds=time.monotonic() - began)

    return measure


@dataclass
class Lake:
    """A cluster with a distant bucket at /lake, whose metadata does not expire during a test."""

    cluster: servers.Citius
    direct: servers.Bucket
    cost: Callable[[Callable], Cost]
    _delayed_max: Synchronized

    def requests_at_once(self, work: Callable) -> int:
        """The most requests that wait for the bucket at the same time."""
        self._delayed_max.value = 0
        work()
        return self._delayed_max.value


@contextlib.contextmanager
def lake(folder: Path, *flags: str, delay: float = 0.005) -> Iterator[Lake]:
    counters = {name: multiprocessing.Value("q") for name in ("requests", "fetches")}
    gauges = {name: multiprocessing.Value("q") for name in ("delayed", "delayed_max")}
    with (
        mock.patch.dict(os.environ),
        servers.seaweedfs(folder) as direct,
        servers.delayed(direct, delay, **counters, **gauges) as distant,
        servers.citius_local(folder, 256, "--shards=1", "--hugepage-pool=false", *flags) as cluster,
    ):
        cluster.mount("/lake", distant)
        yield Lake(cluster, direct, cost_meter(cluster, *counters.values()), gauges["delayed_max"])


def check_epoch(lake: Lake, list_names: Callable, read: Callable, exists: Callable) -> None:
    """Fills /lake/set. An interface then lists it, reads its cached files in any order, and looks for their sidecars.

    The functions take paths within /lake/set.
    """
    local, files = lake.cluster.home.parent / "set", 1000 * DIRECTORIES
    for number in range(files):
        (local / str(number // 1000)).mkdir(parents=True, exist_ok=True)
        (local / f"{number // 1000}/{number}").write_text(f"{number:>1000}")
    lake.cluster.run("cp", "-r", f"file:{local}", "/lake/set")
    lake.cluster.run("load", "/lake/set")

    def epoch() -> None:
        paths = [f"{directory}/{name}" for directory in range(DIRECTORIES) for name in list_names(str(directory))]
        for path in random.Random(1).sample(paths, files):
            assert int(read(path)) == int(Path(path).name) and not exists(f"{path}.json")

    cost = lake.cost(epoch)
    print(cost)
    assert cost.own_calls() <= 0.02 * files and cost.requests <= 3 + cost.seconds // 10 and cost.fetches == 0, cost
