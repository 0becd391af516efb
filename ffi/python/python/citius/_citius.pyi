"""The native part of the package. Programs import `citius` instead."""

import builtins
from collections.abc import Buffer, Callable, Generator, Sequence
from typing import Any, final

from _typeshed import StrPath
from typing_extensions import disjoint_base

__all__ = [
    "Bulk",
    "Calls",
    "Client",
    "FileInfo",
    "Lineage",
    "MappedFile",
    "OnDrop",
    "Reader",
    "Writer",
    "fail_exit",
    "run_exit_checks",
]

@disjoint_base
class Client:
    """A connection to a Citius cluster, for any number of threads. A forked process connects by itself."""

    def __new__(
        cls,
        address: str | None = None,
        token: str | None = None,
        *,
        timeout: float | None = None,
        acts_for: str | None = None,
        sees_posix_mounts: bool = True,
    ) -> Client: ...
    @property
    def address(self) -> str:
        """`HOST:PORT` of the master."""

    def resolve(self, path: StrPath) -> str:
        """The path in the namespace of a store's URI, or of a path in a mounted folder. All methods take these too."""

    def _resolve_for_reading(self, path: StrPath) -> str:
        """As `resolve`, for a call that changes nothing. The list of mounts may be a second old."""

    def stat(self, path: StrPath) -> FileInfo:
        """Metadata of a file or directory."""

    def list(self, path: StrPath, *, prefix: str = "") -> list[FileInfo]:
        """The entries of a directory, in the order of their names. With `prefix`, only the names that begin with it."""

    def mkdir(self, path: StrPath, parents: bool = False) -> None:
        """Creates a directory. With `parents`, also its missing parents, and it may exist."""

    def rename(self, source: StrPath, target: StrPath, overwrite: bool = False) -> None:
        """Renames a file or directory atomically. With `overwrite`, replaces an existing file."""

    def move(self, source: StrPath, target: StrPath, overwrite: bool = False) -> None:
        """Like `rename`, but also between mounts. There it waits for a job of the workers, which goes on if the call is interrupted."""

    def delete(self, path: StrPath, recursive: bool = False) -> None:
        """Deletes a file or an empty directory. With `recursive`, also the content of a directory."""

    def chmod(self, path: StrPath, mode: int) -> None:
        """Sets the permission bits, such as 0o640. They hold for all users but superusers."""

    def chown(self, path: StrPath, owner: str | None = None, group: str | None = None) -> None:
        """Sets the owner, the group, or both, by name."""

    def utime(self, path: StrPath, times: tuple[float, float]) -> None:
        """Sets the times of access and modification, in seconds since 1970."""

    def copy(self, source: StrPath, target: StrPath, overwrite: bool = False) -> None:
        """Copies a file, in the under-store if that can copy. Creates missing parent directories."""

    def load(self, path: StrPath) -> int:
        """Loads a file, or all files below a directory, into the memory of the workers. Returns the number of bytes that stayed in the cache."""

    def free(self, path: StrPath) -> int:
        """Drops the cached blocks of a file, or of all files below a directory. Returns the number of bytes."""

    def persist(self, path: StrPath) -> None:
        """Persists the must-cache files at and below a path, and waits for them and for the async-through files there."""

    def lineage_create(
        self,
        command: Sequence[StrPath],
        *,
        outputs: Sequence[StrPath],
        inputs: Sequence[StrPath] | None = None,
        env: dict[str, str] | None = None,
        runner: str | None = None,
        deterministic: bool = True,
        recovery_bound: float | None = None,
        time_limit: float | None = None,
        checkpoint_delay: float | None = None,
    ) -> Lineage:
        """Has a worker run a command, and waits until its outputs are persisted or can be recomputed within the bound.

        The options and their defaults are those of `citius lineage create`. Times are in seconds.
        """

    def lineage(self, id: int) -> Lineage:
        """A lineage record, with the log of its latest run."""

    def lineages(self) -> builtins.list[Lineage]:
        """All lineage records without their logs, parents before their children."""

    def lineage_recompute(self, id: int) -> Lineage:
        """Recomputes the lost outputs of a record, also after a failure, and waits for them."""

    def lineage_remove(self, id: int) -> None:
        """Removes a record and cancels its run. Its outputs stay, and are persisted first."""

    def read_files(self, paths: Sequence[StrPath]) -> builtins.list[bytes]:
        """The contents of whole files, in the order of the paths. For small files this is faster than opening each."""

    @staticmethod
    def _copy_round(path: str) -> int:
        """The round in which a copy of many files writes this one: 0, or a higher number for a marker such as `_SUCCESS`."""

    def write_files(
        self, files: Sequence[tuple[StrPath, Buffer]], *, overwrite: bool = True, write_type: str | None = None
    ) -> None:
        """Writes whole files together, each a path and its content. Raises the first failure, after all have been tried."""

    def open_reader(self, path: StrPath) -> Reader:
        """Opens a file for reading."""

    def open_writer(
        self, path: StrPath, mode: str, write_type: str | None = None, properties: Sequence[tuple[str, str]] = ...
    ) -> Writer:
        """Opens a file for writing, in a mode of Python's `open`. Creates missing parent directories."""

