"""The fsspec file system for `citius://` URLs.

Programs do not import this module: fsspec finds it by the entry point of the package.
"""

import copy
import errno
import functools
import glob
import io
import os
import posixpath
import shutil
import time
import uuid
from collections import defaultdict
from contextlib import contextmanager, suppress
from datetime import datetime, UTC

from fsspec import AbstractFileSystem
from fsspec.callbacks import DEFAULT_CALLBACK
from fsspec.compression import compr
from fsspec.config import apply_config
from fsspec.core import get_compression
from fsspec.implementations.local import LocalFileSystem
from fsspec.spec import AbstractBufferedFile
from fsspec.utils import isfilelike, stringify_path

from citius import _citius, bulk, headers, overlap, selection
from citius.client import Client, NamespaceClient, user_or_environment
from citius.closing import Reason, reason_of_upload
from citius.file import TO_THE_END, File, report_discarded
from citius.url import SCHEME, ambiguous, check_address, is_store_uri, possible_directory, split_url

# Small reads are answered from a buffer of this size.
BUFFER_BYTES = 64 << 10
# Smaller reads of pyarrow go through that buffer too.
ARROW_READ_BYTES_MIN = 8 << 10


class _CachedByUser(type(AbstractFileSystem)):  # type: ignore[misc]
    """fsspec caches, compares and pickles instances by their arguments, so a user from the environment must become one."""

    def __call__(cls, *args, **kwargs):
        if (user := user_or_environment(apply_config(cls, kwargs).get("acts_for"))) is not None:
            kwargs["acts_for"] = user
        return super().__call__(*args, **kwargs)


