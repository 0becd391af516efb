"""Read-ahead for pyarrow's scans of Parquet files.

pyarrow reads many column chunks from S3 at once, but reads a Python file one chunk at a time, so each chunk would wait
for the under-store. After a slow read, this module uses the footer to find out which columns are being read, and has
the workers fetch those columns in the following row groups.

The client's own read-ahead cannot do that, because it sees only offsets and does not know the footer.
"""

import bisect
import posixpath
import time

from citius import _citius

MAGIC, TRAILER_BYTES = b"PAR1", 8
# A read that takes this long, besides the time to copy it, has waited for an under-store.
WAIT_SECONDS_MIN, COPIED_BYTES_PER_SECOND = 0.008, 200e6
# The limits of read-ahead. This much is fetched in vain if a filter skips the next row groups.
ROW_GROUPS_AHEAD_MAX, BYTES_AHEAD_MAX = 16, 64 << 20
# Ranges with a gap of up to this size are merged, because pyarrow reads across such gaps too.
HOLE_BYTES_MAX = 8192
# A file with more column chunks gets no read-ahead, because walking its footer would cost more than it saves.
CHUNKS_MAX = 50_000
# Reads in a directory count as one scan until none of them has been slow for this many seconds.
SCAN_TIMEOUT = 1.0


class Scan:
    """The columns that are read from the files of a directory. Threads may race here, which costs only a fetch."""

    last: Scan | None = None

    def __init__(self, directory: str):
        self.directory, self.waited_at = directory, 0.0
        self.columns: frozenset[int] = frozenset()

    @classmethod
    def running_in(cls, directory: str) -> Scan | None:
        scan = cls.last
        return (
            scan if scan and scan.directory == directory and time.monotonic() < scan.waited_at + SCAN_TIMEOUT else None
        )


class ArrowReader:
    """Reads a file of any format for pyarrow."""

    def __init__(self, reader: _citius.Reader, path: str):
        self._reader, self._directory, self._size = reader, posixpath.dirname(path), reader.size()
        # The sorted (start, end, row group, column) of each column chunk. Empty if the file is not Parquet.
        self._chunks: list[tuple[int, int, int, int]] | None = None
        self._requested: set[int] = set()
        self._scan: Scan | None = None

    def read(self, offset: int, length: int):
        """Reads into a buffer from pyarrow's memory pool, whose pages are already faulted in."""
        import pyarrow

        end = max(offset, min(offset + length, self._size))
        is_inner, buffer = 0 < offset and end < self._size - TRAILER_BYTES, pyarrow.allocate_buffer(end - offset)
        self._scan = self._scan or Scan.running_in(self._directory)
        if is_inner and self._scan:
            self._fetch_ahead(self._scan, offset, end)
        began = time.monotonic()
        self._reader.read_into(memoryview(buffer).cast("B"), offset)
        if time.monotonic() - began >= WAIT_SECONDS_MIN + len(buffer) / COPIED_BYTES_PER_SECOND:
            self._scan = Scan.last = self._scan or Scan.running_in(self._directory) or Scan(self._directory)
            self._scan.waited_at = time.monotonic()
        return buffer

    def _fetch_ahead(self, scan: Scan, start: int, end: int) -> None:
        if self._chunks is None:
            self._chunks = self._read_footer()
        first, last = bisect.bisect(self._chunks, (start,)), bisect.bisect(self._chunks, (end,))
        if first == last:
            return
        scan.columns |= {column for *_, column in self._chunks[first:last]}
        ranges: list[tuple[int, int]] = []
        room, last_group = BYTES_AHEAD_MAX, self._chunks[last - 1][2] + ROW_GROUPS_AHEAD_MAX
        for start, end, group, column in self._chunks[last:]:
            if group > last_group or room <= 0:
                break
            if column in scan.columns:
                room -= end - start
                if start not in self._requested:
                    self._requested.add(start)
                    ranges.append(
                        (ranges.pop()[0] if ranges and start - ranges[-1][1] <= HOLE_BYTES_MAX else start, end)
                    )
        self._reader.read_ahead(ranges)

    def _read_footer(self) -> list[tuple[int, int, int, int]]:
        (trailer,) = self._reader.read_ranges([(self._size - TRAILER_BYTES, TRAILER_BYTES)])
        length = int.from_bytes(trailer[:4], "little") + TRAILER_BYTES
        if trailer[4:] != MAGIC or length > self._size:
            return []
        import pyarrow.parquet

        (footer,) = self._reader.read_ranges([(self._size - length, length)])
        try:
            metadata = pyarrow.parquet.read_metadata(pyarrow.BufferReader(footer))
        except pyarrow.ArrowException, OSError:
            return []
        # Skip files with encrypted columns, which are recognized by a signature at the end of the footer.
        is_plain = metadata.serialized_size == length - TRAILER_BYTES
        if not is_plain or metadata.num_row_groups * metadata.num_columns > CHUNKS_MAX:
            return []
        chunks = []
        for group in range(metadata.num_row_groups):
            for column, chunk in enumerate(map(metadata.row_group(group).column, range(metadata.num_columns))):
                start = chunk.dictionary_page_offset or chunk.data_page_offset
                chunks.append((start, start + chunk.total_compressed_size, group, column))
        return sorted(chunk for chunk in chunks if 0 < chunk[0] < chunk[1] <= self._size)
