"""Runs `warren` with a given command line and environment, for tests of its configuration."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from types import TracebackType

import pika
from ports import free_ports
from targets import HOST, Api, eventually

REPOSITORY = Path(__file__).resolve().parents[3]
WARREN = Path(os.environ.get("WARREN_BIN", REPOSITORY / "target/release/warren"))
WARRENCTL = Path(os.environ.get("WARRENCTL", REPOSITORY / "target/release/warrenctl"))


def run(*command: str | Path, cwd: Path, environment: dict[str, str] | None = None, status: int = 0) -> subprocess.CompletedProcess[str]:
    """Runs a command with only the given environment, and checks its exit status."""
    result = subprocess.run(
        command,
        cwd=cwd,
        env={"PATH": os.environ["PATH"], **(environment or {})},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert result.returncode == status, result
    return result


class Server:
    """A node on free loopback ports. As a context manager, it runs and is ready."""

    def __init__(self, directory: Path, *arguments: str | Path, **environment: str) -> None:
        directory.mkdir(exist_ok=True)
        self.directory = directory
        self.command = [WARREN, *arguments]
        self.amqp, self.http, self.links = free_ports(3)
        self.environment = {
            "PATH": os.environ["PATH"],
            "WARREN_AMQP_LISTEN": f"{HOST}:{self.amqp}",
            "WARREN_HTTP_LISTEN": f"{HOST}:{self.http}",
            "WARREN_CLUSTER_LISTEN": f"{HOST}:{self.links}",
            "WARREN_CLUSTER_SHARDS": "1",
            **environment,
        }
        self.process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Server:
        self.start()
        try:
            self.wait_ready()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, kind: type | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.stop()

    def start(self) -> None:
        with (self.directory / "log").open("wb") as log:
            self.process = subprocess.Popen(
                self.command,
                cwd=self.directory,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def wait_ready(self) -> None:
        def is_ready() -> bool:
            if self.process is None or self.process.poll() is not None:
                raise RuntimeError(f"the node has exited:\n{self.log}")
            return self.api().request("GET", "health")[0] == 200

        eventually(is_ready, 60, f"the node in {self.directory} is ready")

    def stop(self) -> None:
        if self.process is not None:
            self.process.terminate()
            try:
                self.process.wait(30)
            finally:
                self.process.kill()

    @property
    def log(self) -> str:
        """The output since the last start."""
        return (self.directory / "log").read_text(errors="replace")

    def api(self, user: str = "guest", password: str = "guest") -> Api:
        return Api(self.http, user, password)

    def connect(self, user: str = "guest", password: str = "guest", vhost: str = "/") -> pika.BlockingConnection:
        credentials = pika.PlainCredentials(user, password)
        return pika.BlockingConnection(pika.ConnectionParameters(HOST, self.amqp, vhost, credentials))
