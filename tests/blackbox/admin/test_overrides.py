"""Environment variables, secrets in files, units, listener lists and the default node name."""

from __future__ import annotations

import re
import shutil
import signal
import socket
import time
from pathlib import Path

import pika
import pytest
from launcher import TIMEOUT_S, Node
from ports import free_ports
from programs import WARREN, run
from targets import HOST, REPOSITORY, Api


def test_variables_files_and_units_reach_running_node(tmp_path: Path) -> None:
    (tmp_path / "cluster-name").write_text("from a secret\r\n")
    (tmp_path / "channels").write_text("77\n")
    (tmp_path / "warren.toml").write_text(
        """
        node.name = "overridden"
        cluster.name_file = "cluster-name"
        log = { level = "INFO", format = "Json" }
        [limits]
        channel_max = 5
        frame_max = "16KiB"
        heartbeat_s = "2m"
        disk_free_bytes_min = "0.001%"
        """
    )
    environment = {
        "WARREN_CONFIG": str(tmp_path / "warren.toml"),
        "WARREN_NODE_NAME": "42",
        "WARREN_LIMITS_CHANNEL_MAX_FILE": str(tmp_path / "channels"),
        "WARREN_LIMITS_MEMORY_WATERMARK": "1.5GiB",
        "WARREN_LOG_LEVL": "debug",
    }
    server = Node(tmp_path / "node", arguments=[], environment=environment)
    with server, server.connect():
        (node,) = server.api().get("nodes")
        assert (node["name"], node["queued_bytes_limit"]) == ("42", 3 << 29)
        assert node["disk_free_limit"] == pytest.approx(shutil.disk_usage(tmp_path).total / 1e5, 1e-3)
        assert server.api().get("cluster-name") == {"name": "from a secret"}
        (client,) = server.api().get("connections")
        assert (client["channel_max"], client["frame_max"], client["timeout"]) == (77, 16384, 120)
    assert re.search(r'"WARN".*WARREN_LOG_LEVL.*did you mean WARREN_LOG_LEVEL\?', server.log)


def test_every_documented_key_has_variable(tmp_path: Path) -> None:
    page = (REPOSITORY / "crates/docs/reference/configuration.md").read_text()
    cells = re.findall(r"^\| (`[a-z_]+\.[^|]*)\|", page, re.M)
    keys = re.findall(r"`([a-z_.]+)`", "".join(cells))
    assert len(keys) > 40
    for key in keys:
        variable = f"WARREN_{key.upper().replace('.', '_')}_FILE"
        result = run(WARREN, "--check", cwd=tmp_path, environment={variable: "none"}, status=78)
        assert result.stderr.startswith(f"warren: {variable}: {key}: failed to read none")


def test_only_misspelt_variables_are_reported(tmp_path: Path) -> None:
    expected = {
        "WARREN_PORT": "tcp://10.0.0.1:5672",
        "WARREN_PORT_5672_TCP_ADDR": "10.0.0.1",
        "WARREN_SERVICE_HOST": "10.0.0.1",
        "WARREN_SERVICE_PORT_AMQP": "5672",
        "WARREN_HTTP_PORT": "tcp://10.0.0.2:15672",
        "WARREN_TLS_SERVICE_HOST": "10.0.0.3",
        "WARREN_PASSWORD": "for warrenctl",
    }
    misspelt = {"WARREN_AMQP_PORT": "5672", "WARREN_CHANNEL_MAX": "1", "WARREN_TLS_CERT": "secret"}
    result = run(WARREN, "--check", cwd=tmp_path, environment=expected | misspelt)
    assert result.stdout == "the configuration is valid\n"
    assert re.findall(r"environment variable (\w+)", result.stderr) == list(misspelt)
    assert "did you mean WARREN_LIMITS_CHANNEL_MAX?" in result.stderr
    assert "secret" not in result.stderr


@pytest.mark.parametrize(
    "text, environment, words",
    [
        ("", {"WARREN_LIMITS_HEARTBEAT_S": "soon"}, 'HEARTBEAT_S: limits.heartbeat_s: invalid value "soon"'),
        ("", {"WARREN_NODE_NAME": "a", "WARREN_NODE_NAME_FILE": "b"}, "set only one of them"),
        ("", {"WARREN_AMQP_LISTEN": "127.0.0.1:1,0.0.0.0:1"}, "WARREN_AMQP_LISTEN: amqp.listen: port 1"),
        ('[node]\nname = "a"\nname_file = "b"', {}, "w.toml:3: node.name: set either"),
        ('[node]\nname_file = "b"', {}, "w.toml:2: node.name: failed to read b"),
        ('[limits]\nframe_max = "1 mile"', {}, "line 2"),
        ("log = 1", {"WARREN_LOG_LEVEL": "info"}, "line 1"),
    ],
)
def test_invalid_value_names_its_origin(tmp_path: Path, text: str, environment: dict[str, str], words: str) -> None:
    (tmp_path / "w.toml").write_text(text)
    command = [WARREN, "--check", "--config", "w.toml"]
    assert words in run(*command, cwd=tmp_path, environment=environment, status=78).stderr


def test_listener_accepts_clients_on_each_address(tmp_path: Path) -> None:
    server = Node(tmp_path, arguments=[])
    amqp, http = free_ports(2)
    server.environment["WARREN_AMQP_LISTEN"] = f"{HOST}:{server.amqp}, {HOST}:{amqp}"
    server.environment["WARREN_HTTP_LISTEN"] = f'["{HOST}:{server.http}", "{HOST}:{http}"]'
    with server, server.connect(), pika.BlockingConnection(pika.ConnectionParameters(HOST, amqp)):
        listeners = Api(http).get("overview")["listeners"]
    assert {(listener["protocol"], listener["port"]) for listener in listeners} == {
        ("amqp", server.amqp),
        ("amqp", amqp),
        ("http", server.http),
        ("http", http),
        ("clustering", server.quic),
    }


def test_name_defaults_to_host_name_and_stays_with_data(tmp_path: Path) -> None:
    def name(**environment: str) -> str:
        with Node(tmp_path, arguments=[], environment=environment) as server:
            (node,) = server.api().get("nodes")
            return node["name"]

    assert name() == socket.gethostname().split(".")[0]
    assert name(WARREN_NODE_NAME="chosen") == "chosen"
    assert name() == "chosen"
    # Earlier releases did not record the name, and their default was node1.
    (tmp_path / "warren-data/node-name").unlink()
    assert name() == "node1"


def test_name_survives_a_kill_while_the_first_start_creates_the_storage(tmp_path: Path) -> None:
    server, deadline = Node(tmp_path, arguments=[]), time.monotonic() + TIMEOUT_S
    server.start()
    try:
        while not (tmp_path / "warren-data/CURRENT").exists():
            assert server.is_running() and time.monotonic() < deadline, server.log
    finally:
        server.stop(signal.SIGKILL)
    with server:
        assert [node["name"] for node in server.api().get("nodes")] == [socket.gethostname().split(".")[0]]