@final
class FileInfo:
    """Metadata of a file or directory."""

    @property
    def path(self) -> str:
        """Full path."""

    @property
    def is_directory(self) -> bool: ...
    @property
    def size(self) -> int:
        """Length in bytes; 0 for a directory."""

    @property
    def modified(self) -> float:
        """Time of the last change, in seconds since 1970."""

    @property
    def version(self) -> str | None:
        """The version of the content in hexadecimal. None for a directory, and in listings of some under-stores."""

    @property
    def is_persisted(self) -> bool:
        """Whether the content is complete in the under-store."""

    @property
    def owner(self) -> str | None:
        """Name of the owner, if one was set."""

    @property
    def group(self) -> str | None:
        """Name of the group, if one was set."""

    @property
    def mode(self) -> int | None:
        """Permission bits, if they were set."""

    @property
    def accessed(self) -> float | None:
        """Access time in seconds since 1970, if one was set. Reads do not change it."""

@final
class Lineage:
    """A command whose outputs are recomputed when they are lost."""

    @property
    def id(self) -> int: ...
    @property
    def state(self) -> str:
        """One of running, checkpointing, memory-only, persisted, lost, recomputing, failed and obsolete."""

    @property
    def failure(self) -> str | None: ...
    @property
    def command(self) -> list[str]: ...
    @property
    def runner(self) -> str: ...
    @property
    def inputs(self) -> list[str]: ...
    @property
    def outputs(self) -> list[str]: ...
    @property
    def parents(self) -> list[int]:
        """The records that made the inputs."""

    @property
    def runs(self) -> int:
        """How often the command was started."""

    @property
    def recovery_time(self) -> float | None:
        """Seconds to recompute the outputs if all memory is lost; None if that may be impossible."""

    @property
    def log(self) -> str:
        """The end of what the latest run printed."""

@final
class MappedFile:
    """A whole file in read-only memory, which all processes of the machine share.

    The memory stays valid as long as this object or any buffer, array or tensor made of it exists.
    """

    def __buffer__(self, flags: int, /) -> memoryview: ...
    def __len__(self) -> int: ...

@final
class Reader:
    """One version of a file, readable at any offset by any number of threads."""

    def info(self) -> FileInfo:
        """Metadata of the version that is read."""

    def version(self) -> bytes:
        """Identifies the version that is read."""

    def etag_in_store(self) -> str | None:
        """The ETag of the version that is read, without quotes, if it had one in its bucket at the open."""

    def expect_version(self, version: bytes) -> None:
        """Makes reads fail unless they find the content of this version."""

    def size(self) -> int:
        """Length in bytes."""

    def read_into(self, buffer: Buffer, offset: int) -> int:
        """Reads into a buffer, from an offset on. Returns the number of bytes, which is less than requested only at the end."""

    def read_ahead(self, ranges: list[tuple[int, int]]) -> None: ...
    def read_ranges(self, ranges: list[tuple[int, int]]) -> list[bytes]:
        """Reads ranges, each an offset and a length, in parallel. Ranges end at the end of the file."""

    def map(self) -> MappedFile:
        """Maps the whole file."""

