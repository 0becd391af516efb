"""The calling frames, for what wrappers know and do not pass on."""

import sys
from collections.abc import Iterator
from types import FrameType


def callers(module: str | None = None) -> Iterator[FrameType]:
    """The frames of this thread from the inside out; with a `module`, only its own."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        if module is None or frame.f_globals.get("__name__") == module:
            yield frame
        frame = frame.f_back
