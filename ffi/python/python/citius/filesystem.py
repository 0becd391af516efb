"""The fsspec file system for `citius://` URLs.

Programs do not import this module: fsspec finds it by the entry point of the package.
"""

import errno
import io
from collections import defaultdict
from datetime import datetime, timezone

from fsspec import AbstractFileSystem
from fsspec.utils import stringify_path

from citius.client import Client
from citius.file import TO_THE_END, File
from citius.url import SCHEME, split_url

# Small reads are answered from a buffer of this size.
BUFFER_BYTES = 64 << 10


class CitiusFileSystem(AbstractFileSystem):
    """Files of a Citius cluster. `address`, `token` and `timeout` are those of `citius.Client`, `write_type` that of its `open`.

    Nothing is cached here: metadata comes from the master, which caches that of the under-stores.
    """

    protocol = "citius"
    root_marker = "/"

    def __init__(self, address=None, token=None, timeout=None, write_type=None, **storage_options):
        super().__init__(**storage_options)
        self.address = address
        self.write_type = write_type
        self.client = Client(address, token, timeout=timeout)

    @classmethod
    def _strip_protocol(cls, path):
        if isinstance(path, list):
            return [cls._strip_protocol(each) for each in path]
        return "/" + split_url(stringify_path(path))[1].strip("/")

    @staticmethod
    def _get_kwargs_from_urls(path):
        address, _ = split_url(stringify_path(path))
        return {"address": address} if address else {}

    def unstrip_protocol(self, name):
        address = split_url(self.address)[0] if self.address and self.address.startswith(SCHEME) else self.address
        return f"{SCHEME}{address or ''}{self._strip_protocol(name)}"

    # Metadata

    def info(self, path, **kwargs):
        return _entry(self.client.stat(self._strip_protocol(path)))

    def ls(self, path, detail=True, **kwargs):
        path = self._strip_protocol(path)
        try:
            entries = [_entry(info) for info in self.client.list(path)]
        except NotADirectoryError:
            entries = [self.info(path)]
        return entries if detail else [entry["name"] for entry in entries]

    def exists(self, path, **kwargs):
        return self._type(path) is not None

    def isfile(self, path):
        return self._type(path) == "file"

    def isdir(self, path):
        return self._type(path) == "directory"

    def _type(self, path):
        """The type of an entry, or None if there is none. Other failures are raised."""
        try:
            return self.info(path)["type"]
        except (FileNotFoundError, NotADirectoryError):
            return None

    def modified(self, path):
        return datetime.fromtimestamp(self.info(path)["mtime"], timezone.utc)

    def created(self, path):
        """The time at which the current content was written, because files are replaced and never changed."""
        return self.modified(path)

    def checksum(self, path):
        """The version of a file as a number. It changes whenever the file is replaced."""
        version = self.info(path)["version"]
        return int(version, 16) if version else super().checksum(path)

    def chmod(self, path, mode):
        self.client.chmod(self._strip_protocol(path), mode)

    # Content

    def _open(self, path, mode="rb", block_size=None, autocommit=True, cache_options=None, **kwargs):
        file = File(self.client, path, mode, autocommit=autocommit, write_type=self.write_type)
        return BufferedFile(file) if file.readable() else file

    def cat_file(self, path, start=None, end=None, **kwargs):
        reader = self.client.open_reader(self._strip_protocol(path))
        (data,) = reader.read_ranges([_range(reader, start, end)])
        return data

    def cat_ranges(self, paths, starts, ends, max_gap=None, on_error="return", **kwargs):
        """Reads all ranges of a file in parallel."""
        if not isinstance(paths, list):
            raise TypeError("paths must be a list")
        starts = starts if isinstance(starts, list) else [starts] * len(paths)
        ends = ends if isinstance(ends, list) else [ends] * len(paths)
        if not len(paths) == len(starts) == len(ends):
            raise ValueError("paths, starts and ends must have the same length")
        indexes_by_path = defaultdict(list)
        for index, path in enumerate(paths):
            indexes_by_path[path].append(index)
        results = [None] * len(paths)
        for path, indexes in indexes_by_path.items():
            try:
                reader = self.client.open_reader(self._strip_protocol(path))
                parts = reader.read_ranges([_range(reader, starts[index], ends[index]) for index in indexes])
            except Exception as error:
                if on_error != "return":
                    raise
                parts = [error] * len(indexes)
            for index, part in zip(indexes, parts):
                results[index] = part
        return results

    def pipe_file(self, path, value, mode="overwrite", **kwargs):
        with self._open(self._strip_protocol(path), "xb" if mode == "create" else "wb") as file:
            file.write(value)

    def cp_file(self, path1, path2, **kwargs):
        source, target = self._strip_protocol(path1), self._strip_protocol(path2)
        if self.isdir(source):
            self.makedirs(target, exist_ok=True)
        else:
            self.client.copy(source, target, overwrite=True)

    # Directories

    def mkdir(self, path, create_parents=True, **kwargs):
        path = self._strip_protocol(path)
        if create_parents and path != self.root_marker:
            self.client.mkdir(self._parent(path), parents=True)
        self.client.mkdir(path)

    def makedirs(self, path, exist_ok=False):
        if exist_ok:
            self.client.mkdir(self._strip_protocol(path), parents=True)
        else:
            self.mkdir(path)

    def rmdir(self, path):
        if not self.isdir(path):
            # Raises FileNotFoundError if there is nothing.
            self.info(path)
            raise NotADirectoryError(errno.ENOTDIR, f"{path} is a file")
        self.client.delete(self._strip_protocol(path))

    def rm_file(self, path):
        self.client.delete(self._strip_protocol(path))

    def rm(self, path, recursive=False, maxdepth=None):
        if maxdepth is not None:
            return super().rm(path, recursive=recursive, maxdepth=maxdepth)
        for each in self.expand_path(path):
            self.client.delete(each, recursive=recursive)

    def mv(self, path1, path2, recursive=False, maxdepth=None, **kwargs):
        """Renames a file or directory atomically. Between mounts, and for patterns and lists, copies and deletes."""
        if isinstance(path1, str) and isinstance(path2, str) and maxdepth is None and self.exists(path1):
            source, target = self._strip_protocol(path1), self._strip_protocol(path2)
            if path2.endswith("/") or self.isdir(target):
                target = f"{target.rstrip('/')}/{source.rsplit('/', 1)[1]}"
            if source == target:
                return
            self.client.mkdir(self._parent(target), parents=True)
            try:
                self.client.rename(source, target, overwrite=True)
                return
            except OSError as error:
                if error.errno != errno.EXDEV:
                    raise
            recursive = recursive or self.isdir(source)
        super().mv(path1, path2, recursive=recursive, maxdepth=maxdepth, **kwargs)


class BufferedFile(io.BufferedReader):
    """A file open for reading, with a buffer for small reads."""

    def __init__(self, file: File):
        super().__init__(file, BUFFER_BYTES)

    @property
    def size(self) -> int:
        """Length in bytes."""
        return self.raw.size

    def map(self):
        """The whole file as read-only memory; see `citius.File.map`."""
        return self.raw.map()


def _entry(info):
    attributes = {"owner": info.owner, "group": info.group, "mode": info.mode, "atime": info.accessed}
    return {
        "name": info.path,
        "size": info.size,
        "type": "directory" if info.is_directory else "file",
        "mtime": info.modified,
        "version": info.version,
        **{name: value for name, value in attributes.items() if value is not None},
    }


def _range(reader, start, end):
    """Offset and length of a range that is given like a Python slice."""
    if (start or 0) < 0 or (end or 0) < 0:
        start, end, _ = slice(start, end).indices(reader.size())
    start = start or 0
    return start, TO_THE_END if end is None else max(0, end - start)
