"""Distinguishes a deliberate close from the cleanup after a program has failed or forgotten its file.

Wrappers such as `io.TextIOWrapper`, `fsspec.open` and the writers of pandas and pyarrow call `close()` in both cases,
without passing on the reason. So the reason is inferred from the exception that is being handled and the call stack.
"""

import dis
import enum
import inspect
import itertools
import sys
from types import FrameType

from citius.callers import callers
from citius.destructors import is_in_arrow_destructor, is_in_native_destructor

# In `async with`, the wait for `__aexit__` is at most this many instructions after its call.
AWAIT_INSTRUCTIONS_MAX = 3
# Instructions after which execution never falls through to the next instruction.
ENDS_OF_FLOW = {"RERAISE", "RAISE_VARARGS", "JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_BACKWARD_NO_INTERRUPT"}
# Functions of `sys` and `os` that end the program.
EXITS = {"exit", "_exit", "abort"}
# The methods by which fsspec's `simplecache` and `filecache` upload the files that are closed.
UPLOADS = {"commit", "commit_many"}


class Reason(enum.Enum):
    """Why a file is closed."""

    DELIBERATE = enum.auto()
    # A `with` block ends by an exception.
    FAILED_BLOCK = enum.auto()
    # The exception may mean no failure: a generator is closed, the program exits with success, or its handler exits.
    ABANDONED = enum.auto()
    # The close is in a `finally` block that runs for an exception, or in an `except` block that raises.
    FAILED_PROGRAM = enum.auto()
    # The file or its wrapper is being garbage-collected.
    COLLECTED = enum.auto()


class Opening:
    """Records the exceptions and the finalizer that were already active when a file was opened.

    They do not count as a failure at the close, because a program may write whole files during its cleanup, such as a
    last checkpoint.
    """

    def __init__(self):
        self._is_in_finalizer = _is_in_finalizer()
        self._errors = []
        error = sys.exception()
        while error is not None and not self._knows(error):
            self._errors.append(error)
            error = error.__context__

    def reason_of_close(self) -> Reason:
        """Why the calling code closes the file."""
        if self._is_collected():
            return Reason.COLLECTED
        error = sys.exception()
        return Reason.DELIBERATE if error is None or self._knows(error) else _reason_during(error)

    def reason_of_exit(self, error: BaseException | None) -> Reason:
        """Why the file's own `with` block ends. Finalizers call `__exit__` too, such as that of fsspec's `ZipFileSystem`."""
        if error is not None:
            return _reason_of_block(error)
        return Reason.COLLECTED if self._is_collected() else Reason.DELIBERATE

    def _is_collected(self) -> bool:
        return not self._is_in_finalizer and _is_in_finalizer()

    def _knows(self, error: BaseException) -> bool:
        return any(error is known for known in self._errors)


def is_upload_of_cache() -> bool:
    """Whether the caller is a cache of fsspec. These write a local file, and upload it at any close."""
    return any(frame.f_code.co_name in UPLOADS for frame in callers("fsspec.implementations.cached"))


def reason_of_upload() -> Reason:
    """Why the calling code uploads files."""
    if not is_upload_of_cache():
        return Reason.DELIBERATE
    # There is no `Opening` for these files, but the arguments of `__exit__` show whether a `with` block has failed.
    for frame in itertools.takewhile(_is_of_file_system, callers()):
        if frame.f_code.co_name == "__exit__":
            names, rest, _, values = inspect.getargvalues(frame)
            kind = values[rest][0] if rest else values[names[1]]
            return Reason.DELIBERATE if kind is None else Reason.FAILED_BLOCK
    if _is_in_finalizer() or is_in_native_destructor():
        return Reason.COLLECTED
    error = sys.exception()
    return Reason.DELIBERATE if error is None else _reason_during(error)


def _is_of_file_system(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__", "").partition(".")[0] in ("citius", "fsspec")


def _is_in_finalizer() -> bool:
    return any(frame.f_code.co_name == "__del__" for frame in callers()) or is_in_arrow_destructor()


def _reason_during(error: BaseException) -> Reason:
    # A traceback begins at the frame that handles its exception.
    reason = Reason.DELIBERATE if error.__traceback__ is None else _reason_in_handler(error.__traceback__.tb_frame)
    return Reason.ABANDONED if reason is not Reason.DELIBERATE and _is_silent(error) else reason


def _reason_of_block(error: BaseException) -> Reason:
    return Reason.ABANDONED if _is_silent(error) else Reason.FAILED_BLOCK


def _is_silent(error: BaseException) -> bool:
    return isinstance(error, GeneratorExit) or (isinstance(error, SystemExit) and error.code in (None, 0))


def _reason_in_handler(frame: FrameType) -> Reason:
    """Classifies a close inside an exception handler.

    The close is deliberate if the program can continue after the handler, as with `except EOFError: file.close()`. Only
    the bytecode shows that: such a handler reaches POP_EXCEPT, and a `finally` block does not.
    """
    code = list(dis.get_instructions(frame.f_code))
    indexes = {instruction.offset: index for index, instruction in enumerate(code)}
    current = max((index for offset, index in indexes.items() if offset <= frame.f_lasti), default=0)
    if any(each.opname == "WITH_EXCEPT_START" for each in code[max(0, current - AWAIT_INSTRUCTIONS_MAX) : current + 1]):
        return Reason.FAILED_BLOCK
    pending, seen, reason = [current], set(), Reason.FAILED_PROGRAM
    while pending:
        index = pending.pop()
        if index in seen or index == len(code):
            continue
        seen.add(index)
        instruction = code[index]
        if instruction.opname == "POP_EXCEPT":
            return Reason.DELIBERATE
        if instruction.opcode in dis.hasname and instruction.argval in EXITS:
            reason = Reason.ABANDONED
            continue
        if instruction.opcode in dis.hasjrel:
            pending.append(indexes[instruction.argval])
        if instruction.opname not in ENDS_OF_FLOW:
            pending.append(index + 1)
    return reason
