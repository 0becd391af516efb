"""Runs random calls on a mount and in a local folder, compares results and trees, and shrinks what differs.

A call is a tuple, such as `("rename", "a", "d/b")`. A *sequence* of calls follows from its seed, and runs in a new
directory. Its first calls, such as `("stored", "a", "text", "600")`, name the files that the store has there before.

All that is left out of the comparison is a difference from a local disk that docs/mount.md or ffi/mount/README.md documents:

- Times that no call has set, inode numbers, link counts, the sizes and times of directories, and the order of a listing.
- While a file has two names: a change of its attributes, and a rename between them. A write in place must fail.
- Special files, names that a store may refuse, owners, and the setuid, setgid and sticky bits.
"""

import ctypes
import errno
import hashlib
import itertools
import os
import random
import shutil
import stat
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

SEQUENCE_CALLS = 50
# A marker is uploaded after the other files, and a temporary name may be held back.
FILES, DIRECTORIES = ["a", "b", "x.tmp", "_SUCCESS"], ["d", "e", "d.tmp"]
STORED_PATHS = [*FILES, "d/a", "d/_SUCCESS", "d.tmp/b"]
# Calls set only times before this one, in seconds since 1970.
SET_TIME_MAX = 1_500_000_000
TARGETS = ["a", "b", "d", "d/a", "missing"]
MODES = [0o600, 0o640, 0o644, 0o700, 0o755]
# Most calls that fail test only the kernel.
FAILING_SHARE = 0.1
# Long enough for the upload of a pending file to begin.
PAUSE = 0.3
SHRINK_TIMEOUT = 120

AT_FDCWD, RENAME_NOREPLACE, RENAME_EXCHANGE = -100, 1, 2
LIBC = ctypes.CDLL(None, use_errno=True)


def write(path, flags, text, mode=0o644, offset=0, syncs=False):
    descriptor = os.open(path, os.O_WRONLY | flags, mode)
    try:
        os.pwrite(descriptor, text.encode(), offset)
        if syncs:
            os.fsync(descriptor)
    finally:
        os.close(descriptor)


def fsync(path):
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def renameat2(one, other, flag):
    if LIBC.renameat2(AT_FDCWD, bytes(one), AT_FDCWD, bytes(other), flag):
        raise OSError(ctypes.get_errno(), "renameat2")


def move_by_link(old, new):
    os.link(old, new, follow_symlinks=False)
    os.unlink(old)


