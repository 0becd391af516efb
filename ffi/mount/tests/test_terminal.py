"""Closing the terminal of `citius local --fuse`."""

import contextlib
import os
import signal
import subprocess
from pathlib import Path

from conftest import TIMEOUT, is_mounted, wait_until


@contextlib.contextmanager
def local_in_terminal(top, *wrapper):
    """Yields the process, and the terminal's end of its pty. The cluster has a file that is only in memory."""
    (top / "folder").mkdir()
    (top / "source").write_text("only in memory")
    citius = [
        "env",
        "--unset=CITIUS_MASTER",
        "--unset=CITIUS_TOKEN_FILE",
        os.environ["CITIUS_BIN"],
        f"--home={top}/home",
    ]
    flags = [
        "--listen=127.0.0.1:0",
        "--memory=128MiB",
        "--shards=1",
        "--keep-memory=0",
        "--mount=/data=./folder",
        "--fuse=mount",
    ]
    # The tests themselves may run under nohup.
    command = ["setsid", "--ctty", "env", "--default-signal=HUP", *wrapper, *citius, "local", *flags]
    terminal, tty = [open(end, "r+b", buffering=0) for end in os.openpty()]
    with terminal, tty, subprocess.Popen(command, cwd=top, stdin=tty, stdout=tty, stderr=tty) as local:
        try:
            wait_until((top / "home/endpoint").exists)
            subprocess.check_call([*citius, "cp", "--write-type=must-cache", "source", "/data/cached"], cwd=top)
            assert os.listdir(top / "folder") == []
            yield local, terminal
        finally:
            local.kill()
            subprocess.run(["umount", "--lazy", "--quiet", "--no-canonicalize", top / "mount"])


def test_closed_terminal_unmounts_and_saves_files(tmp_path):
    """Regression: SIGHUP killed the cluster, so its files were not saved, and each call on the mount hung for a minute."""
    with local_in_terminal(tmp_path) as (local, terminal):
        with open(tmp_path / "mount/data/open", "w") as writer:
            terminal.close()
            wait_until(lambda: not is_mounted(tmp_path / "mount"))
            # A shell passes on the signal that the kernel sends too.
            local.send_signal(signal.SIGHUP)
            writer.write("written during the stop")
        assert local.wait(TIMEOUT) == 0
    assert (tmp_path / "folder/cached").read_text() == "only in memory"
    assert (tmp_path / "folder/open").read_text() == "written during the stop"


def test_nohup_outlives_its_terminal(tmp_path):
    with local_in_terminal(tmp_path, "nohup") as (local, terminal):
        terminal.close()
        assert (tmp_path / "mount/data/cached").read_text() == "only in memory"
        # The read alone could have come before a stop.
        ignored = Path(f"/proc/{local.pid}/status").read_text().split("SigIgn:")[1].split()[0]
        assert int(ignored, 16) & 1 << (signal.SIGHUP - 1)
        local.terminate()
        assert local.wait(TIMEOUT) == 0
