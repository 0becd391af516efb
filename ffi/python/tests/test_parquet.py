"""The read-ahead for pyarrow, with every read taken for one that has waited."""

from unittest.mock import Mock

import fsspec
import pyarrow
import pyarrow.parquet
import pytest

from citius import parquet


@pytest.fixture(autouse=True)
def distant(monkeypatch):
    monkeypatch.setattr(parquet, "WAIT_SECONDS_MIN", -1)


def test_a_scan_has_its_own_columns_fetched_in_later_row_groups(client, folder):
    table, path = pyarrow.table({name: range(40_000) for name in "abcde"}), f"{folder}/table"
    with client.open(path, "wb") as file:
        pyarrow.parquet.write_table(table, file, row_group_size=10_000)
    with fsspec.filesystem("citius").open(path) as file:
        reader = file.raw._reader = Mock(wraps=file.raw._reader)
        scanned = pyarrow.parquet.ParquetFile(file)
        assert scanned.read_row_group(0, ["b", "d"]) == table.select(["b", "d"]).slice(0, 10_000)
    chunks = [scanned.metadata.row_group(group).column(column) for group in range(4) for column in (1, 3)]
    wanted = [(it.dictionary_page_offset, it.dictionary_page_offset + it.total_compressed_size) for it in chunks]
    fetched = sorted(part for call in reader.read_ahead.call_args_list for part in call.args[0])
    assert fetched in (wanted[1:], wanted[2:])


def test_other_files_are_only_read(client, folder):
    for end in b"text", b"PAR1", b"\0\0\0\0PAR1":
        content = b"plain text " * 10 + end
        client.write_files([(f"{folder}/text", content)])
        with client.open(f"{folder}/text") as file:
            stream = pyarrow.PythonFile(file, "r")
            assert b"".join(stream.read_buffer(7).to_pybytes() for _ in range(20)) == content
