"""Locates and runs the programs under test."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from targets import HOST, REPOSITORY

WARREN = Path(os.environ.get("WARREN_BIN", REPOSITORY / "target/release/warren"))
WARRENCTL = Path(os.environ.get("WARRENCTL", REPOSITORY / "target/release/warrenctl"))
XTASK = Path(os.environ.get("WARREN_XTASK", REPOSITORY / "target/release/xtask"))


class HttpNode(Protocol):
    """A node of any launcher: only its HTTP port matters."""

    http: int


def warrenctl(
    node: HttpNode | None,
    *arguments: str | Path,
    status: int | None = 0,
    stdin: str = "",
    cwd: Path | None = None,
    environment: dict[str, str] | None = None,
    within: Sequence[str] = (),
    deadline_s: int = 30,
) -> subprocess.CompletedProcess[str]:
    """Runs warrenctl as guest, and checks its exit status as `run` does.

    `node` is None for commands that need no broker. `within` is a command that runs it, such as
    `nsenter`. The default deadline of warrenctl is too short for a busy test machine.
    """
    options = ["--deadline", str(deadline_s)] if node else []
    address = {"WARREN_URL": f"http://{HOST}:{node.http}"} if node else {}
    return run(*within, WARRENCTL, *options, *arguments, status=status, stdin=stdin, cwd=cwd, environment=address | (environment or {}))


def run(
    *command: str | Path,
    status: int | None = 0,
    stdin: str = "",
    cwd: Path | None = None,
    environment: dict[str, str] | None = None,
) -> subprocess.CompletedProcess[str]:
    """Runs a command with only the given environment, and checks its exit status unless `status` is None."""
    result = subprocess.run(command, cwd=cwd, env=isolated(environment or {}), input=stdin, capture_output=True, text=True, timeout=240)
    assert status in (None, result.returncode), result
    return result


def isolated(environment: dict[str, str]) -> dict[str, str]:
    """Returns an environment that inherits only PATH, so that a developer's profiles and variables change no result."""
    return {"PATH": os.environ["PATH"], **environment}
