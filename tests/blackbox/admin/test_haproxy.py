"""The example in cluster-config/haproxy, run with Debian's HAProxy in front of three nodes."""

from __future__ import annotations

import contextlib
import http.client
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from amqp import Connection
from debian import program
from launcher import TIMEOUT_S, Cluster, lines_with, logged
from ports import free_ports
from targets import HOST, REPOSITORY, eventually

pytestmark = pytest.mark.suite("tools")

PROXY = "127.0.0.2"


@contextlib.contextmanager
def haproxy(binary: Path, cluster: Cluster, amqp: int, web: int) -> Iterator[None]:
    """Runs the example with only its addresses replaced."""
    text = (REPOSITORY / "cluster-config/haproxy/haproxy.cfg").read_text()
    text = re.sub(r"^#.*\n", "", text, flags=re.MULTILINE).replace("10.0.0.10", PROXY)
    text = text.replace("*:5672", f"{HOST}:{amqp}").replace("*:8080", f"{HOST}:{web}")
    for number, node in enumerate(cluster.nodes, 1):
        address = f"10.0.0.{number}"
        text = text.replace(f"{address}:5672 port 15672", f"{HOST}:{node.amqp} port {node.http}")
        text = text.replace(f"{address}:15672", f"{HOST}:{node.http}")
    assert "10.0.0." not in text and "*" not in text
    path = cluster.folder / "haproxy.cfg"
    path.write_text(text)
    process = subprocess.Popen([binary, "-db", "-f", path], stdin=subprocess.DEVNULL)
    try:
        yield
    finally:
        process.terminate()
        process.wait(TIMEOUT_S)


def test_example_passes_addresses_and_follows_readiness(tmp_path: Path) -> None:
    binary = program("haproxy", "usr/sbin/haproxy")
    amqp, web = free_ports(2)
    config = {"amqp.trusted_proxies": [PROXY], "http.trusted_proxies": [PROXY], "http.path_prefix": "/warren"}

    def serving_nodes() -> set[str]:
        with contextlib.ExitStack() as stack:
            connections = [stack.enter_context(Connection((HOST, amqp))) for _ in range(6)]
            return {connection.server_properties["node"] for connection in connections}

    def get(path: str) -> int:
        connection = http.client.HTTPConnection(HOST, web, TIMEOUT_S, ("127.0.0.3", 0))
        with contextlib.closing(connection):
            connection.request("GET", path, headers={"Authorization": "Basic eDp5"})
            return connection.getresponse().status

    with Cluster(tmp_path, 3, config, shards=2) as cluster, haproxy(binary, cluster, amqp, web):
        cluster.settle()
        eventually(lambda: serving_nodes() == {"node1", "node2", "node3"}, TIMEOUT_S)
        logged(cluster.nodes[0], "connection opened", f"peer={HOST}:")
        paths = ["/warren", "/warren/", "/warren/api/health", "/warren/api/whoami", "/metrics"]
        assert [get(path) for path in paths] == [307, 200, 200, 401, 503]
        assert any(lines_with(node, "login refused", "peer=127.0.0.3:") for node in cluster.nodes)

        cluster.api(1).post("cluster", "drain", "node3")
        eventually(lambda: serving_nodes() == {"node1", "node2"}, TIMEOUT_S)
        cluster.api(1).post("cluster", "revive", "node3")
        cluster.nodes[0].stop()
        eventually(lambda: serving_nodes() == {"node2", "node3"}, TIMEOUT_S)
        for node in cluster.nodes:
            assert lines_with(node, "WARN", f"peer={PROXY}") == []
