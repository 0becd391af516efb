"""Programs that know nothing of Citius but its URLs: NumPy, pandas, pyarrow, DuckDB, zarr and dask."""

import dask.array
import dask.dataframe
import duckdb
import fsspec
import numpy
import pandas
import pyarrow
import pyarrow.csv
import pyarrow.dataset
import pyarrow.fs
import pyarrow.parquet
import pytest
import zarr


@pytest.fixture
def url(server, folder):
    return f"citius://{server.address}{folder}"


@pytest.fixture
def frame():
    chance = numpy.random.default_rng(1)
    count = 100_000
    return pandas.DataFrame(
        {
            "key": numpy.arange(count),
            "group": chance.choice(["a", "b", "c"], count),
            "value": chance.random(count),
        }
    )


def test_numpy_saves_and_loads(client, folder):
    array = numpy.random.default_rng(1).random((1000, 100))
    with client.open(f"{folder}/x.npy", "wb") as file:
        numpy.save(file, array)
    with client.open(f"{folder}/x.npy") as file:
        assert (numpy.load(file) == array).all()
    with client.open(f"{folder}/x.npz", "wb") as file:
        numpy.savez(file, array=array)
    with client.open(f"{folder}/x.npz") as file:
        assert (numpy.load(file)["array"] == array).all()


@pytest.mark.parametrize("form", ["parquet", "csv", "json", "pickle", "feather"])
def test_pandas_writes_and_reads(url, frame, form):
    path = f"{url}/new/x.{form}"
    if form == "csv":
        frame.to_csv(path, index=False)
    else:
        getattr(frame, f"to_{form}")(path)
    found = getattr(pandas, f"read_{form}")(path)
    pandas.testing.assert_frame_equal(found, frame, check_exact=False, rtol=1e-6)


def test_pyarrow_writes_and_reads_a_dataset(url, frame):
    table = pyarrow.Table.from_pandas(frame)
    fs, path = fsspec.url_to_fs(f"{url}/table")
    pyarrow.dataset.write_dataset(table, path, format="parquet", partitioning=["group"], filesystem=fs)
    dataset = pyarrow.dataset.dataset(path, partitioning=["group"], filesystem=fs)
    assert len(dataset.files) == 3
    selected = dataset.to_table(filter=pyarrow.dataset.field("group") == "b", columns=["key"])
    assert selected["key"].to_pylist() == frame.key[frame.group == "b"].to_list()
    pyarrow.parquet.write_to_dataset(table, f"{path}2", partition_cols=["group"], filesystem=fs)
    assert pyarrow.parquet.read_table(f"{path}2", filesystem=fs).num_rows == len(frame)


def test_pyarrow_reads_mapped_memory(client, folder, frame):
    table = pyarrow.Table.from_pandas(frame)
    with client.open(f"{folder}/x.arrow", "wb") as file, pyarrow.ipc.new_file(file, table.schema) as writer:
        writer.write_table(table)
    before = pyarrow.total_allocated_bytes()
    with client.open(f"{folder}/x.arrow") as file:
        found = pyarrow.ipc.open_file(pyarrow.py_buffer(file.map())).read_all()
    assert pyarrow.total_allocated_bytes() - before < 10_000
    assert found.equals(table)


def test_duckdb_queries_and_writes(url, frame):
    frame.to_parquet(f"{url}/x.parquet")
    fs, path = fsspec.url_to_fs(url)
    with duckdb.connect() as database:
        database.register_filesystem(fs)
        query = f"SELECT sum(key) FROM 'citius://{path}/*.parquet' WHERE \"group\" = 'a'"
        assert database.execute(query).fetchall()[0][0] == frame.key[frame.group == "a"].sum()
        for limit in [10, 20]:
            database.execute(
                f"COPY (SELECT * FROM frame LIMIT {limit}) TO 'citius://{path}/y.parquet' (FORMAT parquet)"
            )
            assert pandas.read_parquet(f"{url}/y.parquet").equals(frame[:limit])


def test_zarr_stores_an_array(url):
    array = numpy.random.default_rng(1).random((300, 300))
    stored = zarr.create_array(f"{url}/x.zarr", shape=array.shape, chunks=(100, 100), dtype=array.dtype)
    stored[:] = array
    stored[5, 5] = array[5, 5] = 7
    found = zarr.open_array(f"{url}/x.zarr", mode="r")
    assert (found[50:250, 5] == array[50:250, 5]).all()
    assert (found[:] == array).all()


def test_dask_writes_and_reads(url, frame):
    dask.dataframe.from_pandas(frame, npartitions=4).to_parquet(f"{url}/x.parquet")
    found = dask.dataframe.read_parquet(f"{url}/x.parquet")
    assert found.npartitions == 4
    sums = found.groupby("group").key.sum().compute()
    assert sums.to_dict() == frame.groupby("group").key.sum().to_dict()
    lines = dask.dataframe.from_pandas(frame, npartitions=3).to_csv(f"{url}/csv/*.csv", index=False)
    assert len(lines) == 3
    assert len(dask.dataframe.read_csv(f"{url}/csv/*.csv", blocksize=500_000)) == len(frame)
