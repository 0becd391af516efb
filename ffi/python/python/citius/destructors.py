"""Finds out whether a C++ destructor of Arrow is the caller. No frame of Python shows that.

Arrow's buffered and compressed streams close their file when they are destroyed, through `arrow::io::internal::CloseFromDestructor`
(cpp/src/arrow/io/interfaces.cc). So its name is looked for on the native stack.
"""

import ctypes
import functools
import sys

# Between the destructor and this module are the interpreter, ctypes and a few nested streams.
FRAMES_MAX = 64
SYMBOL = b"CloseFromDestructor"


class _SymbolInfo(ctypes.Structure):
    """`Dl_info` of dladdr(3)."""

    _fields_ = [("file", ctypes.c_char_p), ("base", ctypes.c_void_p), ("name", ctypes.c_char_p), ("address", ctypes.c_void_p)]


_libc = ctypes.CDLL(None)


def is_in_arrow_destructor() -> bool:
    if "pyarrow" not in sys.modules:
        return False
    frames = (ctypes.c_void_p * FRAMES_MAX)()
    return any(map(_is_destructor, frames[: _libc.backtrace(frames, FRAMES_MAX)]))


# dladdr searches all symbols of a library.
@functools.lru_cache(maxsize=4096)
def _is_destructor(address: int) -> bool:
    info = _SymbolInfo()
    return bool(_libc.dladdr(ctypes.c_void_p(address), ctypes.byref(info))) and SYMBOL in (info.name or b"")