@final
class Writer:
    """Writes a file. Readers see the changes when it is closed."""

    def write(self, buffer: Buffer, offset: int | None = None) -> int:
        """Writes all bytes of a buffer at an offset, or at the end, and returns their number."""

    def read_into(self, buffer: Buffer, offset: int) -> int:
        """Reads the content with all changes into a buffer, and returns the number of bytes."""

    def size(self) -> int:
        """Length in bytes, with all changes."""

    def truncate(self, size: int) -> None:
        """Cuts the file, or extends it with zeros."""

    def close(self) -> None:
        """Completes the file. Does nothing if it was closed or discarded before, or if the parent process is writing it."""

    def close_unclosed(self, name: str) -> str | None:
        """Completes a file that the program has not closed, unless that would replace another. Otherwise returns why it was lost."""

    def close_at_exit(self, name: str) -> None:
        """If the file is still open when the process exits, it is closed as by `close_unclosed`, or discarded after a failure."""

    def discard(self) -> bool:
        """Discards the file, in the cases in which `close` would complete it. Returns whether it did."""

@final
class OnDrop:
    """Calls a function when it is deallocated, with whether an exception is unwinding the stack."""

    def __new__(cls, function: Callable[[bool], object]) -> OnDrop: ...

def fail_exit(message: str) -> None:
    """Makes the process print a message at its exit, and turns an exit status of 0 into 1."""

def run_exit_checks(status: int) -> int:
    """Does the work of a normal exit, for a process that is about to call `os._exit`. Returns the status to exit with."""

@final
class Bulk:
    """Calls for many files, in flight together. Each returns a value or an exception for each item that it has begun."""

    def __new__(cls, client: Client) -> Bulk: ...
    def stat(self, paths: Sequence[str]) -> list[FileInfo | OSError]: ...
    def list_prefix(self, paths: Sequence[str], prefix: str) -> list[list[FileInfo] | OSError]: ...
    def list_top(self, path: str) -> list[FileInfo]: ...
    def locate(self, paths: Sequence[str]) -> list[str]: ...
    def read(
        self, files: Sequence[tuple[str, Sequence[tuple[int | None, int | None]]]], stops: bool
    ) -> list[list[bytes] | OSError]: ...
    def mkdir(self, paths: Sequence[str]) -> list[OSError | tuple[()]]: ...
    def copy_directories(self, pairs: Sequence[tuple[str, str]]) -> list[OSError | tuple[()]]: ...
    def upload_directories(self, pairs: Sequence[tuple[int | None, str]]) -> list[OSError | tuple[()]]: ...
    def mode_of_upload(self, source: int | None, to: str) -> int | None: ...
    @staticmethod
    def mode_of_download(source: int | None) -> int | None: ...
    def delete(self, paths: Sequence[str], recursive: bool) -> list[OSError | tuple[()]]: ...
    def rename(self, pairs: Sequence[tuple[str, str]]) -> list[OSError | tuple[()]]: ...
    def copy(
        self, pairs: Sequence[tuple[str, str]], files_max: int, skips_missing: bool
    ) -> list[OSError | tuple[()]]: ...
    def upload(
        self,
        files: Sequence[tuple[tuple[str, int | None], Generator[bytes]]],
        files_max: int,
        overwrite: bool,
        write_type: str | None,
    ) -> list[OSError | tuple[()]]: ...
    def download(
        self, files: Sequence[tuple[str, Generator[Any, Any]]], files_max: int
    ) -> list[OSError | tuple[()]]: ...

@final
class Calls:
    """The calls of one event loop. Each method starts one and returns its number; `poll` returns the results."""

    def __new__(cls, client: Client) -> Calls: ...
    def fileno(self) -> int:
        """The descriptor that is readable when `poll` must be called."""

    def poll(self) -> builtins.list[tuple[int, object]]:
        """Drives the calls without waiting. Returns those that have ended, each with its number and its value or exception."""

    def cancel(self, number: int) -> None: ...
    def stat(self, path: str) -> int: ...
    def list(self, path: str) -> int: ...
    def read(self, path: str, start: int | None, end: int | None) -> int: ...
    def write(self, path: str, content: bytes, overwrite: bool, write_type: str | None) -> int: ...
