"""Refuses a copy or move that reaches its own sources by another path: a second mount, a link, or the mounted folder itself.

Nothing in the metadata says that two paths lead to one directory, and a faithful copy has the same names, sizes and times. So these
only raise a suspicion. The proof is a marker that is made in the one directory and appears in the other.
"""

import errno
import functools
import os
import posixpath
import uuid
from collections import defaultdict

from fsspec.implementations.local import LocalFileSystem

from citius.selection import ancestors

# Failures after which a path is not compared. The copy reports them if they concern it.
UNREADABLE = (FileNotFoundError, NotADirectoryError, PermissionError)


def check(source_fs, target_fs, pairs: list[tuple[str, str]]) -> None:
    """Raises ValueError if a step would replace a later source, or copy a directory into itself."""
    suspects = defaultdict(dict)
    for find in (_later_sources, _own_trees):
        for target_directory, source_directory, problem in find(source_fs, target_fs, pairs):
            suspects[target_directory].setdefault(source_directory, problem)
    for directory, problems in suspects.items():
        if same := _find_same(target_fs, directory, source_fs, problems):
            raise ValueError(f"{problems[same]}, because {directory} and {same} are one directory: choose another target")


def _later_sources(source_fs, target_fs, pairs):
    """The targets that look like a later source: the directories of both, and what would happen."""
    # Sources are looked at only when a target of their name exists.
    unseen, later = defaultdict(list), defaultdict(lambda: defaultdict(list))
    for source, target in reversed(pairs):
        name = posixpath.basename(target)
        if (name in unseen or name in later) and (looks := _looks(target_fs, target)):
            for path in unseen.pop(name, []):
                later[name][_looks(source_fs, path)].append(path)
            for path in later[name][looks]:
                yield posixpath.dirname(target), posixpath.dirname(path), f"{source} would replace {path}, which is a source too"
        unseen[posixpath.basename(source)].append(source)


def _own_trees(source_fs, target_fs, pairs):
    """The directories that look like one above their target: that one, the directory, and what would happen.

    A directory that moves as a whole is checked by the master.
    """
    looks, names = functools.cache(_looks), functools.cache(_names)
    directories = {posixpath.dirname(source) for source, _ in pairs}
    for source, target in [pair for pair in pairs if pair[0] in directories]:
        for above in ancestors(os.path.realpath(target) if isinstance(target_fs, LocalFileSystem) else target):
            if looks(target_fs, above) == looks(source_fs, source) and names(target_fs, above) == names(source_fs, source):
                yield above, source, f"{source} cannot go to {target}, which is inside it"


def _find_same(fs, directory: str, other_fs, others) -> str | None:
    """The one of the `others` that is `directory`."""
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
    """What all paths to an entry show alike."""
    try:
        info = fs.info(path)
    except UNREADABLE:
        return None
    return int(info["mtime"]), info["size"] if info["type"] == "file" else None


def _names(fs, directory: str) -> set[str] | None:
    try:
        return {posixpath.basename(path) for path in fs.ls(directory, detail=False)}
    except UNREADABLE:
        return None
