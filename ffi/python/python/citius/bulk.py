"""Runs the steps of fsspec's calls for many files, which the native client keeps in flight together.

After a failure no further step begins. Those in flight finish, and the first failure in the order of the steps is raised.
"""

import errno
import itertools
import os
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import AbstractContextManager, ExitStack, closing
from typing import Any, BinaryIO

from fsspec import AbstractFileSystem, Callback

from citius._citius import Bulk, Client, FileInfo
from citius.closing import is_upload_of_cache
from citius.unclosed import release_path

# The source and the target of a file or directory.
Step = tuple[str, str]

SMALL_FILE_BYTES_MAX = 1 << 20
# Files in flight. A large one has parallel requests of its own, and takes the memory of a worker until it is stored.
SMALL_FILES_MAX = 64
LARGE_FILES_MAX = 8


def checked(results: list[Any], *tolerated: type[OSError]) -> list[Any]:
    """Raises the first exception among the results, unless it is tolerated."""
    for result in results:
        if isinstance(result, BaseException) and not isinstance(result, tolerated):
            raise result
    return results


class Search:
    """The listings of one glob or find, which fsspec asks for one by one. `prefixes` has what the names begin with, by their
    depth. `top` is the first directory, if all below it will be listed too.

    The master lists ahead for a walk of whole directories, but not for parts of them. Those are listed with their siblings.
    """

    def __init__(self, client: Client, prefixes: Sequence[str] = (), top: str | None = None):
        self._client, self._prefixes, self._top = client, prefixes, top
        # For each depth, the directories that the walk has yet to enter.
        self._unlisted: dict[int, dict[str, None]] = defaultdict(dict)
        self._listed: dict[str, list[FileInfo] | OSError] = {}

    def entries(self, path: str) -> list[FileInfo]:
        depth = path.rstrip("/").count("/")
        prefix, siblings = "".join(self._prefixes[depth : depth + 1]), self._unlisted[depth]
        if path == self._top:
            self._listed[path] = Bulk(self._client).list_top(path)
        elif not prefix:
            self._listed[path] = self._client.list(path)
        elif path not in self._listed:
            paths = list(dict.fromkeys([path, *itertools.islice(siblings, SMALL_FILES_MAX)]))
            self._listed.update(zip(paths, Bulk(self._client).list_prefix(paths, prefix)))
            for each in paths:
                siblings.pop(each, None)
        entries: list[FileInfo] = checked([self._listed.pop(path)])[0]
        if any(self._prefixes[depth + 1 : depth + 2]):
            self._unlisted[depth + 1].update(dict.fromkeys(entry.path for entry in entries if entry.is_directory))
        return entries


def make_directories(client: Client, paths: Iterable[str]) -> None:
    checked(Bulk(client).mkdir(sorted(set(paths), key=lambda path: (path.count("/"), path))))


def copy_directories(client: Client, pairs: list[Step]) -> None:
    checked(Bulk(client).copy_directories(pairs))


def put_directories(client: Client, pairs: list[Step]) -> None:
    checked(Bulk(client).upload_directories([(local_mode(source), target) for source, target in pairs]))


def get_directory(path: str, source_mode: int | None) -> None:
    mode = Bulk.mode_of_download(source_mode)
    os.makedirs(path, 0o777 if mode is None else mode | 0o100, exist_ok=True)


def local_mode(path: str) -> int | None:
    """The mode of the source of an upload. A private one gets a private copy, unless it is only the buffer of a cache."""
    mode = os.stat(path).st_mode & 0o777 if os.path.exists(path) else None
    return None if Bulk.mode_of_download(mode) is None or is_upload_of_cache() else mode


def put(fs: AbstractFileSystem, pairs: list[Step], callback: Callback, overwrite: bool) -> None:
    def read(source: str, target: str) -> Generator[bytes]:
        with callback.branched(source, target) as progress, open(source, "rb") as file:
            progress.set_size(os.fstat(file.fileno()).st_size)
            release_path(target, "wb")
            while data := file.read(fs.blocksize):
                yield data
                progress.relative_update(len(data))
            yield b""
        callback.relative_update()

    callback.set_size(len(pairs))
    directories, rounds = _plan(pairs, [None if os.path.isdir(source) else _local_size(source) for source, _ in pairs])
    put_directories(fs.client, directories)
    callback.relative_update(len(directories))
    for steps, files_max in rounds:
        with ExitStack() as stack:
            files = [
                ((target, local_mode(source)), stack.enter_context(closing(read(source, target))))
                for source, target in steps
            ]
            checked(Bulk(fs.client).upload(files, files_max, overwrite, fs.write_type))


