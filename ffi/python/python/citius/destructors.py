"""Detects that a destructor is closing a file through Arrow, by searching the native stack.

Python's frames do not show this. Arrow's buffered and compressed streams close their file when they are destroyed,
through `arrow::io::internal::CloseFromDestructor` (cpp/src/arrow/io/interfaces.cc). Arrow also hides that an `io`
wrapper around its stream is being garbage-collected.
"""

import collections
import ctypes
import functools
import gc
import sys
import threading
import typing

# How many native frames are searched. They must cover the interpreter, ctypes and a few nested streams.
FRAMES_MAX = 64
SYMBOLS = (b"CloseFromDestructor", b"PyObject_CallFinalizer")


class _SymbolInfo(ctypes.Structure):
    """`Dl_info` of dladdr(3)."""

    _fields_ = [
        ("file", ctypes.c_char_p),
        ("base", ctypes.c_void_p),
        ("name", ctypes.c_char_p),
        ("address", ctypes.c_void_p),
    ]


_libc = ctypes.CDLL(None)
# The cycle collector has no public symbol to search for, so gc callbacks record when it starts and stops. `_phases`
# covers all threads and has the latest phase last, and `_own_phases` covers this thread. The callbacks are built-in
# methods, because a Python function would swallow Ctrl-C.
_phases: collections.OrderedDict[str, object] = collections.OrderedDict(stop=None)
_own_phases = threading.local()
gc.callbacks.extend([_own_phases.__setattr__, _phases.__setitem__, typing.cast(typing.Any, _phases.move_to_end)])


def is_in_arrow_destructor() -> bool:
    return "pyarrow" in sys.modules and is_in_native_destructor()


def is_in_native_destructor() -> bool:
    if list(_phases)[-1] == "start" and _phases["start"] is getattr(_own_phases, "start", None):
        return True
    frames = (ctypes.c_void_p * FRAMES_MAX)()
    return any(map(_is_destructor, frames[: _libc.backtrace(frames, FRAMES_MAX)]))


# The results are cached, because dladdr searches all symbols of a library.
@functools.lru_cache(maxsize=4096)
def _is_destructor(address: int) -> bool:
    info = _SymbolInfo()
    return bool(_libc.dladdr(ctypes.c_void_p(address), ctypes.byref(info))) and any(
        it in (info.name or b"") for it in SYMBOLS
    )
