"""A deliberate close publishes a file and a failure discards it, whatever wraps it."""

import asyncio
import contextlib
import gzip
import io

import fsspec
import pandas
import pyarrow.fs
import pytest

# Each opens a path for writing, and has what to write.
OPENERS = {
    "raw": (lambda fs, path: fs.client.open(path, "wb"), b"new"),
    "buffered": (lambda fs, path: io.BufferedWriter(fs.client.open(path, "wb")), b"new"),
    "text": (lambda fs, path: fs.open(path, "w"), "new"),
    "compressed": (lambda fs, path: fs.open(path, "wb", compression="gzip"), b"new"),
    "compressed text": (lambda fs, path: fs.open(path, "w", compression="gzip"), "new"),
}
BLOCKS = {
    **OPENERS,
    "fsspec.open": (lambda fs, path: fsspec.open(f"citius://{path}", "wb"), b"new"),
    "fsspec.open of compressed text": (
        lambda fs, path: fsspec.open(f"citius://{path}", "w", compression="gzip"),
        "new",
    ),
}

pytestmark = pytest.mark.filterwarnings("error")


@pytest.fixture
def fs(server):
    return fsspec.filesystem("citius")


@pytest.fixture
def path(fs, folder):
    fs.pipe_file(f"{folder}/x", b"old")
    return f"{folder}/x"


def content(fs, path):
    data = fs.cat_file(path)
    return gzip.decompress(data) if data.startswith(b"\x1f\x8b") else data


@pytest.mark.parametrize("opener, data", BLOCKS.values(), ids=BLOCKS)
def test_block_publishes_unless_it_fails(fs, path, opener, data):
    with pytest.raises(KeyboardInterrupt), opener(fs, path) as file:
        file.write(data)
        raise KeyboardInterrupt
    assert content(fs, path) == b"old"
    with opener(fs, path) as file:
        file.write(data)
    assert content(fs, path) == b"new"


def test_zip_archive_is_published_by_the_close_of_its_file(fs, path):
    with fs.open(path, "wb") as file:
        archive = fsspec.filesystem("zip", fo=file, mode="w")
        archive.pipe_file("a", b"new")
        archive.close()
    assert fsspec.filesystem("zip", fo=f"citius://{path}").cat_file("a") == b"new"


def test_close_in_a_handler_publishes_unless_the_program_fails(fs, path):
    with pytest.warns(RuntimeWarning, match="commit"), pytest.raises(ZeroDivisionError):
        file = fs.open(path, "w")
        try:
            file.write(f"{1 / 0}")
        finally:
            file.close()
    with pytest.warns(RuntimeWarning, match="commit"), pytest.raises(ZeroDivisionError):
        file = fs.open(path, "w")
        try:
            file.write(f"{1 / 0}")
        except ArithmeticError:
            file.close()
            raise
    assert content(fs, path) == b"old"
    file, lines = fs.open(path, "w"), iter("new")
    try:
        while True:
            file.write(next(lines))
    except StopIteration:
        file.close()
    assert content(fs, path) == b"new"


@pytest.mark.parametrize("cache", ["simplecache", "filecache"])
def test_cache_uploads_only_after_a_deliberate_close(fs, path, cache):
    url = f"{cache}::citius://{path}"
    with pytest.raises(ZeroDivisionError), fsspec.open(url, "w") as file:
        file.write(f"{1 / 0}")
    with pytest.raises(ZeroDivisionError), fsspec.open_files([url], "wb") as (file,):
        file.write(b"%d" % (1 / 0))
    with pytest.warns(RuntimeWarning, match="discarded"), pytest.raises(ZeroDivisionError):
        file = fsspec.open(url, "wb").open()
        try:
            file.write(b"%d" % (1 / 0))
        finally:
            file.close()
    assert content(fs, path) == b"old"
    with pytest.raises(KeyboardInterrupt):
        try:
            raise KeyboardInterrupt
        finally:
            with fsspec.open(url, "wb") as file:
                file.write(b"checkpoint")
    assert content(fs, path) == b"checkpoint"


def test_failing_program_can_still_publish(fs, folder):
    class Checkpoint:
        def __del__(self):
            fs.write_text(f"{folder}/finalizer", "whole")

    log = fs.open(f"{folder}/log", "wb")
    with pytest.raises(KeyboardInterrupt):
        try:
            raise KeyboardInterrupt
        finally:
            fs.write_text(f"{folder}/checkpoint", "whole")
            log.write(b"whole")
            log.commit()
    Checkpoint()
    assert list(fs.cat(f"{folder}/*").values()) == 3 * [b"whole"]


def test_failed_asynchronous_block_discards(fs, path):
    async def write():
        async with contextlib.AsyncExitStack() as stack:
            stack.enter_context(fs.open(path, "w")).write("new")
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        asyncio.run(write())
    assert content(fs, path) == b"old"


def test_transaction_leaves_out_a_failed_block(fs, path):
    with fs.transaction, contextlib.suppress(ZeroDivisionError), fs.open(path, "w") as file:
        file.write("new")
        raise ZeroDivisionError
    assert content(fs, path) == b"old"


def test_failure_of_pandas_leaves_the_old_file(fs, path):
    class Unprintable:
        def __str__(self):
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        pandas.DataFrame({"a": ["first", Unprintable()]}).to_csv(f"citius://{path}", chunksize=1)
    assert content(fs, path) == b"old"


@pytest.mark.parametrize(
    "options", [{"buffer_size": 100}, {"compression": "gzip"}, {"buffer_size": 100, "compression": "gzip"}], ids=str
)
def test_closed_stream_of_arrow_is_published(fs, path, options):
    arrow = pyarrow.fs.PyFileSystem(pyarrow.fs.FSSpecHandler(fs))
    stream = arrow.open_output_stream(path, **options)
    stream.write(b"new")
    stream.close()
    assert content(fs, path) == b"new"


def test_block_decides_if_a_wrapper_is_collected_in_it(fs, path):
    with pytest.raises(KeyError), fs.open(path, "wb") as file:
        pyarrow.CompressedOutputStream(file, "gzip").write(b"half")
        raise KeyError
    assert content(fs, path) == b"old"
    with fs.open(path, "wb") as file:
        pyarrow.CompressedOutputStream(file, "gzip").write(b"new")
    assert content(fs, path) == b"new"
