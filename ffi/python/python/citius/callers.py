"""Inspects the call stack, to find information that wrapper libraries do not pass on."""

import sys
from collections.abc import Iterator
from types import FrameType


def callers(module: str | None = None) -> Iterator[FrameType]:
    """Yields this thread's frames, innermost first. If `module` is given, yields only that module's frames."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        if module is None or frame.f_globals.get("__name__") == module:
            yield frame
        frame = frame.f_back
