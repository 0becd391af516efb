# The Python package: its tests, fsspec's, and pandas, pyarrow, DuckDB, zarr and dask on a server.

needs() {
    need_environment python ffi/python/tests/requirements.txt
}

run() {
    run_package_tests --numprocesses 4 --dist worksteal ffi/python/tests
}