class CitiusFileSystem(AbstractFileSystem, metaclass=_CachedByUser):
    """Files of a Citius cluster. `address`, `token`, `timeout` and `acts_for` are those of `citius.Client`, `write_type` that of its `open`.

    With `asynchronous=True` it also has the coroutines of fsspec. Nothing is cached here: the client caches metadata, under leases.
    """

    protocol = "citius"
    root_marker = "/"

    def __new__(cls, *args, asynchronous=False, **kwargs):
        if asynchronous and cls is CitiusFileSystem:
            from citius.async_filesystem import AsyncCitiusFileSystem

            return super().__new__(AsyncCitiusFileSystem)
        return super().__new__(cls)

    def __init__(
        self,
        address=None,
        token=None,
        timeout=None,
        write_type=None,
        *,
        acts_for=None,
        _directory=None,
        **storage_options,
    ):
        headers.refuse(storage_options, "a file system")
        super().__init__(**storage_options)
        self.address = address
        self.write_type = write_type
        self.client = NamespaceClient(address, token, timeout=timeout, acts_for=acts_for)
        # fsspec calls these on the class to find the file system of a URL, and on an instance to use a path. Only the instance can
        # tell whether the address is its own.
        self._strip_protocol = self._own_path
        self._parent = lambda path: posixpath.dirname(self._own_path(path))
        if _directory is not None:
            self._own_path(f"{SCHEME}{_directory}/...")

    @classmethod
    def _strip_protocol(cls, path):
        if isinstance(path, list):
            return [cls._strip_protocol(each) for each in path]
        address, path = _parse(path)
        return path if address is None else PathOfServer(path, address)

    def _own_path(self, path):
        if isinstance(path, list):
            return [self._own_path(each) for each in path]
        if is_store_uri(text := stringify_path(path)):
            # Such a text may still be a pattern.
            with suppress(UnicodeEncodeError):
                path = self.client.resolve(text)
        address, path = _parse(path)
        if address is None:
            return path
        if ":" in address:
            check_address(address, path, self.client.address)
        elif not self.isdir(f"/{address}"):
            raise ambiguous(SCHEME + path[1:])
        return path

    def _for_reading(self, path):
        """Resolves the URI of a store for a call that changes nothing, which saves a call to the master."""
        if selection.is_list(path):
            return [self._for_reading(each) for each in path]
        if is_store_uri(text := stringify_path(path)):
            with suppress(UnicodeEncodeError):
                return self.client._resolve_for_reading(text)
        return path

    @staticmethod
    def _get_kwargs_from_urls(path):
        address, _ = _parse(path)
        return {} if address is None else {"address" if ":" in address else "_directory": address}

    def unstrip_protocol(self, name):
        address = split_url(self.address)[0] if self.address and self.address.startswith(SCHEME) else self.address
        return f"{SCHEME}{address or ''}{self._strip_protocol(name)}"

    # Metadata

    def info(self, path, **kwargs):
        return _entry(self.client.stat(self._strip_protocol(self._for_reading(path))))

    def ls(self, path, detail=True, *, _search: bulk.Search | None = None, **kwargs):
        path = self._strip_protocol(self._for_reading(path))
        try:
            entries = [_entry(info) for info in (_search.entries if _search else self.client.list)(path)]
        except NotADirectoryError:
            entries = [self.info(path)]
        return entries if detail else [entry["name"] for entry in entries]

    def sizes(self, paths):
        return [info.size for info in bulk.checked(self._stat_all([self._for_reading(path) for path in paths]))]

    def _stat_all(self, paths) -> list:
        """The `FileInfo` or the exception for each path."""
        return _citius.Bulk(self.client).stat([self._strip_protocol(path) for path in paths])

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
        except FileNotFoundError, NotADirectoryError:
            return None

    def walk(self, path, maxdepth=None, topdown=True, on_error=None, **kwargs):
        """By default only missing directories are left out. After another failure, a copy would lack files without an error."""
        return super().walk(path, maxdepth, topdown, on_error or _raise_unless_missing, **kwargs)

    def find(self, path, maxdepth=None, withdirs=False, detail=False, **kwargs):
        """Announces a whole tree, so that the master lists it with one request for each thousand objects."""
        if maxdepth is None:
            kwargs.setdefault("_search", bulk.Search(self.client, top=self._strip_protocol(path)))
        return super().find(path, maxdepth, withdirs, detail, **kwargs)

    def glob(self, path, maxdepth=None, **kwargs):
        """Lists only the names that begin as the pattern does. fsspec passes `_search` on to each `ls`."""
        search = bulk.Search(self.client, selection.name_prefixes(self._strip_protocol(path)))
        return super().glob(stringify_path(path), maxdepth, _search=search, **kwargs)

    def tree(self, path="/", *args, **kwargs):
        return super().tree(stringify_path(path), *args, **kwargs)

    def expand_path(self, path, recursive=False, maxdepth=None, **kwargs):
        return selection.expand(self, path, recursive, maxdepth)

    def modified(self, path):
        return datetime.fromtimestamp(self.info(path)["mtime"], UTC)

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

    def open(self, path, mode="rb", block_size=None, cache_options=None, compression=None, **kwargs):
        if mode in ("r", "rb", "rt"):
            path = self._for_reading(path)
        # For text, fsspec calls this method again.
        if compression is None or "r" in mode or "b" not in mode:
            return super().open(path, mode, block_size, cache_options, compression, **kwargs)
        compression = get_compression(self._strip_protocol(path), compression)
        file = super().open(path, mode, block_size, cache_options, **kwargs)
        return file if compression is None else CompressedFile(file, compr[compression](file, mode="w"))

    def _open(self, path, mode="rb", block_size=None, autocommit=True, cache_options=None, **kwargs):
        properties = [] if mode == "rb" else headers.properties_of(kwargs)
        file = File(self.client, path, mode, autocommit=autocommit, write_type=self.write_type, properties=properties)
        if file.writable():
            return file
        # `blockcache::` opens files like this, and then puts its own cache into them.
        if kwargs.get("cache_type") == "none" and "size" in kwargs:
            return CacheableFile(self, file, block_size)
        return BufferedFile(file)

    def cat_file(self, path, start=None, end=None, **kwargs):
        reader = self.client.open_reader(self._strip_protocol(self._for_reading(path)))
        (data,) = reader.read_ranges([_range(reader, start, end)])
        return data

    def cat(self, path, recursive=False, on_error="raise", *, maxdepth=None, start=None, end=None, **kwargs):
        path = self._for_reading(path)
        paths = self.expand_path(path, recursive, maxdepth)
        if not selection.is_list(path) and paths == [self._strip_protocol(path)]:
            return self.cat_file(paths[0], start, end)
        results = self._read_slices({each: [(start, end)] for each in paths}, raises=on_error == "raise")
        contents = {each: data for each, (data,) in zip(paths, results)}
        return {each: data for each, data in contents.items() if on_error == "return" or isinstance(data, bytes)}

    def _read_slices(self, slices_by_path: dict, raises: bool) -> list[list]:
        """The slices of each file. Unless it `raises`, each slice of a file that has failed is the exception."""
        files = [(self._strip_protocol(self._for_reading(path)), slices) for path, slices in slices_by_path.items()]
        if len(files) == 1:
            # A reader saves a copy of the bytes.
            ((path, slices),) = files
            try:
                reader = self.client.open_reader(path)
                return [reader.read_ranges([_range(reader, start, end) for start, end in slices])]
            except OSError as error:
                if raises:
                    raise
                return [[error] * len(slices)]
        results = _citius.Bulk(self.client).read(files, raises)
        if raises:
            return bulk.checked(results)
        return [each if isinstance(each, list) else [each] * len(slices) for each, (_, slices) in zip(results, files)]

    def cat_ranges(self, paths, starts, ends, max_gap=None, on_error="return", **kwargs):
        """Reads all ranges of all files in parallel."""
        if not isinstance(paths, list):
            raise TypeError("paths must be a list")
        starts = starts if isinstance(starts, list) else [starts] * len(paths)
        ends = ends if isinstance(ends, list) else [ends] * len(paths)
        if not len(paths) == len(starts) == len(ends):
            raise ValueError("paths, starts and ends must have the same length")
        indexes_by_path = defaultdict(list)
        for index, path in enumerate(paths):
            indexes_by_path[path].append(index)
        slices = {
            path: [(starts[index], ends[index]) for index in indexes] for path, indexes in indexes_by_path.items()
        }
        results = [None] * len(paths)
        for indexes, parts in zip(indexes_by_path.values(), self._read_slices(slices, raises=on_error != "return")):
            for index, part in zip(indexes, parts):
                results[index] = part
        return results

    def pipe(self, path, value=None, mode="overwrite", **kwargs):
        """The files of a dictionary are written together, and appear in any order. Only `_SUCCESS` waits for the others."""
        if not isinstance(path, dict):
            return super().pipe(stringify_path(path), value, mode=mode, **kwargs)
        files = {self._strip_protocol(name): content for name, content in path.items()}
        if self._intrans or headers.properties_of(kwargs):
            return super().pipe(
                {name: files[name] for name in sorted(files, key=Client._copy_round)}, mode=mode, **kwargs
            )
        self.client.write_files(list(files.items()), overwrite=mode != "create", write_type=self.write_type)

    def pipe_file(self, path, value, mode="overwrite", **kwargs):
        with self.open(path, "xb" if mode == "create" else "wb", **kwargs) as file:
            file.write(value)

    def touch(self, path, truncate=True, **kwargs):
        try:
            self.pipe_file(path, b"", mode="overwrite" if truncate else "create", **kwargs)
        except FileExistsError:
            self.client.utime(self._strip_protocol(path), (time.time(),) * 2)

    # Copies

    def put_file(self, lpath, rpath, callback=DEFAULT_CALLBACK, mode="overwrite", **kwargs):
        if os.path.isdir(lpath):
            return bulk.put_directories(self.client, [(lpath, self._strip_protocol(rpath))])
        closed_mode = _citius.Bulk(self.client).mode_of_upload(bulk.local_mode(lpath), self._strip_protocol(rpath))
        with open(lpath, "rb") as source, self.open(rpath, "xb" if mode == "create" else "wb", **kwargs) as target:
            if closed_mode is not None:
                self.chmod(rpath, closed_mode)
            callback.set_size(os.fstat(source.fileno()).st_size)
            while data := source.read(self.blocksize):
                callback.relative_update(target.write(data))

    def put(self, lpath, rpath, recursive=False, callback=DEFAULT_CALLBACK, maxdepth=None, **kwargs):
        local = _local_file_system(lpath)
        pairs = selection.plan_copy(local, lpath, self, rpath, recursive, maxdepth)
        reason = reason_of_upload()
        if reason in (Reason.COLLECTED, Reason.ABANDONED):
            return self._put_unclosed(pairs, kwargs, is_unwinding=reason is Reason.ABANDONED)
        if reason is not Reason.DELIBERATE:
            return report_discarded(", ".join(target for _, target in pairs), reason)
        selection.check_collisions(local, pairs)
        pairs = selection.markers_last(pairs)
        # Only `open` knows transactions and further options.
        if overlap.check(local, self, pairs) or self._intrans or kwargs.keys() - {"mode"}:
            return super().put(*_unzip(pairs), callback=callback, **kwargs)
        bulk.put(self, pairs, callback, overwrite=kwargs.get("mode") != "create")

    def _put_unclosed(self, pairs: list[tuple[str, str]], options: dict, is_unwinding: bool) -> None:
        """Uploads the local files of a cache as files that the program has not closed."""
        for source, target in pairs:
            file = None
            try:
                file = self._open(target, "wb", **{name: options[name] for name in options.keys() - {"mode"}})
                with open(source, "rb") as content:
                    shutil.copyfileobj(content, file)
            except BaseException as error:
                # The caller may be a finalizer, whose exceptions Python ignores.
                _citius.fail_exit(f"{target} was never closed, and its upload failed: {error}")
                if file is not None:
                    file.discard()
                raise
            file._unclosed.drop(is_unwinding)

    def get_file(self, rpath, lpath=None, callback=DEFAULT_CALLBACK, outfile=None, **kwargs):
        """Replaces the local file only when the new one is complete. It may be the source itself, in the folder of a mount."""
        if outfile is not None or isfilelike(lpath):
            return super().get_file(rpath, lpath, callback=callback, outfile=outfile, **kwargs)
        (info,) = bulk.checked(self._stat_all([rpath]))
        if info.is_directory:
            return bulk.get_directory(os.fspath(lpath), info.mode)
        with _replacement(os.fspath(lpath), info.mode) as file:
            super().get_file(rpath, file, callback=callback, **kwargs)

    def get(self, rpath, lpath, recursive=False, callback=DEFAULT_CALLBACK, maxdepth=None, **kwargs):
        local = _local_file_system(lpath)
        pairs = selection.plan_copy(self, rpath, local, lpath, recursive, maxdepth)
        selection.check_collisions(self, pairs)
        pairs = selection.markers_last(pairs)
        if overlap.check(self, local, pairs) or kwargs:
            return super().get(*_unzip(pairs), callback=callback, **kwargs)
        bulk.get(self, pairs, callback, _replacement)

    def copy(self, path1, path2, recursive=False, maxdepth=None, on_error=None, **kwargs):
        """As in fsspec, a recursive copy passes over files that are missing by default. It then leaves out `_SUCCESS` too."""
        headers.refuse(kwargs, "copy")
        pairs = selection.markers_last(selection.plan_copy(self, path1, self, path2, recursive, maxdepth))
        pairs = selection.plan_within(self, pairs)
        skips_missing = on_error != "raise" and (on_error is not None or bool(recursive))
        sources = {source for source, _ in pairs}
        keeps_order = overlap.check(self, self, pairs) or any(target in sources for _, target in pairs)
        is_whole = True
        for steps in [[pair] for pair in pairs] if keeps_order else [pairs]:
            if is_whole or not Client._copy_round(steps[0][1]):
                is_whole &= bulk.copy(self.client, steps, skips_missing)

    def cp_file(self, path1, path2, **kwargs):
        headers.refuse(kwargs, "cp_file")
        source, target = self._strip_protocol(path1), self._strip_protocol(path2)
        if self.isdir(source):
            bulk.copy_directories(self.client, [(source, target)])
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
        # A delete would also remove a symbolic link to a directory that has entries.
        if self.client.list(self._strip_protocol(path)):
            raise OSError(errno.ENOTEMPTY, f"{path} is not empty")
        self.client.delete(self._strip_protocol(path))

    def rm_file(self, path):
        self.client.delete(self._strip_protocol(path))

    def rm(self, path, recursive=False, maxdepth=None):
        if selection.is_list(path) and not path:
            return
        paths = selection.expand(self, path, recursive and maxdepth is not None, maxdepth, removes=True)
        if recursive and maxdepth is not None:
            selected = set(paths)
            for each in selection.expand(self, path, True, maxdepth + 1, removes=True):
                if each not in selected and self._parent(each) in selected:
                    raise OSError(
                        errno.ENOTEMPTY, f"{self._parent(each)} cannot be removed, because {each} is below maxdepth"
                    )
        # The master removes whole trees. Unlike a listing, it follows no links.
        paths = selection.outermost(paths) if recursive else sorted(paths, key=lambda each: -each.count("/"))
        bulk.checked(_citius.Bulk(self.client).delete(paths, bool(recursive)))

    def mv(self, path1, path2, recursive=False, maxdepth=None, **kwargs):
        """Renames each file or directory atomically. Between mounts, the workers move them as for `citius mv`."""
        headers.refuse(kwargs, "mv")
        pairs = selection.plan_within(self, selection.markers_last(self._plan_move(path1, path2, recursive, maxdepth)))
        keeps_order = overlap.check(self, self, pairs) or selection.are_entangled(pairs)
        for steps in [[pair] for pair in pairs] if keeps_order else [pairs]:
            # A directory that holds the source exists.
            parents = [(source, self._parent(target)) for source, target in steps]
            bulk.make_directories(
                self.client, [top for source, top in parents if top not in selection.ancestors(source)]
            )
            bulk.move(self.client, steps)

    def _plan_move(self, source, target, recursive, maxdepth):
        """Like the plan of a copy, but directories move as a whole, unless the depth is limited."""
        if selection.is_list(source) and selection.is_list(target):
            return selection.plan_copy(self, source, self, target, recursive, maxdepth)
        if maxdepth is not None:
            pairs = selection.plan_copy(self, source, self, target, recursive, maxdepth, removes=True)
            return [pair for pair in pairs if not self.isdir(pair[0])]
        paths = selection.expand(self, source, removes=True)
        # This also finds a missing source before anything is changed.
        files = [path for path, info in zip(paths, bulk.checked(self._stat_all(paths))) if not info.is_directory]
        if selection.is_list(source):
            paths = selection.outermost(paths)
        elif paths == [self._strip_protocol(source)]:
            # A name keeps its directory, also with a slash at its end.
            source = paths[0]
        else:
            # `d/**` also matches `d`, but stands for its content.
            paths = [path for path in paths if posixpath.join(path, "**") != self._strip_protocol(source)]
            paths = selection.outermost(paths) if recursive else files
        return selection.pair(self, source, paths, self, target)


