"""Clusters with additional configuration keys, and helpers to read their logs."""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from own import OwnCluster, OwnNode
from targets import HOST, REPOSITORY, eventually, from_environment

#: Timeout for anything that a test waits for, in seconds.
TIMEOUT_S = 60


def add_keys(node: OwnNode, /, **sections: str) -> None:
    """Adds lines to sections of a node's configuration file."""
    path = node.folder / "node.toml"
    text = path.read_text()
    for section, lines in sections.items():
        header = f"[{section}]\n"
        if header not in text:
            text += header
        text = text.replace(header, f"{header}{lines}\n")
    path.write_text(text)


@contextlib.contextmanager
def configured_cluster(directory: Path, size: int, shards: int = 2, **sections: str) -> Iterator[OwnCluster]:
    """Starts a cluster whose nodes have the given lines in their configuration sections."""
    from_environment().skip_on("rabbitmq", "the test configures its own nodes")
    cluster = OwnCluster(directory, size)
    for node in cluster.nodes:
        path = node.folder / "node.toml"
        path.write_text(path.read_text().replace("shards = 12", f"shards = {shards}"))
        add_keys(node, **sections)
    try:
        cluster.up()
        yield cluster
    finally:
        cluster.down()


def lines_with(node: OwnNode, *parts: str) -> list[str]:
    """Returns the lines of a node's log that contain all parts."""
    return [line for line in node.log.splitlines() if all(part in line for part in parts)]


def logged(node: OwnNode, *parts: str) -> str:
    """Waits for a line that contains all parts, and returns the last such line."""
    try:
        return eventually(lambda: lines_with(node, *parts), TIMEOUT_S)[-1]
    except AssertionError:
        raise AssertionError(f"{node.name} did not log {parts}:\n{node.log[-4000:]}") from None


def warrenctl(node: OwnNode, *arguments: str, prefix: str = "") -> subprocess.CompletedProcess[str]:
    """Runs warrenctl against a node, as guest."""
    program = os.environ.get("WARRENCTL", str(REPOSITORY / "target/release/warrenctl"))
    environment = {k: v for k, v in os.environ.items() if not k.startswith("WARREN_")}
    environment["WARREN_URL"] = f"http://{HOST}:{node.http}{prefix}"
    return subprocess.run(
        [program, *arguments],
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
