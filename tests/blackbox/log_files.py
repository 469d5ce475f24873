"""Reads a node's log files, which its own threads write shortly after each event."""

from __future__ import annotations

import contextlib
import re
import subprocess
import time
from pathlib import Path

#: A thread that writes a log, while it is runnable or waits for the disk.
WRITING = re.compile(r"\(warren-(stderr|audit)\) [RD]")
#: A node that logs constantly may never be seen idle.
WAIT_MAX_S = 1


def read_log(path: Path, process: subprocess.Popen[bytes] | None) -> str:
    """Returns the file's text once `process` has written the lines that it has logged so far."""
    deadline = time.monotonic() + WAIT_MAX_S
    with contextlib.suppress(OSError):
        for stat in Path(f"/proc/{process.pid}/task").glob("*/stat") if process else ():
            while WRITING.search(stat.read_text()) and time.monotonic() < deadline:
                time.sleep(0.001)
    return path.read_text(errors="replace")
