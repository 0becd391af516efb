"""`glob` lists only the names that can match, and finds what fsspec's own `glob` finds."""

import asyncio
import sys
from pathlib import Path

import fsspec
import pytest
from pyarrow.fs import S3FileSystem

import citius
from conftest import Server

sys.path.append(str(Path(__file__).resolve().parents[3] / "perf/python"))
import costs

LONG = "l" * 250
FILES = ["a", "a b", "a-b", "a.", "a0", "a00", "a1", "ab", "b", "d-x", "d0/x", "d1/x", "d1/y/x1", "d1/y/z", "d1/yy"]
FILES += ["e/f/g", "x[1]", "x1", "é", "éa", "\ud7ff1", "\ue0001", "`\U0010ffffz", LONG, f"{LONG}x"]
PATTERNS = [
    "*",
    "a*",
    "a?",
    "a *",
    "a0*",
    "a.*",
    "a[0-9]*",
    "b*",
    "c*",
    "d*",
    "d*/",
    "d*/x",
    "d*/y*",
    "d?/y/x*",
    "d1*/**",
]
PATTERNS += ["d*/**/x*", "**/x*", "*/y/z", "d1/**", "e[!x]f/**", "e[!x]f/g*/**", "x[[]1]", "x[1]", "é*", "\ue000*", "a"]
PATTERNS += [f"{LONG}*", f"{LONG * 9}*", "a/b*", "missing/a*", "a\n*", "a\0*", "a\udc80*", ".*", "..*", " *"]


def test_results_are_those_of_fsspec(client: citius.Client, folder: str) -> None:
    fs, async_fs = fsspec.filesystem("citius"), fsspec.filesystem("citius", asynchronous=True)
    fs.pipe({f"{folder}/{name}": b"x" for name in FILES})
    for pattern in [f"{folder}/{pattern}" for pattern in PATTERNS] + ["/tes*", f"citius://{folder}/d1/../a*"]:
        for options in [{}, {"detail": True}, {"maxdepth": 1}, {"withdirs": False}]:
            expected = fsspec.AbstractFileSystem.glob(fs, pattern, **options)
            assert fs.glob(pattern, **options) == expected, (pattern, options)
            assert asyncio.run(async_fs._glob(pattern, **options)) == expected, (pattern, options)


@pytest.mark.parametrize("count", [499, 500, 501, 2600])
def test_a_prefix_with_many_names(client: citius.Client, server: Server, count: int) -> None:
    directory = server.other / f"glob-{count}"
    directory.mkdir()
    names = [f"m{number:04}" for number in range(count)]
    for name in ["l", *names, "n"]:
        (directory / name).touch()
    assert [Path(info.path).name for info in client.list(f"/other/{directory.name}", prefix="m")] == names


def test_a_fixed_beginning_spares_the_bucket_the_other_directories(tmp_path: Path) -> None:
    with costs.lake(tmp_path) as lake:
        address, token = [(lake.cluster.home / name).read_text().strip() for name in ("endpoint", "token")]
        fs = fsspec.filesystem("citius", address=address, token=token)
        bucket = lake.direct
        direct = S3FileSystem(
            endpoint_override=bucket.endpoint, access_key=bucket.key, secret_key=bucket.secret, region=bucket.region
        )
        for day in range(40):
            with direct.open_output_stream(f"{bucket.name}/logs/day{day:02}/part-0") as file:
                file.write(b"x")
        found: list[str] = []
        cost = lake.cost(lambda: found.extend(fs.glob("/lake/logs/day07*/part-*")))
        assert found == ["/lake/logs/day07/part-0"]
        assert cost.requests <= 5 and cost.own_calls() <= 10, cost
