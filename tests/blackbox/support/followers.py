"""Runs `warrenctl backup follow`, and reads what it has stored."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from launcher import TIMEOUT_S
from programs import WARRENCTL, HttpNode, isolated, warrenctl
from targets import HOST, eventually


def new_key(path: Path) -> Path:
    path.write_bytes(base64.b64encode(os.urandom(32)) + b"\n")
    return path


def time_ms(instant: Path) -> int:
    return int(instant.name.split("-")[1])


class Follower:
    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process, self.log = process, log

    def await_output(self, text: str, times: int = 1, timeout: float = TIMEOUT_S) -> None:
        try:
            eventually(lambda: self.log.read_text().count(text) >= times or self.process.poll() is not None, timeout, f"the follower prints {text!r}")
        finally:
            assert self.process.poll() is None and self.log.read_text().count(text) >= times, self.log.read_text()


class Repository:
    """A destination whose files appear in `directory`. `address` is its name on the command line, if that differs."""

    def __init__(self, directory: Path, address: str = "", environment: dict[str, str] | None = None) -> None:
        self.directory, self.address, self.environment = directory, address or str(directory), environment or {}

    @contextlib.contextmanager
    def followed(self, nodes: list[HttpNode], *options: str, interval: str = "1s", deadline: str | None = "30") -> Iterator[Follower]:
        """Yields a follower that has started its chain, and kills it afterwards."""
        urls = ",".join(f"http://{HOST}:{node.http}" for node in nodes)
        command = [WARRENCTL, "--url", urls, *(["--deadline", deadline] if deadline else []), "backup", "follow", self.address, "--interval", interval, *options]
        with tempfile.NamedTemporaryFile() as log, subprocess.Popen(command, env=isolated(self.environment), stdin=subprocess.DEVNULL, stdout=log, stderr=log) as process:
            try:
                follower = Follower(process, Path(log.name))
                follower.await_output("started a chain", timeout=4 * TIMEOUT_S)
                yield follower
            finally:
                process.kill()
                print(Path(log.name).read_text())

    def chains(self) -> list[Path]:
        return sorted({instant.parent for instant in self.instants("in*")})

    def instants(self, kind: str = "instant") -> list[Path]:
        return sorted(self.directory.glob(f"*/*.{kind}"), key=time_ms)

    def files(self) -> dict[Path, int]:
        """Returns the size of each finished file."""
        return {file: file.stat().st_size for file in self.directory.glob("*/*") if file.suffix != ".tmp"}

    def await_instant(self, kind: str = "instant") -> Path:
        """Waits for an instant that has everything that was confirmed before the call."""
        now_ms = time.time() * 1000
        # An S3 server may show a file while it is receiving it.
        count = 1 + self.address.startswith("s3:")
        return eventually(lambda: [file for file in self.instants(kind) if time_ms(file) > now_ms][count - 1:], TIMEOUT_S, f"a new {kind} file")[0]

    def run(self, verb: str, *arguments: str | Path, status: int | None = 0, node: HttpNode | None = None) -> subprocess.CompletedProcess[str]:
        return warrenctl(node, "backup", verb, self.address, *arguments, status=status, environment=self.environment)

    def status(self) -> dict[str, Any]:
        return json.loads(self.run("status", "-o", "json").stdout)

    def extract(self, directory: Path, *options: str) -> dict[str, Any]:
        """Extracts a backup and returns its manifest."""
        return json.loads(self.run("extract", directory, "-o", "json", *options).stdout)

    def copy_with_age(self, chain: Path, age_s: int) -> Path:
        """Returns a chain that a listing takes for an older one. Its instants cannot be read."""
        cluster, started, random = chain.name.split("-")
        copy = chain.with_name(f"{cluster}-{int(started) - age_s * 1000}-{random}")
        copy.mkdir()
        for file in chain.glob("*-*"):
            name = file.name.replace(str(time_ms(file)), str(time_ms(file) - age_s * 1000)) if file.suffix else file.name
            shutil.copy(file, copy / name)
        return copy