def get(
    fs: AbstractFileSystem,
    pairs: list[Step],
    callback: Callback,
    open_target: Callable[[str, int | None], AbstractContextManager[BinaryIO]],
) -> None:
    def write(source: str, target: str) -> Generator[int | None, Any]:
        size = yield _size(found[source])
        with callback.branched(source, target) as progress, open_target(target, mode_of(source)) as file:
            progress.set_size(size)
            while data := (yield None):
                progress.relative_update(file.write(data))
        callback.relative_update()

    def mode_of(source: str) -> int | None:
        info = found[source]
        return None if info is None else info.mode

    callback.set_size(len(pairs))
    for source, _ in pairs:
        release_path(source, "rb")
    found = _sources(fs.client, pairs)
    directories, rounds = _plan(pairs, [_size(found[source]) for source, _ in pairs])
    for source, target in directories:
        get_directory(target, mode_of(source))
        callback.relative_update()
    for steps, files_max in rounds:
        with ExitStack() as stack:
            files = [(source, stack.enter_context(closing(write(source, target)))) for source, target in steps]
            checked(Bulk(fs.client).download(files, files_max))


def copy(client: Client, pairs: list[Step], skips_missing: bool) -> bool:
    """Returns whether no source was missing. After a missing one, it leaves out the success markers."""
    found = _sources(client, pairs)
    directories, rounds = _plan(pairs, [_size(found[source]) for source, _ in pairs])
    copy_directories(client, directories)
    is_whole = True
    for steps, files_max in rounds:
        if is_whole or not Client._copy_round(steps[0][1]):
            results = Bulk(client).copy(steps, files_max, skips_missing)
            is_whole &= not any(checked(results, *[FileNotFoundError] * skips_missing))
    return is_whole


def move(client: Client, pairs: list[Step]) -> None:
    for steps in _grouped(pairs, lambda step: Client._copy_round(step[1])).values():
        while steps:
            results = Bulk(client).rename(steps)
            # The workers move what a rename cannot take to another mount.
            crossing = [step for step, error in zip(steps, results) if error and error.errno == errno.EXDEV]
            checked([error for error in results if error and error.errno != errno.EXDEV])
            for source, target in crossing:
                client.move(source, target, overwrite=True)
            steps = steps[len(results) :]


def _plan(pairs: list[Step], sizes: list[int | None]) -> tuple[list[Step], list[tuple[list[Step], int]]]:
    """The directories, parents first, and the rounds of files, each with its limit. The size of a directory is None."""
    files = {pair: size for pair, size in zip(pairs, sizes) if size is not None}
    rounds = _grouped(files, lambda step: (Client._copy_round(step[1]), files[step] > SMALL_FILE_BYTES_MAX))
    return (
        sorted((pair for pair in pairs if pair not in files), key=lambda pair: (pair[1].count("/"), pair[1])),
        [(steps, LARGE_FILES_MAX if is_large else SMALL_FILES_MAX) for (_, is_large), steps in rounds.items()],
    )


def _grouped(steps: Iterable[Step], key: Callable[[Step], Any]) -> dict[Any, list[Step]]:
    groups = defaultdict(list)
    for step in steps:
        groups[key(step)].append(step)
    return dict(sorted(groups.items()))


def _sources(client: Client, pairs: list[Step]) -> dict[str, FileInfo | None]:
    """The metadata of each source, or None if it is missing."""
    sources = [source for source, _ in pairs]
    found = checked(Bulk(client).stat(sources), FileNotFoundError, NotADirectoryError)
    return {source: None if isinstance(info, OSError) else info for source, info in zip(sources, found)}


def _size(info: FileInfo | None) -> int | None:
    """A missing source counts as an empty file, whose step then fails."""
    return 0 if info is None else None if info.is_directory else info.size


def _local_size(path: str) -> int:
    return os.path.getsize(path) if os.path.exists(path) else 0
