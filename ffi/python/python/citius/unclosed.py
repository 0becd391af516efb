"""Publishes the files that a program drops or leaves open, unless it fails.

Nobody has said that such a file is complete. So it never replaces another, and if its bytes are discarded, the process
does not exit with status 0. The native `Writer` enforces both; this module decides when it is asked to publish:

- A file that is dropped is published at once, so that the next line of the program can read it.
- If an exception drops it, it is *held* until the program has survived that exception.
- A file that is open at the end is published after the interpreter has stopped. Only then is the exit status known, and
  have all finalizers written their last bytes, such as the directory of a zip archive.
"""

import _io
import _thread
import atexit
import gc
import io
import os
import sys
import threading
import time
import warnings
import weakref
from contextlib import suppress
from types import CodeType, FrameType
from typing import Any, NoReturn

from citius import _citius

# How often a held file checks whether the program has survived, in seconds.
HOLD_INTERVAL = 1.0
# The attributes in which the streams of the standard library, and ours, keep the stream below them.
INNER_STREAMS = ("buffer", "raw", "fileobj", "_fp", "_file")
WRAPPERS_MAX = 8


class _Process:
    """The unclosed files of this process. A forked process starts without any."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        # In the order in which they were opened.
        self.files: dict[Unclosed, None] = {}
        self.held: dict[str, Unclosed] = {}
        self.has_exit_hooks = False
        self.is_ending = False


_process = _Process()
os.register_at_fork(after_in_child=_process.reset)


class Unclosed:
    """A file being written, until it is closed or discarded. It outlives its file object."""

    def __init__(self, file: io.RawIOBase, name: str, writer: _citius.Writer) -> None:
        self.file = weakref.ref(file)
        self._name, self._writer = name, writer
        # Only the id is kept, because the traceback would keep the file object alive.
        self._earlier_error = id(sys.exception())
        # The thread that is in the file's `with` block.
        self.block_thread: int | None = None
        self._is_pending = True
        _process.files[self] = None
        if _process.is_ending:
            self.leave_to_exit()
        elif not _process.has_exit_hooks:
            _add_exit_hooks()

    def forget(self) -> bool:
        """Records that the file's fate is decided. Returns whether it was still up to this process."""
        self._is_pending = False
        if _process.held.get(self._name) is self:
            _process.held.pop(self._name, None)
        return _process.files.pop(self, False) is None

    def drop(self, is_unwinding: bool) -> None:
        """The program can no longer write to the file. `is_unwinding` says that an exception is the cause."""
        if not self._is_pending or self not in _process.files:
            return
        caller = _caller_of_package()
        if _is_ending_program(caller):
            _process.held[self._name] = self
        elif is_unwinding or id(sys.exception()) not in (id(None), self._earlier_error):
            _process.held[self._name] = self
            # Unlike `threading`, this takes no lock that the interrupted code may hold.
            with suppress(RuntimeError):
                _thread.start_new_thread(self._publish_if_survived, (threading.get_ident(), _outermost_code(caller)))
        else:
            self.publish()

    def publish(self) -> None:
        if self not in _process.files:
            return
        try:
            failure = self._writer.close_unclosed(self._name)
        finally:
            self.forget()
        if failure is not None:
            warnings.warn(failure, RuntimeWarning, stacklevel=3)

    def lose(self, cause: str) -> None:
        """Discards a file that is known to be incomplete, and makes the process fail."""
        _citius.fail_exit(f"{self._name} was discarded, because {cause}")
        self.discard()

    def discard(self) -> None:
        self.forget()
        self._writer.discard()

    def leave_to_exit(self) -> None:
        if self.forget():
            self._writer.close_at_exit(self._name)

    def _publish_if_survived(self, thread: int, program: CodeType | None) -> None:
        while True:
            time.sleep(HOLD_INTERVAL)
            frame = sys._current_frames().get(thread)
            # The interpreter prints the fatal exception and shuts down in calls of its own.
            has_ended = thread == threading.main_thread().ident and _outermost_code(frame) is not program
            if has_ended or not self._is_pending or not threading.main_thread().is_alive():
                return
            if sys._current_exceptions().get(thread) is None:
                return self.publish()