def store(path: Path, text: str, mode: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(int(mode, 8))


def truncate(path: Path, length: int) -> None:
    """File systems differ in whether a truncation to the same length changes the time."""
    os.truncate(path, length + (length == path.stat().st_size))


def set_time(mode: int, seconds: float) -> int | None:
    return int(seconds) if stat.S_ISREG(mode) and seconds < SET_TIME_MAX else None


def status(path):
    found = os.lstat(path)
    length = None if stat.S_ISDIR(found.st_mode) else found.st_size
    return stat.filemode(found.st_mode), length, set_time(found.st_mode, found.st_mtime)


def shown(content):
    """Short content as it is, and long content as its length and digest."""
    return content if len(content) <= 60 else f"{len(content)} bytes, {hashlib.sha256(content).hexdigest()[:12]}"


# Each takes the top directory, and the arguments of the call.
CALLS = {
    "stored": lambda top, name, text, mode: store(top / name, text, mode),
    "create": lambda top, name, text, mode: write(top / name, os.O_CREAT | os.O_EXCL, text, int(mode, 8)),
    "overwrite": lambda top, name, text: write(top / name, os.O_CREAT | os.O_TRUNC, text),
    "overwrite and fsync": lambda top, name, text: write(top / name, os.O_CREAT | os.O_TRUNC, text, syncs=True),
    "append": lambda top, name, text: write(top / name, os.O_CREAT | os.O_APPEND, text),
    "edit": lambda top, name, text, offset: write(top / name, 0, text, offset=offset),
    "truncate": lambda top, name, length: truncate(top / name, length),
    "rename": lambda top, old, new: os.rename(top / old, top / new),
    "rename exclusively": lambda top, old, new: renameat2(top / old, top / new, RENAME_NOREPLACE),
    "exchange": lambda top, one, other: renameat2(top / one, top / other, RENAME_EXCHANGE),
    "link and unlink": lambda top, old, new: move_by_link(top / old, top / new),
    "link": lambda top, old, new: os.link(top / old, top / new, follow_symlinks=False),
    "symlink": lambda top, name, target: os.symlink(target, top / name),
    "unlink": lambda top, name: os.unlink(top / name),
    "mkdir": lambda top, name, mode: os.mkdir(top / name, int(mode, 8)),
    "rmdir": lambda top, name: os.rmdir(top / name),
    "chmod": lambda top, name, mode: os.chmod(top / name, int(mode, 8)),
    "utime": lambda top, name, seconds: os.utime(top / name, (seconds, seconds)),
    "fsync": lambda top, name: fsync(top / name),
    "read": lambda top, name: shown((top / name).read_bytes()),
    "readlink": lambda top, name: os.readlink(top / name),
    "stat": lambda top, name: status(top / name),
    "list": lambda top, name: sorted(os.listdir(top / name)),
    "walk": lambda top: tree(top),
}
WRITES_IN_PLACE = {"overwrite", "overwrite and fsync", "append", "edit", "truncate"}


def outcome(top, call):
    try:
        return CALLS[call[0]](top, *call[1:])
    except OSError as error:
        return errno.errorcode[error.errno]


def has_other_name(path: Path) -> bool:
    return os.path.isfile(path) and path.stat().st_nlink > 1


def is_left_out(local: Path, call: tuple) -> bool:
    if call[0] in ("rename", "rename exclusively", "exchange") and call[1] != call[2]:
        paths = [local / name for name in call[1:]]
        return all(map(os.path.lexists, paths)) and os.path.samestat(*map(os.lstat, paths))
    return call[0] in ("chmod", "utime") and has_other_name(local / call[1])


def local_outcome(local: Path, call: tuple) -> object:
    if call[0] in WRITES_IN_PLACE and has_other_name(local / call[1]):
        return errno.errorcode[errno.EOPNOTSUPP]
    return outcome(local, call)


def draw(chance, text):
    """One call, or the two with which programs replace a file or a link."""

    def path(names):
        return "/".join([*chance.choices(DIRECTORIES, k=chance.choice([0, 0, 0, 1, 1, 2])), chance.choice(names)])

    file, directory, one, other = path(FILES), path(DIRECTORIES), *(path(FILES * 2 + DIRECTORIES) for _ in range(2))
    temporary = str(Path(file).with_name(chance.choice(["x.tmp", "new"])))
    mode, target, offset = f"{chance.choice(MODES):o}", chance.choice(TARGETS), chance.choice([0, 2, 9, 5000])
    weighted = [
        (3, [("create", file, text, mode)]),
        (3, [("overwrite", file, text)]),
        (1, [("overwrite and fsync", file, text)]),
        (3, [("append", file, text)]),
        (2, [("edit", file, text, offset)]),
        (2, [("truncate", file, offset)]),
        (2, [("overwrite", temporary, text), (chance.choice(["rename", "rename exclusively"]), temporary, file)]),
        (2, [("symlink", temporary, target), ("rename", temporary, file)]),
        (12, [("rename", one, other)]),
        (5, [("rename exclusively", one, other)]),
        (12, [("exchange", one, other)]),
        (4, [("link and unlink", one, other)]),
        (3, [("link", one, other)]),
        (2, [("symlink", file, target)]),
        (6, [("unlink", one)]),
        (4, [("mkdir", directory, chance.choice(["755", "755", "700"]))]),
        (4, [("rmdir", directory)]),
        (4, [("chmod", one, mode)]),
        (3, [("utime", one, chance.randrange(SET_TIME_MAX))]),
        (2, [("fsync", chance.choice([".", one]))]),
        (4, [("read", one)]),
        (4, [("readlink", one)]),
        (3, [("stat", one)]),
        (2, [("list", chance.choice([".", directory]))]),
        (2, [("walk",)]),
        (1.5, [("persist",)]),
        (0.4, [("pause",)]),
    ]
    weights, choices = zip(*weighted)
    return chance.choices(choices, weights)[0]


def generate(seed, scratch):
    """The sequence of a seed. It is tried out in the new directory `scratch`, so that most of its calls succeed."""
    chance = random.Random(seed)
    stored = chance.sample(STORED_PATHS, chance.randrange(len(STORED_PATHS)))
    calls = [("stored", path, f"old {path}", f"{chance.choice(MODES):o}") for path in stored]
    scratch.mkdir()
    for call in calls:
        outcome(scratch, call)
    while len(calls) < SEQUENCE_CALLS:
        for call in draw(chance, f"<{len(calls)}>"):
            if is_left_out(scratch, call):
                break
            has_failed = call[0] in CALLS and local_outcome(scratch, call) in errno.errorcode.values()
            if has_failed and chance.random() > FAILING_SHARE:
                break
            calls.append(call)
    shutil.rmtree(scratch)
    return calls


def tree(top, below=""):
    """Maps each path to its kind and mode as `ls` shows them, its content or target, and a time that was set."""
    found = {}
    for name in os.listdir(top / below):
        path = os.path.join(below, name)
        own = os.lstat(top / path)
        mode = own.st_mode
        if stat.S_ISDIR(mode):
            found |= {path: (stat.filemode(mode), None, None), **tree(top, path)}
        else:
            content = os.readlink(top / path).encode() if stat.S_ISLNK(mode) else (top / path).read_bytes()
            found[path] = (stat.filemode(mode), shown(content), set_time(mode, own.st_mtime))
    return found


def compare_trees(place, read, expected):
    try:
        found = read()
    except OSError as error:
        return Difference(place, f"it cannot be read: {error}")
    paths = [path for path in sorted(found.keys() | expected.keys()) if found.get(path) != expected.get(path)]
    lines = [f"{path} is {found.get(path)} instead of {expected.get(path)}" for path in paths]
    return Difference(place, "; ".join(lines)) if lines else None


@dataclass
class Difference:
    place: str
    details: str


@dataclass
class Tester:
    """Runs each sequence in a new directory. The three functions take the name of that directory."""

    mount: Path
    local: Path
    prepare: Callable[[str], None]  # Copies the local directory into the store, without Citius.
    persist: Callable[[str], str | None]  # Returns the error.
    stored_tree: Callable[[str], dict]
    numbers = itertools.count()

    def run(self, calls):
        """Returns the first difference and the calls up to it, or None."""
        name = f"run-{next(self.numbers)}"
        mounted, local = self.mount / name, self.local / name
        local.mkdir()
        for call in calls:
            if call[0] == "stored":
                outcome(local, call)
        self.prepare(name)
        try:
            for count, call in enumerate([*calls, ("persist",)], 1):
                if difference := self.step(name, call):
                    # A write-back mount would report an error of this sequence to the next one.
                    outcome(self.mount, ("fsync", "."))
                    return difference, calls[:count]
            difference = compare_trees("the mount", lambda: tree(mounted), tree(local))
            return difference and (difference, calls)
        finally:
            shutil.rmtree(local)

    def step(self, name, call):
        if call[0] == "stored" or is_left_out(self.local / name, call):
            return None
        if call == ("pause",):
            return time.sleep(PAUSE)
        if call == ("persist",):
            if error := self.persist(name):
                return Difference("persist", error)
            return compare_trees("the store", lambda: self.stored_tree(name), tree(self.local / name))
        found, expected = outcome(self.mount / name, call), local_outcome(self.local / name, call)
        return Difference(f"the call {call[0]}", f"{found} instead of {expected}") if found != expected else None

    def shrink(self, difference, calls):
        """Drops ever shorter runs of calls, as long as a difference remains in the same place (delta debugging).

        Many calls matter only because an upload ends meanwhile. A `persist` in their place does the same, and always.
        """
        deadline, length = time.monotonic() + SHRINK_TIMEOUT, len(calls)
        while length:
            length, before = (length + 1) // 2, calls
            for start, instead in itertools.product(reversed(range(0, len(calls), length)), [[], [("persist",)]]):
                if time.monotonic() > deadline:
                    return difference, calls
                simpler = calls[:start] + instead + calls[start + length :]
                found = start < len(calls) and simpler != calls and self.run(simpler)
                if found and found[0].place == difference.place:
                    difference, calls = found
            if length == 1 and calls == before:
                break
        return difference, calls

    def check(self, seed):
        """Runs the sequence of a seed. Returns a report if something differs."""
        if not (found := self.run(generate(seed, self.local / "scratch"))):
            return None
        difference, calls = self.shrink(*found)
        return f"seed {seed}, {difference.place}: {difference.details}\n    {calls}"
