"""A node whose log is not read, or whose data directory disappears."""

from __future__ import annotations

import contextlib
import os
import shutil
from pathlib import Path

import pytest
from amqp import Closed, Connection
from launcher import Node
from targets import HOST, eventually


def confirms(node: Node) -> bool:
    with Connection((HOST, node.amqp), timeout=20) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare("q")
        return channel.routed("", "q", b"m")


@pytest.mark.parametrize("sink", ["log", "audit"])
def test_node_serves_and_stops_while_its_log_is_not_read(tmp_path: Path, sink: str) -> None:
    path = tmp_path / "pipe"
    os.mkfifo(path)
    node = Node(tmp_path / "node", {"audit.file": str(path)} if sink == "audit" else {})
    if sink == "log":
        node.within = ["sh", "-c", 'exec "$@" >"$0" 2>&1', str(path)]
    with open(os.open(path, os.O_RDWR | os.O_NONBLOCK), "wb", buffering=0) as pipe, node:
        while pipe.write(b"\n"):
            pass
        assert all(confirms(node) for _ in range(4))
        process = node.process
        node.stop()
        assert process.returncode == 0


def test_lines_that_cannot_be_written_are_counted(tmp_path: Path) -> None:
    with Node(tmp_path / "node", {"audit.file": "/dev/full"}) as node:
        assert confirms(node)
        eventually(lambda: "dropped log lines" in node.log, 30, "the node reports the loss")
        counts = dict(line.split() for line in node.metrics().splitlines() if line.startswith("warren_telemetry_dropped_total"))
        assert [name for name, count in counts.items() if count != "0"] == ['warren_telemetry_dropped_total{sink="audit"}']


def test_node_confirms_nothing_into_a_deleted_data_directory(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with Node(tmp_path / "node", {"node.data_dir": str(data)}) as node, Connection((HOST, node.amqp), timeout=30) as connection:
        assert confirms(node)
        channel = connection.channel()
        channel.confirm_select()
        shutil.rmtree(data.rename(tmp_path / "deleted"))
        with contextlib.suppress(Closed, OSError):
            assert channel.publish_confirmed("", "q", b"lost").outcome == "nack"
        assert node.process.wait(30) == 78
        assert "was deleted or moved" in node.log.splitlines()[-1]
        assert "disk space" not in node.log.split("storage failed")[-1]
        # A container runtime starts the node again.
        marker = tmp_path / "data.data-lost"
        for arguments in (["--check"], []):
            assert f"remove {marker}" in node.run(*arguments, status=78).stderr
        assert not data.exists()
    marker.unlink()
    with node:
        assert confirms(node)
