"""RabbitMQ's files open the listeners for MQTT and STOMP only in a cluster that 1.1 or later has created."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from launcher import Cluster, Node, logged
from listener_clients import SECTIONS, Client
from ports import free_ports
from release import FOLDER, unpack
from targets import HOST

#: Release 1.0.0.
FIRST = FOLDER / "40bca2c"


def enable_plugins(node: Node) -> dict[str, int]:
    """Gives a node RabbitMQ's files with all four plugins, and returns their ports."""
    ports = dict(zip(SECTIONS, free_ports(len(SECTIONS))))
    lines = [f"{section}.{'tcp.listener' if 'web' in section else 'listeners.tcp.1'} = {HOST}:{port}" for section, port in ports.items()]
    (node.folder / "rabbitmq.conf").write_text("\n".join(lines))
    (node.folder / "enabled_plugins").write_text("[rabbitmq_web_mqtt,rabbitmq_web_stomp].")
    node.environment["RABBITMQ_CONFIG_FILE"] = str(node.folder / "rabbitmq.conf")
    return ports


def reported_ports(node: Node) -> set[int]:
    return {row["port"] for row in node.api().get("overview")["listeners"]}


def test_new_cluster_opens_the_listeners_at_every_start(tmp_path: Path) -> None:
    node = Node(tmp_path)
    ports = enable_plugins(node)
    for _ in range(2):
        (tmp_path / "log").write_text("")
        with node:
            logged(node, "opened a listener", "web-stomp")
            assert set(ports.values()) < reported_ports(node)
            for section, port in ports.items():
                with Client(section, port) as client:
                    client.log_in()


def test_busy_port_stops_a_node_of_a_new_cluster(tmp_path: Path) -> None:
    node = Node(tmp_path)
    with socket.create_server((HOST, enable_plugins(node)["stomp"])):
        assert "set stomp.listen to another port" in node.run(status=69).stderr


def test_upgraded_cluster_opens_no_port_even_on_a_new_node(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 3, {"cluster.name": "warren"})
    cluster.use_files(FIRST)
    unpack(FIRST / "data.tar.xz", tmp_path)
    upgraded, joining = cluster.nodes[0], cluster.stranger("node4")
    cluster.configure(joining)
    ports = {node: enable_plugins(node) for node in (upgraded, joining)}
    joining.config["stomp.listen"] = f"{HOST}:{ports[joining].pop('stomp')}"
    # A port that the node does not open cannot conflict with another program's.
    with socket.create_server((HOST, ports[upgraded].pop("web_stomp"))):
        try:
            cluster.up()
            with joining:
                for node in (upgraded, joining):
                    for section, port in ports[node].items():
                        logged(node, "not opening a listener", f'"{section}.listen"', f"{HOST}:{port}")
                        assert port not in reported_ports(node)
                        with pytest.raises(ConnectionRefusedError):
                            socket.create_connection((HOST, port))
                assert joining.api().get("health", "checks", "protocol-listener", "stomp")["status"] == "ok"
        finally:
            cluster.down()
