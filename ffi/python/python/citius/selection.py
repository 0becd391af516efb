"""Decides which files the arguments of `rm`, `mv`, `copy`, `get` and `put` select, and where each file goes.

fsspec treats every path with `*`, `?` or `[` as a pattern, so `x[1]` matches `x1`. Here, a name that exists is never a
pattern. The functions take the file system as an argument, because one side of `get` and `put` is local.
"""

import errno
import glob
import os
import posixpath
import re

from fsspec.utils import other_paths

from citius._citius import Client
from citius.callers import callers


def is_list(paths) -> bool:
    return not isinstance(paths, (str, os.PathLike))


def expand(fs, paths, recursive=False, maxdepth=None, *, removes=False) -> list[str]:
    """Expands names and patterns into sorted paths, including everything below them if `recursive` is set.

    `maxdepth` counts as in fsspec, where a pattern uses up one level. If the operation `removes` the paths, brackets
    are not treated as a pattern, because a repeated `rm("run[1]")` must not delete `run1`.
    """
    if maxdepth is not None and maxdepth < 1:
        raise ValueError("maxdepth must be at least 1")
    expanded = set()
    for path in paths if is_list(paths) else [paths]:
        # With a slash at its end, a pattern matches only directories.
        slash = "/" if os.fspath(path).endswith("/") else ""
        path = fs._strip_protocol(path)
        pattern = _pattern(fs, path, removes)
        selected = [path] if pattern is None else fs.glob(pattern + slash, maxdepth=maxdepth)
        expanded.update(selected)
        depth = maxdepth if maxdepth is None or pattern is None else maxdepth - 1
        if recursive and depth != 0:
            for each in selected:
                below = fs.find(each, maxdepth=depth, withdirs=True)
                if not below and not fs.exists(each):
                    raise FileNotFoundError(errno.ENOENT, f"{each} does not exist")
                expanded.update(below)
    if not expanded:
        raise FileNotFoundError(errno.ENOENT, f"nothing matches {paths}")
    return sorted(expanded)


def name_prefixes(pattern: str) -> list[str]:
    """For each depth of an absolute glob pattern, as far as it is known, the text that a matching name begins with."""
    prefixes = []
    for part in pattern.split("/")[1:]:
        # A listing cannot start at a control character or a surrogate.
        prefixes.append(re.split(r"[*?[\x00-\x1f\ud800-\udfff]", part, maxsplit=1)[0])
        # These can match a slash, so later parts have no fixed depth.
        if "**" in part or "[" in part:
            break
    return prefixes


def outermost(paths: list[str]) -> list[str]:
    """The paths that are not below another one."""
    known = set(paths)
    return [path for path in paths if known.isdisjoint(ancestors(path))]


def plan_copy(source_fs, source, target_fs, target, recursive, maxdepth, *, removes=False) -> list[tuple[str, str]]:
    """Returns the source and the target of each file and directory to copy.

    The rules are those of https://filesystem-spec.readthedocs.io/en/latest/copying.html.
    """
    if is_list(source) and is_list(target):
        return list(zip(map(source_fs._strip_protocol, source), map(target_fs._strip_protocol, target), strict=True))
    paths = expand(source_fs, source, recursive, maxdepth, removes=removes)
    if not is_list(source) and (not recursive or maxdepth is not None):
        if recursive and not is_list(target) and _pattern(source_fs, source_fs._strip_protocol(source)) is None:
            # Pair before dropping the directories, so that even a single file keeps its relative path.
            return [each for each in pair(source_fs, source, paths, target_fs, target) if not source_fs.isdir(each[0])]
        paths = [path for path in paths if not source_fs.isdir(path)]
    return pair(source_fs, source, paths, target_fs, target)


def markers_last(pairs: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Orders the steps of a copy or a move so that `_SUCCESS` follows the files for which it vouches."""
    return sorted(pairs, key=lambda step: Client._copy_round(step[1]))


def pair(source_fs, source, paths, target_fs, target) -> list[tuple[str, str]]:
    """Gives a target to each of the `paths` that `source` has selected."""
    if not paths:
        return []
    if is_list(target):
        return list(zip(paths, map(target_fs._strip_protocol, target), strict=True))
    if is_list(source):
        keeps_name = False
    elif _pattern(source_fs, source_fs._strip_protocol(source)) is not None:
        keeps_name = len(paths) == 1
    else:
        is_directory = os.fspath(target).endswith("/") or target_fs.isdir(target)
        keeps_name = is_directory and not os.fspath(source).endswith("/")
    return list(
        zip(paths, other_paths(paths, target_fs._strip_protocol(target), exists=keeps_name, flatten=is_list(source)))
    )


def check_collisions(source_fs, pairs: list[tuple[str, str]]) -> None:
    """Raises ValueError if two files would get the same name."""
    sources = {}
    for source, target in pairs:
        other = sources.setdefault(target, source)
        if other != source and not (source_fs.isdir(source) and source_fs.isdir(other)):
            raise ValueError(f"{other} and {source} would both become {target}: give each its own target")


def plan_within(fs, pairs: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """The steps of a copy or move within one file system, without repeats and without files that are in place already.

    Raises ValueError if a step would destroy what another one needs or has made.
    """
    pairs = list(dict.fromkeys(pairs))
    check_collisions(fs, pairs)
    pairs = [(source, target) for source, target in pairs if source != target]
    later = set()
    for source, target in reversed(pairs):
        if source in ancestors(target):
            raise ValueError(f"{source} cannot go to {target}, which is inside it")
        if target in later:
            raise ValueError(f"{source} would replace {target}, which is a source too: pass lists in another order")
        later.add(source)
    return pairs


def are_entangled(pairs: list[tuple[str, str]]) -> bool:
    """Whether a source or a target is at or below another one."""
    paths = [path for pair in pairs for path in pair]
    return len(set(outermost(paths))) < len(paths)


def _pattern(fs, path: str, removes: bool = False) -> str | None:
    """Returns the glob pattern for `path`, or None if it is a literal name.

    Leading directories that exist are taken literally, even within a pattern.
    """
    # The keys of an fsspec mapper are always literal. The mapper is detected on the call stack, because
    # `fsspec.get_mapper` and unpickling would bypass a subclass.
    if not glob.has_magic(path) or any(callers("fsspec.mapping")):
        return None
    literal = path
    while glob.has_magic(literal) and not fs.exists(literal):
        literal = posixpath.dirname(literal)
    rest = path[len(literal) :]
    if not glob.has_magic(rest):
        return None
    pattern = glob.escape(literal) + rest
    if removes and "[" in rest:
        message = f"{path} does not exist. If it is meant as a pattern, pass fs.glob({pattern!r}) instead of {path!r}"
        raise FileNotFoundError(errno.ENOENT, message)
    return pattern


def ancestors(path: str):
    """The directories above a path, from its parent up."""
    while (parent := posixpath.dirname(path)) != path:
        yield parent
        path = parent