def release_path(name: str, mode: str) -> None:
    """Ends the write of a held file, because the program opens its path again."""
    if held := _process.held.get(name):
        if "w" in mode or "x" in mode:
            held.discard()
        else:
            held.publish()


def _caller_of_package() -> FrameType | None:
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    return frame


def _is_ending_program(caller: FrameType | None) -> bool:
    """Whether the exception that ended the program is being released, and with it the variables of its traceback."""
    if caller is None:
        return threading.get_ident() == threading.main_thread().ident
    return caller.f_code.co_name == "_bootstrap" and caller.f_globals.get("__name__") == "multiprocessing.process"


def _outermost_code(frame: FrameType | None) -> CodeType | None:
    while frame is not None and frame.f_back is not None:
        frame = frame.f_back
    return None if frame is None else frame.f_code


def _add_exit_hooks() -> None:
    _process.has_exit_hooks = True
    # atexit releases the arguments after it has run all handlers, which may still write and close files.
    atexit.register(id, _End())
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing is not None and multiprocessing.parent_process() is not None:
        # A forked child of multiprocessing ends by this call, and has no other hook that learns its exit status.
        exit_at_once = os._exit

        def exit_after_files(status: int) -> NoReturn:
            try:
                _end()
                status = _citius.run_exit_checks(status)
            except BaseException:
                status = status or 1
            exit_at_once(status)

        os._exit = exit_after_files


class _End:
    def __init__(self) -> None:
        self._pid = os.getpid()

    def __del__(self) -> None:
        if self._pid == os.getpid():
            _end()


def _end() -> None:
    _process.is_ending = True
    is_interrupted = isinstance(getattr(sys, "last_value", None), KeyboardInterrupt) and not hasattr(sys, "ps1")
    other_threads = sys._current_frames().keys() - {threading.get_ident()}
    files = []
    for unclosed in list(_process.files):
        if is_interrupted:
            # Python ends by the signal, so no exit handler would release the path.
            unclosed.lose("the program was interrupted")
        elif unclosed.block_thread in other_threads:
            unclosed.lose("a daemon thread was still in its `with` block")
        else:
            unclosed.leave_to_exit()
            files.append((unclosed, unclosed.file()))
    _drain_wrappers({id(file): unclosed for unclosed, file in files if file is not None})


def _drain_wrappers(files: dict[int, Unclosed]) -> None:
    """Makes the streams around some files, which are given by their `id`, pass on all bytes, from the outside in.

    Python finalizes streams in any order, and not at all in a child of multiprocessing or beside a daemon thread.
    """
    if not files:
        return
    wrappers = []
    for stream in gc.get_objects():
        # `isinstance` would run the code of lazy proxies.
        if issubclass(type(stream), _io._IOBase) and (found := _find_below(stream, files)):
            wrappers.append((*found, stream))
    for _, unclosed, stream in sorted(wrappers, key=lambda wrapper: -wrapper[0]):
        file: Any = unclosed.file()
        try:
            if stream.closed:
                continue
            if isinstance(stream, (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)):
                stream.flush()
            else:
                # Only its close makes a compressor write the end of its format.
                file._dealloc_warn(stream)
                stream.close()
        except Exception as error:
            unclosed.lose(f"it was never closed, and the stream around it failed: {error}")


def _find_below(stream: object, files: dict[int, Unclosed]) -> tuple[int, Unclosed] | None:
    """The file that a stream writes to, and the number of steps down to it."""
    for depth in range(1, WRAPPERS_MAX + 1):
        try:
            stream = next(inner for name in INNER_STREAMS if (inner := getattr(stream, name, None)) is not None)
        except Exception:
            return None
        if id(stream) in files:
            return depth, files[id(stream)]
    return None
