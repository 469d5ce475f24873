"""The log lines that Testcontainers waits for, the notifications to systemd, and a stop during the start."""

from __future__ import annotations

import json
import socket
import time
import uuid
from pathlib import Path

import pytest
from launcher import TIMEOUT_S, Cluster, Node, lines_with
from targets import REPOSITORY

STARTED = "Server startup complete"


def notification_socket(node: Node, name: str) -> socket.socket:
    manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    manager.bind(name.replace("@", "\0"))
    manager.settimeout(TIMEOUT_S)
    node.environment["NOTIFY_SOCKET"] = name
    return manager


def receive(manager: socket.socket, part: str) -> str:
    while part not in (state := manager.recv(4096).decode()):
        pass
    return state


def test_node_is_announced_after_its_definitions(tmp_path: Path) -> None:
    assert "\nType=notify\n" in (REPOSITORY / "cluster-config/systemd/warren.service").read_text()
    queues = [{"vhost": "/", "name": f"q{n}", "durable": True} for n in range(200)]
    (tmp_path / "definitions.json").write_text(json.dumps({"queues": queues}))
    node = Node(tmp_path, {"definitions.file": tmp_path / "definitions.json"})
    with notification_socket(node, f"@{uuid.uuid4()}") as manager:
        node.start()
        try:
            assert receive(manager, "READY=1") == "READY=1\nSTATUS=serving clients"
            assert node.healthy() and len(node.api().get("queues")) == len(queues)
            assert len(lines_with(node, STARTED)) == 1
        finally:
            node.stop()
        receive(manager, "STOPPING=1")


def test_stop_signal_is_handled_while_the_node_opens_its_data(tmp_path: Path) -> None:
    """Without a handler the signal kills this process, but a container's first process would keep running."""
    data = tmp_path / "data"
    node = Node(tmp_path, {"node.data_dir": data})
    node.start()
    process, deadline = node.process, time.monotonic() + TIMEOUT_S
    try:
        while not data.exists():
            assert node.is_running() and time.monotonic() < deadline, node.log
            time.sleep(0.001)
        node.stop()
    finally:
        process.kill()
    assert process.returncode == 0 and lines_with(node, "stopping", "SIGTERM"), node.log
    with node:
        assert node.api().get("queues") == []


@pytest.mark.suite("scenarios")
def test_first_node_does_not_block_systemd_or_claim_to_serve(tmp_path_factory: pytest.TempPathFactory) -> None:
    folder = tmp_path_factory.mktemp("notify")
    cluster = Cluster(folder, 2, shards=1)
    first, second = cluster.nodes
    with notification_socket(first, str(folder / "socket")) as manager:
        try:
            first.start()
            assert "READY=1" not in receive(manager, "STATUS=")
            assert "STATUS=serving" not in receive(manager, "READY=1")
            assert STARTED not in first.log
            second.start()
            receive(manager, "STATUS=serving clients")
            assert STARTED in first.log
            second.stop()
            assert "STATUS=serving" not in receive(manager, "STATUS=")
        finally:
            cluster.down()