class PathOfServer(str):
    """The path of a URL with its address. `fsspec.open_files` gives the paths of all its URLs to the file system of the first."""

    def __new__(cls, path: str, address: str | None = None):
        self = super().__new__(cls, path)
        self.address = address
        return self


class CompressedFile(io.BufferedIOBase):
    """A compressor that closes its file. Those of the standard library leave it open, so its close would not publish."""

    def __init__(self, file: File, compressor):
        self._file, self._compressor = file, compressor
        self.name, self.mode = file.name, file.mode
        # This also keeps the collector from finalizing the compressor before a text wrapper has flushed.
        self._on_drop = _citius.OnDrop(functools.partial(self._drop, file, compressor))

    def __del__(self) -> None:
        """Leaves the file open, as `File.__del__` does."""

    @staticmethod
    def _drop(file: File, compressor: io.IOBase, is_unwinding: bool) -> None:
        if not file.closed:
            file._dealloc_warn(compressor)
            CompressedFile._finish(file, compressor)
        file._unclosed.drop(is_unwinding)

    @staticmethod
    def _finish(file: File, compressor: io.IOBase) -> None:
        try:
            compressor.close()
        except BaseException as error:
            if file._reason is Reason.COLLECTED:
                file._unclosed.lose(f"it was never closed, and its compressor failed: {error}")
            file.discard()
            raise
        file.close()

    def _dealloc_warn(self, wrapper) -> None:
        self._file._dealloc_warn(wrapper)

    def writable(self) -> bool:
        return True

    def write(self, data) -> int:
        return self._compressor.write(data)

    def tell(self) -> int:
        return self._compressor.tell()

    def close(self) -> None:
        if self.closed:
            return
        super().close()
        self._finish(self._file, self._compressor)


