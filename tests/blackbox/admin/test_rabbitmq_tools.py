"""warrenctl under the names of RabbitMQ's tools, beside a node and without a login."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pika
import pytest
from launcher import Cluster, Node, listen, logged
from own import Authority
from programs import WARRENCTL, run, warrenctl
from stream_client import StreamClient, data_section
from targets import HOST, eventually

LOGIN = ("shop", "secret")


def beside(node: Node) -> dict[str, str]:
    return {"WARREN_CONFIG": str(node.folder / "node.toml")}


def tool(node: Node, *arguments: str, status: int | None = 0, **variables: str) -> subprocess.CompletedProcess[str]:
    link = node.folder / "rabbitmqctl"
    if not link.is_symlink():
        link.symlink_to(WARRENCTL.absolute())
    return run(link, *arguments, status=status, environment=beside(node) | variables)


def rows(node: Node, *arguments: str) -> list[list[str]]:
    return [line.split("\t") for line in tool(node, "-s", *arguments).stdout.splitlines()]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    folder = tmp_path_factory.mktemp("tools")
    certificate = Authority(folder / "ca").issue("localhost")
    config = {
        "node.name": "one",
        # This is longer than a socket's path may be.
        "node.data_dir": folder / ("d" * 120),
        "default.user": LOGIN[0],
        "default.password": LOGIN[1],
        "audit.file": folder / "audit",
        "client_tls.certificate": f"{certificate}.pem",
        "client_tls.key": f"{certificate}.key",
    }
    node = Node(folder, config)
    listen(node, "stream.listen")
    listen(node, "amqp.tls_listen")
    with node:
        yield node


def test_setup_script_has_every_right_and_is_audited(node: Node) -> None:
    tool(node, "add_vhost", "a/b")
    assert rows(node, "list_permissions", "-p", "a/b") == []
    tool(node, "add_user", "app", "p")
    tool(node, "set_permissions", "-p", "a/b", "app", ".*", ".*", ".*")
    with node.connect("app", "p", "a/b") as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True)
        channel.basic_publish("", "q", b"")
        tool(node, "delete_queue", "-p", "a/b", "q", "--if-empty", status=64)
        tool(node, "purge_queue", "-p", "a/b", "q")
        assert channel.queue_declare("q", passive=True).method.message_count == 0
    tool(node, "delete_queue", "-p", "a/b", "q", "--if-empty")
    tool(node, "export_definitions", str(node.folder / "all.json"))
    tool(node, "delete_vhost", "a/b")
    tool(node, "import_definitions", str(node.folder / "all.json"))
    assert rows(node, "list_permissions", "-p", "a/b") == [["app", ".*", ".*", ".*"]]
    entries = map(json.loads, node.read_log("audit").splitlines())
    assert {(entry["user"], entry["via"]) for entry in entries if entry.get("action") == "vhost.delete"} == {(f"uid {os.geteuid()}", "local")}


def test_explicit_login_or_other_address_does_not_use_socket(node: Node, tmp_path: Path) -> None:
    tool(node, "list_users", WARREN_URL=f"http://{HOST}:{node.http}", WARREN_USER="shop", WARREN_PASSWORD="wrong", status=77)
    warrenctl(node, "list_users", status=77)
    assert "shop" in warrenctl(node, "list_users", environment=beside(node)).stdout
    with Node(tmp_path, {"node.data_dir": tmp_path / "data"}) as other:
        assert rows(node, "--url", f"http://{HOST}:{other.http}", "list_users") == [["guest", "[administrator]"]]
        # Where the default login works, warrenctl acts as guest.
        warrenctl(other, "vhost", "declare", "new", environment=beside(other))
        other.connect(vhost="new").close()


def test_socket_refuses_other_system_user_even_if_modes_allow_it(node: Node) -> None:
    if os.geteuid():
        pytest.skip("switching to another user needs root")
    data = node.config["node.data_dir"]
    assert (data / "local.sock").stat().st_mode & 0o077 == 0
    client = (
        "import os, socket, sys; os.setuid(int(sys.argv[1])); s = socket.socket(socket.AF_UNIX); s.connect('local.sock');"
        "s.sendall(b'GET /api/users HTTP/1.0\\r\\n\\r\\n'); print(s.recv(99))"
    )
    data.chmod(0o711)
    (data / "local.sock").chmod(0o666)
    assert "200 OK" in run(sys.executable, "-c", client, "0", cwd=data).stdout
    assert "HTTP" not in run(sys.executable, "-c", client, "65534", cwd=data, status=None).stdout
    logged(node, "uid 65534 is not allowed")


@pytest.mark.parametrize(
    ("command", "status", "output"),
    [
        (["ping"], 0, "Ping succeeded"),
        (["-n", "rabbit@localhost", "node_health_check"], 0, "ok"),
        (["is_running", "--formatter", "json"], 0, "true"),
        (["is_booting", "--formatter", "json"], 0, "false"),
        (["status", "--unit", "MB"], 0, " 50.0000 mb"),
        (["status", "--unit", "bytes"], 0, " 50000000 bytes"),
        (["status", "--unit", "2"], 64, "expected a unit"),
        (["check_port_connectivity", "--address", HOST], 0, "is reachable"),
        (["check_port_connectivity", "--address", "127.0.0.2"], 69, "unreachable"),
        (["check_virtual_hosts"], 0, "ok"),
        (["check_port_listener", "1"], 69, "No active listener"),
        (["check_protocol_listener", "amqp/ssl"], 0, "ok"),
        (["check_protocol_listener", "mqtt"], 69, "No active listener"),
        (["check_certificate_expiration", "--within", "0"], 0, "ok"),
        (["check_certificate_expiration", "--within", "99", "--unit", "years"], 69, "localhost"),
        (["check_if_metadata_store_is_initialized_with_data"], 0, "ok"),
        (["check_for_quorum_queues_without_an_elected_leader", "--across-all-vhosts", "^none/"], 0, "ok"),
        (["listeners"], 0, "protocol: stream"),
        (["server_version"], 0, "."),
        (["memory_breakdown"], 0, "total"),
        (["log_tail", "-N", "1000"], 0, "Server startup complete"),
        (["set_log_level", "info"], 0, "set to info"),
        (["rebalance", "quorum"], 0, "moving"),
        (["wait", "--pid", "4194305"], 69, "not running"),
        (["stop", "node2"], 64, "only the node on this machine"),
        (["authenticate_user", *LOGIN], 0, "can log in"),
        (["authenticate_user", "shop", "wrong"], 65, "wrong password"),
        (["add_user", "shop", "p"], 70, "already exists"),
        (["delete_user", "nobody"], 0, "not found"),
        (["delete_user", "shop"], 65, "administrator"),
        (["set_permissions", "-p", "none", "shop", "", "", ""], 69, "none"),
        (["change_password", "nobody", "p"], 67, "nobody"),
        (["set_user_tags", "nobody"], 67, "nobody"),
        (["set_permissions", "nobody", "", "", ""], 67, "nobody"),
        (["await_online_nodes", "2", "-t", "0.1"], 70, "timed out"),
        (["add_super_stream", "s", "--max-age", "7M"], 64, "minutes or months"),
        (["eval", "ok."], 64, "eval"),
    ],
    ids=str,
)
def test_exit_code_and_output(node: Node, command: list[str], status: int, output: str) -> None:
    result = tool(node, *command, status=status)
    assert output in result.stdout + result.stderr


def test_alarm_fails_only_alarm_checks(node: Node) -> None:
    tool(node, "set_vm_memory_high_watermark", "0")
    eventually(lambda: tool(node, "check_alarms", status=None).returncode == 69, 30)
    assert tool(node, "alarms").stdout == "memory alarm on node one\n"
    tool(node, "node_health_check")
    tool(node, "set_vm_memory_high_watermark", "0.6")
    eventually(lambda: tool(node, "check_alarms", status=None).returncode == 0, 30)


def test_stream_commands_show_clients(node: Node) -> None:
    tool(node, "add_super_stream", "s", "--binding-keys", "eu,us", "--max-age", "P1DT1M", "--max-length-bytes", "2gb")
    arguments = node.api(*LOGIN).get("queues", "/", "s-us")["arguments"]
    assert (arguments["x-max-age"], arguments["x-max-length-bytes"]) == ("86460s", 2_000_000_000)
    client = StreamClient((HOST, int(node.config["stream.listen"].split(":")[1])), user=LOGIN[0], password=LOGIN[1])
    client.declare_publisher("s-eu", "writer")
    client.publish([data_section(b"m")], [7])
    client.store_offset("s-eu", "reader", 0)
    for subscription in (0, 1):
        client.subscribe("s-eu", properties={"single-active-consumer": "true", "name": "g"}, id=subscription)
    client.answer_update(client.consumer_update()[0])
    assert rows(node, "list_stream_connections", "node", "user") == [["one", "shop"]]
    assert rows(node, "list_stream_publishers") == [["0", "s-eu", "writer", "1", "1", "0"]]
    assert rows(node, "list_stream_consumers", "stream") == [["s-eu"], ["s-eu"]]
    assert rows(node, "list_stream_consumer_groups") == [["s-eu", "g", "2"]]
    members = ["list_stream_group_consumers", "--stream", "s-eu", "--reference", "g", "state"]
    eventually(lambda: sorted(rows(node, *members)) == [["active (connected)"], ["waiting (connected)"]], 30)
    eventually(lambda: rows(node, "list_stream_tracking", "s-eu") == [["offset", "reader", "0"], ["writer", "writer", "7"]], 30)
    assert "leader" in tool(node, "stream_status", "s-eu").stdout
    client.drop()
    tool(node, "delete_super_stream", "s")
    assert rows(node, "list_queues") == []


def test_plugin_commands_succeed_only_if_state_holds(node: Node, tmp_path: Path) -> None:
    tool(node, "enable", "rabbitmq_shovel", "rabbitmq_stream")
    tool(node, "is_enabled", "rabbitmq_shovel", "rabbitmq_stream")
    tool(node, "is_enabled", "rabbitmq_prometheus", status=69)
    tool(node, "disable", "rabbitmq_shovel", status=65)
    assert tool(node, "list", "mq_(stream|prometheus)$").stdout == "[  ] rabbitmq_prometheus\n[E*] rabbitmq_stream\n"
    file = tmp_path / "enabled_plugins"
    file.write_text("[rabbitmq_stream_management].")
    variables = {"RABBITMQ_ENABLED_PLUGINS_FILE": str(file)}
    tool(node, "enable", "rabbitmq_prometheus", "rabbitmq_sharding", status=65, **variables)
    assert file.read_text() == "[rabbitmq_stream_management]."
    assert "restart" in tool(node, "enable", "rabbitmq_prometheus", status=69, **variables).stderr
    tool(node, "disable", "--offline", "rabbitmq_stream", **variables)
    assert file.read_text() == "[rabbitmq_prometheus].\n"


def test_plugin_commands_record_management_and_replace_the_list(node: Node, tmp_path: Path) -> None:
    file = tmp_path / "enabled_plugins"
    file.write_text("[].")

    def after(command: str, status: int = 0) -> str:
        tool(node, *command.split(), status=status, RABBITMQ_ENABLED_PLUGINS_FILE=str(file))
        return file.read_text().strip()

    # The running node serves HTTP only on loopback, and has a stream listener.
    assert after("enable rabbitmq_management", 69) == "[rabbitmq_management]."
    assert {"rabbitmq_stream", "rabbitmq_prometheus"} < set(after("enable --all --offline").strip("[].").split(","))
    assert after("set rabbitmq_stream rabbitmq_management") == after("set rabbitmq_sharding", 65) == "[rabbitmq_management,rabbitmq_stream]."
    assert after("enable rabbitmq_web_mqtt", 69) == "[rabbitmq_management,rabbitmq_stream,rabbitmq_web_mqtt]."
    tool(node, "is_enabled", "--offline", "rabbitmq_mqtt", RABBITMQ_ENABLED_PLUGINS_FILE=str(file))
    assert after("disable rabbitmq_mqtt") == "[rabbitmq_management,rabbitmq_stream]."
    assert after("set", 69) == "[]."
    warrenctl(node, "set", status=64)


def test_shutdown_without_waiting_stops_node(tmp_path: Path) -> None:
    with Node(tmp_path, {"node.data_dir": tmp_path / "data"}) as node:
        assert "is stopping" in tool(node, "shutdown", "--no-wait").stderr
        assert node.process.wait(60) == 0


def test_drain_refuses_clients_until_revive_or_restart(node: Node) -> None:
    connection = node.connect(*LOGIN)
    tool(node, "suspend_listeners")
    with socket.create_connection((HOST, node.amqp), 30) as refused:
        assert refused.recv(1) == b""
    connection.channel()
    tool(node, "resume_listeners")
    node.connect(*LOGIN).close()
    tool(node, "drain")
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="maintenance"):
        connection.sleep(30)
    assert not node.healthy()
    tool(node, "check_running")
    tool(node, "revive")
    assert node.healthy()
    tool(node, "drain")
    tool(node, "shutdown")
    assert node.process.wait(5) == 0
    tool(node, "ping", status=69)
    node.start()
    tool(node, "wait", "--pid", str(node.process.pid), "-t", "60")
    node.connect(*LOGIN).close()


def test_frozen_node_fails_probes(node: Node) -> None:
    node.process.send_signal(signal.SIGSTOP)
    try:
        os.waitpid(node.process.pid, os.WUNTRACED)
        tool(node, "ping", "-t", "0.1", status=69)
        tool(node, "status", "-t", "0.1", status=75)
    finally:
        node.process.send_signal(signal.SIGCONT)
    node.wait_ready()


def test_node_without_quorum_is_alive_but_not_running(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 2, shards=1)
    first, second = cluster.nodes
    checks = ["check_running", "node_health_check", "check_virtual_hosts", "check_port_connectivity", "check_if_metadata_store_is_initialized", "has_reached_target_cluster_size"]
    try:
        first.start()
        eventually(lambda: tool(first, "ping", status=None).returncode == 0, 60)
        tool(first, "status")
        assert json.loads(tool(first, "is_booting", "--formatter", "json").stdout)["result"]
        assert {check: tool(first, check, status=None).returncode for check in checks} == dict.fromkeys(checks, 69)
        second.start()
        eventually(lambda: all(tool(first, check, status=None).returncode == 0 for check in checks), 60)
        second.stop(signal.SIGKILL)
        eventually(lambda: tool(first, "check_running", status=None).returncode == 69, 60)
        tool(first, "ping")
        tool(first, "status")
        tool(first, "await_online_quorum_plus_one", "-t", "0.1", status=69)
    finally:
        cluster.down()
