"""Refuses a copy or move whose target is one of its own sources under another path.

That can happen through a second mount, a link, or the mounted folder itself. Metadata cannot prove that two paths are
the same directory, because an exact copy has the same names, sizes and times. Nor can the URIs of mounts, because two
servers can have buckets of one name. So when the metadata or the URIs match, a marker is created in one directory and
looked for in the other.
"""

import errno
import functools
import itertools
import os
import posixpath
import uuid
from collections import Counter, defaultdict
from collections.abc import Iterator

from fsspec.implementations.local import LocalFileSystem

from citius import _citius
from citius.bulk import checked
from citius.selection import ancestors

# A path that fails with one of these errors is not compared. If the error matters, the copy itself reports it.
UNREADABLE = (FileNotFoundError, NotADirectoryError, PermissionError)


def check(source_fs, target_fs, pairs: list[tuple[str, str]]) -> bool:
    """Raises ValueError if a step would replace a later source, or copy a directory into itself.

    Returns whether a step may replace an earlier source, so that the steps must run in their order.
    """
    suspects, keeps_order = defaultdict(dict), False
    # Two mounts of a bucket can show different times, so the metadata does not always match.
    places = _places(source_fs, pairs) if source_fs is target_fs and len(pairs) > 1 else {}
    for step, others in itertools.chain(_replaced_sources(source_fs, target_fs, pairs), _same_places(pairs, places)):
        source, target = pairs[step]
        keeps_order |= others[0] < step
        for path in (pairs[other][0] for other in others if other > step):
            problem = f"{source} would replace {path}, which is a source too"
            suspects[posixpath.dirname(target)].setdefault(posixpath.dirname(path), problem)
    for target_directory, source_directory, problem in _own_trees(source_fs, target_fs, pairs, places):
        suspects[target_directory].setdefault(source_directory, problem)
    for directory, problems in suspects.items():
        if same := _find_same(target_fs, directory, source_fs, problems):
            raise ValueError(
                f"{problems[same]}, because {directory} and {same} are one directory: choose another target"
            )
    return keeps_order


def _replaced_sources(source_fs, target_fs, pairs):
    """Yields the index of each step whose target looks like a source, with the rising indexes of these sources."""
    source_names, target_names = ([posixpath.basename(pair[side]) for pair in pairs] for side in (0, 1))
    counts = Counter(source_names)
    steps = [step for step, name in enumerate(target_names) if counts[name] > (source_names[step] == name)]
    found = zip(steps, _looks_of_all(target_fs, [pairs[step][1] for step in steps]))
    existing = {step: looks for step, looks in found if looks}
    # To save requests, a source is examined only if a target with the same name exists.
    names = {target_names[step] for step in existing}
    others = [other for other, name in enumerate(source_names) if name in names]
    alike = defaultdict(list)
    for other, looks in zip(others, _looks_of_all(source_fs, [pairs[other][0] for other in others])):
        alike[source_names[other], looks].append(other)
    for step, looks in existing.items():
        if same := alike[target_names[step], looks]:
            yield step, same


def _places(fs, pairs: list[tuple[str, str]]) -> dict[str, str]:
    """Says where the sources, the targets and the ancestors of the targets are stored."""
    paths = list({path for source, target in pairs for path in (source, target, *ancestors(target))})
    return dict(zip(paths, _citius.Bulk(fs.client).locate(paths)))


def _same_places(pairs: list[tuple[str, str]], places: dict[str, str]) -> Iterator[tuple[int, list[int]]]:
    """As `_replaced_sources`, for targets that are stored where a source with another path is."""
    sources = defaultdict(list)
    for step, (source, _) in enumerate(pairs if places else []):
        sources[places[source]].append(step)
    for step, (_, target) in enumerate(pairs if places else []):
        if same := [other for other in sources[places[target]] if pairs[other][0] != target]:
            yield step, same


def _own_trees(source_fs, target_fs, pairs, places):
    """Yields (ancestor, source, problem) for each source directory that looks like an ancestor of its target.

    A directory that moves as a whole is checked by the master.
    """
    looks, names = functools.cache(_looks), functools.cache(_names)
    directories = {posixpath.dirname(source) for source, _ in pairs}
    for source, target in [pair for pair in pairs if pair[0] in directories]:
        for above in ancestors(os.path.realpath(target) if isinstance(target_fs, LocalFileSystem) else target):
            if (places and places[above] == places[source]) or (
                looks(target_fs, above) == looks(source_fs, source)
                and names(target_fs, above) == names(source_fs, source)
            ):
                yield above, source, f"{source} cannot go to {target}, which is inside it"


def _find_same(fs, directory: str, other_fs, others) -> str | None:
    """Returns the path in `others` that is the same directory as `directory`, or None."""
    name = f".overlap-{uuid.uuid4().hex}"
    marker = posixpath.join(directory, name)
    try:
        fs.mkdir(marker, create_parents=False)
    except OSError as error:
        if not isinstance(error, UNREADABLE) and error.errno != errno.EROFS:
            raise
        return None
    try:
        return next((other for other in others if other_fs.exists(posixpath.join(other, name))), None)
    finally:
        fs.rmdir(marker)


def _looks(fs, path: str) -> tuple | None:
    """Returns an entry's modification time and size, which are the same through every path to the entry."""
    try:
        info = fs.info(path)
    except UNREADABLE:
        return None
    return int(info["mtime"]), info["size"] if info["type"] == "file" else None


def _looks_of_all(fs, paths: list[str]) -> list[tuple | None]:
    if isinstance(fs, LocalFileSystem):
        return [_looks(fs, path) for path in paths]
    return [
        None if isinstance(info, OSError) else (int(info.modified), None if info.is_directory else info.size)
        for info in checked(fs._stat_all(paths), *UNREADABLE)
    ]


def _names(fs, directory: str) -> set[str] | None:
    try:
        return {posixpath.basename(path) for path in fs.ls(directory, detail=False)}
    except UNREADABLE:
        return None
