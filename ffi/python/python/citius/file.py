"""Open files as Python file objects."""

import io
import os

from citius import _citius

# The length of a range that ends with its file.
TO_THE_END = 2**63 - 1


class File(io.RawIOBase):
    """A file open for reading or for writing, without a buffer.

    A file open for reading stays at the version that it has read first, even if the file is replaced. Use `io.BufferedReader` to
    read a few bytes at a time.

    A file being written becomes visible when it is closed, as a whole, and replaces an existing one. If a `with` block ends by an
    exception, the file is discarded.
    """

    _reader: _citius.Reader | None = None
    _writer: _citius.Writer | None = None

    def __init__(
        self, client: _citius.Client, path: str, mode: str = "rb", *, autocommit: bool = True, write_type: str | None = None
    ):
        super().__init__()
        self.name = path
        self.mode = mode
        self._position = 0
        self._autocommit = autocommit
        match mode:
            case "rb":
                self._reader = client.open_reader(path)
            case "wb":
                self._writer = client.create(path, overwrite=True, write_type=write_type)
            case "xb":
                self._writer = client.create(path, overwrite=False, write_type=write_type)
            case _:
                raise ValueError(f"cannot open {path} in mode {mode!r}: use 'rb', 'wb' or 'xb'")

    def __repr__(self) -> str:
        return f"<citius.File {self.name} in mode {self.mode!r}>"

    def __exit__(self, kind, error, traceback) -> None:
        if kind is not None and self._writer is not None:
            self.discard()
        self.close()

    def readable(self) -> bool:
        return self._reader is not None

    def writable(self) -> bool:
        return self._writer is not None

    def seekable(self) -> bool:
        return self._reader is not None

    @property
    def size(self) -> int:
        """Length in bytes; for a file being written, the number of bytes so far."""
        return self._position if self._writer is not None else self._open_reader().size()

    def info(self) -> _citius.FileInfo:
        """Metadata of the version that is read."""
        return self._open_reader().info()

    def map(self) -> _citius.MappedFile:
        """The whole file as read-only memory, which is not copied and which all processes of the machine share.

        `memoryview`, `numpy.frombuffer`, `pyarrow.py_buffer` and `torch.frombuffer` accept it. The memory stays valid as long as
        any of their results exists, also after the file is closed or deleted.

        Raises OSError with ENOTSUP if no worker runs on this machine; read the file instead.
        """
        return self._open_reader().map()

    def readinto(self, buffer) -> int:
        count = self._open_reader().read_into(buffer, self._position)
        self._position += count
        return count

    def read(self, size: int | None = -1) -> bytes:
        if size is None or size < 0:
            return self.readall()
        return self._read(size)

    def readall(self) -> bytes:
        return self._read(TO_THE_END)

    def tell(self) -> int:
        self._check_open()
        return self._position

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        reader = self._open_reader()
        match whence:
            case os.SEEK_SET:
                position = offset
            case os.SEEK_CUR:
                position = self._position + offset
            case os.SEEK_END:
                position = reader.size() + offset
            case _:
                raise ValueError(f"invalid whence {whence}: use 0, 1 or 2")
        if position < 0:
            raise ValueError(f"negative seek position {position}")
        self._position = position
        return position

    def write(self, data) -> int:
        """Appends all of `data`, and returns its length in bytes."""
        self._check_open()
        if self._writer is None:
            raise io.UnsupportedOperation("the file is open for reading")
        count = self._writer.write(data)
        self._position += count
        return count

    def close(self) -> None:
        """Closes the file. One that was written is complete in its under-store, and visible, when this returns."""
        if self.closed:
            return
        try:
            if self._writer is not None and self._autocommit:
                self._writer.close()
        finally:
            self._reader = None
            super().close()

    def commit(self) -> None:
        """Makes a file visible that was opened with `autocommit=False`. fsspec calls this at the end of a transaction."""
        if self._writer is not None:
            self._writer.close()

    def discard(self) -> None:
        """Discards what was written. An existing file stays as it was."""
        if self._writer is not None:
            self._writer.discard()
        self.close()

    def _read(self, size: int) -> bytes:
        (data,) = self._open_reader().read_ranges([(self._position, size)])
        self._position += len(data)
        return data

    def _open_reader(self) -> _citius.Reader:
        self._check_open()
        if self._reader is None:
            raise io.UnsupportedOperation("the file is open for writing")
        return self._reader

    def _check_open(self) -> None:
        if self.closed:
            raise ValueError("I/O operation on closed file")