class BufferedFile(io.BufferedReader):
    """A file open for reading, with a buffer for small reads."""

    def __init__(self, file: File):
        super().__init__(file, BUFFER_BYTES)

    def __reduce__(self) -> tuple:
        return BufferedFile, (self.raw,), self.tell()

    def __setstate__(self, position: int) -> None:
        self.seek(position)

    def __copy__(self) -> BufferedFile:
        """Two buffers on one raw file would move each other's position."""
        twin = BufferedFile(copy.copy(self.raw))
        twin.seek(self.tell())
        return twin

    @property
    def size(self) -> int:
        """Length in bytes."""
        return self.raw.size

    def map(self):
        """The whole file as read-only memory; see `citius.File.map`."""
        return self.raw.map()

    def read_buffer(self, size: int):
        """pyarrow calls this in place of `read`."""
        if size < ARROW_READ_BYTES_MIN:
            return self.read(size)
        buffer = self.raw.read_buffer_at(self.tell(), size)
        self.seek(len(buffer), os.SEEK_CUR)
        return buffer


class CacheableFile(AbstractBufferedFile):
    """A file open for reading, with the attributes that fsspec's block cache works on."""

    def __init__(self, fs: CitiusFileSystem, file: File, block_size: int | None):
        self._reader = file._open_reader()
        super().__init__(fs, file.name, block_size=block_size, cache_type="none", size=file.size)

    def _fetch_range(self, start: int, end: int) -> bytes:
        return self._reader.read_ranges([(start, max(0, end - start))])[0]


def _parse(path) -> tuple[str | None, str]:
    """The address, and the path as the master spells it. An address without a port is a `possible_directory`, and part of the path."""
    text = stringify_path(path)
    if address := possible_directory(text):
        text = text.removeprefix(SCHEME)
    else:
        address, text = split_url(text)
    if isinstance(path, PathOfServer):
        address = path.address
    names: list[str] = []
    for name in text.split("/"):
        # A `..` above the root stays, for the master to refuse.
        if name == ".." and names and names[-1] != "..":
            if glob.has_magic(names.pop()):
                raise ValueError(f"{text} has `..` after what may be a pattern: write the path without `..`")
        elif name not in ("", "."):
            names.append(name)
    return address, "/" + "/".join(names)


@contextmanager
def _replacement(path: str, source_mode: int | None):
    """A local file that takes the place of `path` if its block succeeds. Devices and pipes are written directly.

    The copy of a private source is private, unless it replaces a file, whose mode it keeps.
    """
    if os.path.exists(path) and not os.path.isfile(path):
        with open(path, "wb") as file:
            yield file
        return
    path = os.path.realpath(path)
    if os.path.exists(path) and not os.access(path, os.W_OK):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), path)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    temporary = os.path.join(os.path.dirname(path), f".get-{uuid.uuid4().hex}")
    try:
        mode = _citius.Bulk.mode_of_download(source_mode) or 0o666
        with open(temporary, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            with suppress(FileNotFoundError):
                shutil.copymode(path, temporary)
            yield file
        os.replace(temporary, path)
    except BaseException:
        with suppress(FileNotFoundError):
            os.remove(temporary)
        raise


def _local_file_system(paths) -> LocalFileSystem:
    """The file system of the local side of `get` and `put`, which would take a URL for a directory."""
    for path in paths if selection.is_list(paths) else [paths]:
        if os.fspath(path).startswith("citius:/"):
            raise ValueError(
                f"{path} is not a local path: use copy() within Citius, or write ./{path} for a local file"
            )
    return LocalFileSystem()


def _unzip(pairs) -> tuple[list, list]:
    """Sources and targets as lists, which fsspec takes as they are."""
    return [source for source, _ in pairs], [target for _, target in pairs]


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, (FileNotFoundError, NotADirectoryError)):
        raise error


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
