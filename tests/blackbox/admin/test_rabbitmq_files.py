"""The server reads RabbitMQ's configuration files."""

from __future__ import annotations

import json
import socket
import ssl
from pathlib import Path

import pytest
import requests

from launcher import Node, lines_with
from ports import free_ports
from programs import WARREN, run, warrenctl
from stream_client import StreamClient
from targets import HOST, eventually


def node_with(folder: Path, files: dict[str, str], **environment: str) -> Node:
    """Returns a node that has `files` in its `rabbitmq.config_dir`, and by default no plugin with a listener."""
    for name, text in ({"enabled_plugins": "[]."} | files).items():
        (folder / "etc" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "etc" / name).write_text(text)
    return Node(folder, {"rabbitmq.config_dir": "etc"}, environment=environment)


def test_files_apply_below_warrens_own_settings(tmp_path: Path) -> None:
    amqp, stream, metrics = free_ports(3)
    files = {
        "rabbitmq.conf": f"listeners.tcp.1 = {HOST}:{amqp}\nheartbeat = 11\nchannel_max = 5\nframe_max = 9000\ninclude extra/*.conf",
        "extra/login.conf": "default_user = $(TEAM)-app$(EMPTY)\ndefault_pass = $(< password)",
        "extra/password": "hush\n",
        "conf.d/10-a.conf": f"heartbeat = 12\nstream.listeners.tcp.1 = {HOST}:{stream}\nmqtt.default_pass = hush",
        "conf.d/20-b.conf": f"heartbeat = 13\nprometheus.tcp.ip = {HOST}\nprometheus.tcp.port = {metrics}",
        "enabled_plugins": "% comment\n[rabbitmq_prometheus,\n 'rabbitmq_stream', rabbitmq_sharding].\n",
        "advanced.config": "[{kernel, [{net_ticktime, 5}]}].",
    }
    node = node_with(tmp_path, files, TEAM="shop", EMPTY="", WARREN_LIMITS_FRAME_MAX="10000", RABBITMQ_DEFAULT_PASS="guest")
    node.environment["RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"] = "+S 2 -rabbitmq_stream advertised_host localhost advertised_port 7"
    del node.config["amqp.listen"]
    node.amqp, node.config["limits.channel_max"] = amqp, 6
    with node, node.connect("shop-app", "hush"):
        api = node.api("shop-app", "hush")
        (client,) = api.get("connections")
        assert (client["timeout"], client["channel_max"], client["frame_max"]) == (13, 6, 10000)
        streaming = StreamClient((HOST, stream), user="shop-app", password="hush")
        streaming.drop()
        assert streaming.advertised == {"advertised_host": "localhost", "advertised_port": "7"}
        assert ("http/prometheus", metrics) in [(each["protocol"], each["port"]) for each in api.get("overview")["listeners"]]
        assert "rabbitmq_connections" in requests.get(f"http://{HOST}:{metrics}/metrics", timeout=30).text
        for path in ("/", "/api/overview"):
            assert requests.get(f"http://{HOST}:{metrics}{path}", auth=("shop-app", "hush"), timeout=30).status_code == 404
        assert str(tmp_path / "etc/conf.d/20-b.conf") in api.get("nodes")[0]["config_files"]
    assert all(lines_with(node, "ignor", name) for name in ("10-a.conf:3", "rabbitmq_sharding", "advanced.config", "ERL_ARGS"))
    assert "hush" not in node.log


def test_files_are_read_only_on_request(tmp_path: Path) -> None:
    (tmp_path / "rabbitmq.conf").write_text("heartbeat = soon")
    assert not run(WARREN, "--check", cwd=tmp_path).stderr
    for variable, value in [("FILE", "rabbitmq.conf"), ("FILE", "rabbitmq"), ("FILES", "."), ("FILES", "r*.conf")]:
        result = run(WARREN, "--check", cwd=tmp_path, environment={f"RABBITMQ_CONFIG_{variable}": value}, status=78)
        assert "rabbitmq.conf:1: heartbeat" in result.stderr
    assert "no file missing" in run(WARREN, "--check", cwd=tmp_path, environment={"RABBITMQ_CONFIG_FILE": "missing"}).stderr


def test_empty_directory_gives_metrics_port(tmp_path: Path) -> None:
    environment = {"WARREN_RABBITMQ_CONFIG_DIR": "."}
    assert not run(WARREN, "--check", cwd=tmp_path, environment=environment).stderr
    result = run(WARREN, "--check", cwd=tmp_path, environment=environment | {"RABBITMQ_NODE_PORT": "15692"}, status=78)
    assert "metrics.listen: port 15692 is also used by amqp.listen" in result.stderr


@pytest.mark.parametrize(
    "text, words, remedy",
    [
        ("default_pass = $(SECRET)", "rabbitmq.conf:1: default_pass refers to a variable", {"SECRET": "s"}),
        ("default_pass = encrypted:AAAA", "set WARREN_DEFAULT_PASSWORD", {"WARREN_DEFAULT_PASSWORD": "s"}),
        ("default_permissions.read = (", "default.read", {"WARREN_DEFAULT_READ": "^a"}),
        ("cluster_formation.peer_discovery_backend = k8s", "each node would run alone", {"WARREN_CLUSTER_PEERS": "[]"}),
        ("auth_backends.1 = amqp", "would admit users", {"WARREN_AUTH_BACKENDS": "internal"}),
        ("auth_backends.1.authn = internal\nauth_backends.1.authz = ip_range", "would admit users", {"WARREN_AUTH_BACKENDS": "internal"}),
        ("http_dispatch.auth_backends.1 = ldap", "backends of AMQP clients", {"WARREN_AUTH_BACKENDS": "internal"}),
        ("management.disable_basic_auth = true", "would accept passwords", {"WARREN_AUTH_DISABLE_BASIC_AUTH": "false"}),
    ],
)
def test_setting_that_is_unsafe_to_ignore_is_refused(tmp_path: Path, text: str, words: str, remedy: dict[str, str]) -> None:
    node = node_with(tmp_path, {"rabbitmq.conf": text})
    assert words in node.run("--check", status=78).stderr
    node.environment |= remedy
    node.run("--check")


@pytest.mark.parametrize(
    "text, words, relaxed",
    [
        ("auth_mechanisms.1 = EXTERNAL", "with a password", "auth_mechanisms.2 = PLAIN"),
        ("ssl_options.crl_check = peer", "revoked", "ssl_options.crl_check = false"),
        (
            "management.ssl.port = 15671\nmanagement.ssl.verify = verify_peer\nmanagement.ssl.fail_if_no_peer_cert = true",
            "need no certificate",
            "ssl_options.fail_if_no_peer_cert = true",
        ),
    ],
)
def test_certificate_rule_that_cannot_be_enforced_is_refused(tmp_path: Path, text: str, words: str, relaxed: str) -> None:
    warrenctl(None, "cert", "generate", "a", "--folder", ".", cwd=tmp_path)
    tls = "".join(f"ssl_options.{line}\n" for line in ["certfile = a.pem", "keyfile = a.key", "cacertfile = ca.pem", "verify = verify_peer"])
    assert words in node_with(tmp_path, {"rabbitmq.conf": tls + text}).run("--check", status=78).stderr
    node_with(tmp_path, {"conf.d/later.conf": relaxed}).run("--check")


@pytest.mark.parametrize("name", ["advanced.config", "rabbitmq.config", "moved.config"])
def test_restriction_in_erlang_format_is_refused(tmp_path: Path, name: str) -> None:
    files = {name: "[{rabbit, [{auth_mechanisms, ['EXTERNAL']}]}]."}
    if name == "moved.config":
        files["rabbitmq-env.conf"] = f"ADVANCED_CONFIG_FILE='{tmp_path}/etc/{name}'"
    assert f"{name}: auth_mechanisms.1 cannot be converted" in node_with(tmp_path, files).run("--check", status=78).stderr


def test_env_file_with_computed_code_is_refused_unless_skipped(tmp_path: Path) -> None:
    files = {"rabbitmq-env.conf": 'eval "$(print-settings)"'}
    assert "RABBITMQ_CONF_ENV_FILE=/dev/null" in node_with(tmp_path, files).run("--check", status=78).stderr
    node_with(tmp_path, files, RABBITMQ_CONF_ENV_FILE="/dev/null").run("--check")


def test_env_file_and_relative_disk_limit_apply(tmp_path: Path) -> None:
    files = {"rabbitmq-env.conf": "DEFAULT_USER=shop\nRABBITMQ_DEFAULT_PASS='a b'\nMNESIA_BASE=/elsewhere", "rabbitmq.conf": "disk_free_limit.relative = 0.01"}
    with node_with(tmp_path, files, WARREN_LIMITS_MEMORY_WATERMARK="0.1") as node:
        (shown,) = node.api("shop", "a b").get("nodes")
        assert shown["disk_free_limit"] == pytest.approx(shown["queued_bytes_limit"] / 10, 1e-3)
    assert lines_with(node, "ignor", "RABBITMQ_MNESIA_BASE")


def test_http_backend_is_accepted_if_amqp_has_no_other(tmp_path: Path) -> None:
    node_with(tmp_path, {"rabbitmq.conf": "http_dispatch.auth_backends.1 = internal"}).run("--check")
    node = node_with(tmp_path, {"conf.d/ldap.conf": "auth_backends.1 = ldap"})
    assert "backends of AMQP clients" in node.run("--check", status=78).stderr


def test_metrics_login_and_proxy_protocol_apply(tmp_path: Path) -> None:
    (metrics,) = free_ports(1)
    text = f"prometheus.authentication.enabled = true\nprometheus.tcp.ip = {HOST}\nprometheus.tcp.port = {metrics}\nproxy_protocol = true"
    with node_with(tmp_path, {"rabbitmq.conf": text, "enabled_plugins": "[rabbitmq_prometheus]."}) as node:
        node.api().put("users", "app", body={"password": "app", "tags": "management"})
        for url in [f"http://{HOST}:{port}/metrics{path}" for port in (metrics, node.http) for path in ("", "/per-object", "/detailed")]:
            assert [requests.get(url, auth=login, timeout=30).status_code for login in (None, ("app", "app"), ("guest", "guest"))] == [401, 401, 200]
        with socket.create_connection((HOST, node.amqp), 30) as client:
            client.sendall(b"PROXY TCP4 192.0.2.7 192.0.2.1 4000 5672\r\nAMQP\0\0\x09\x01")
            assert client.recv(1) == b"\x01", "a method frame"


def test_default_queue_type_and_consumer_timeout_apply(tmp_path: Path) -> None:
    with node_with(tmp_path, {"rabbitmq.conf": "default_queue_type = quorum\nconsumer_timeout = 200"}) as node, node.connect() as connection:
        api, channel = node.api(), connection.channel()
        channel.queue_declare("typed", durable=True, arguments={"x-queue-type": "classic"})
        vhosts = [{"name": "plain"}, {"name": "own", "default_queue_type": "classic"}]
        for _ in range(2):
            channel.queue_declare("amqp", durable=True)
            channel.queue_declare("typed", durable=True)
            channel.queue_declare("exclusive", exclusive=True)
            api.put("queues", "/", "http", body={"durable": True})
            api.post("definitions", body={"vhosts": vhosts, "queues": [{"name": name, "vhost": name} for name in ("plain", "own")]})
        assert {queue["name"] for queue in api.get("queues") if queue["type"] == "quorum"} == {"amqp", "http", "plain"}
        assert api.get("overview")["default_queue_type"] == api.get("vhosts", "/")["default_queue_type"] == "quorum"
        channel.basic_consume("amqp", lambda *_: None)
        assert [consumer["consumer_timeout"] for consumer in api.get("consumers")] == [200]
        channel.basic_publish("", "amqp", b"")
        eventually(lambda: connection.process_data_events(0.1) or not channel.consumer_tags, 30)


@pytest.mark.parametrize("prefix, users", [("RABBITMQ", ["alice"]), ("WARREN", ["alice", "bob"])])
def test_definitions_replace_rabbitmqs_default_user(tmp_path: Path, prefix: str, users: list[str]) -> None:
    definitions = {"users": [{"name": "alice", "password": "secret", "tags": "administrator"}]}
    files = {"rabbitmq.conf": "default_user = old\ndefault_pass = old\nload_definitions = etc/d.json", "d.json": json.dumps(definitions)}
    with node_with(tmp_path, files, **{f"{prefix}_DEFAULT_USER": "bob", f"{prefix}_DEFAULT_PASS": "b"}) as node:
        assert [user["name"] for user in node.api("alice", "secret").get("users")] == users


def test_default_user_keeps_its_tags_and_permissions(tmp_path: Path) -> None:
    text = "default_user_tags.administrator = false\ndefault_user_tags.management = true\ndefault_permissions.configure = ^own"
    with node_with(tmp_path, {"rabbitmq.conf": text}) as node:
        assert node.api().get("whoami")["tags"] == ["management"]
        warrenctl(node, "queue", "declare", "own")
        assert "refused" in warrenctl(node, "queue", "declare", "other", status=None).stderr


@pytest.mark.parametrize("extra, host", [("", "warren-node"), ("stream.advertised_host = a\nstream.advertised_tls_host = b", "b")])
def test_tls_listeners_use_encrypted_key_and_advertise_a_name(tmp_path: Path, extra: str, host: str) -> None:
    stream, metrics = free_ports(2)
    warrenctl(None, "cert", "generate", "localhost", "--folder", ".", cwd=tmp_path)
    key = run("openssl", "pkcs8", "-topk8", "-in", "localhost.key", "-passout", "pass:hush", cwd=tmp_path).stdout
    text = f"""
        ssl_options.certfile = etc/both.pem
        ssl_options.password = hush
        stream.listeners.tcp = none
        stream.listeners.ssl.1 = {HOST}:{stream}
        prometheus.ssl.ip = {HOST}
        prometheus.ssl.port = {metrics}
        {extra}
    """
    files = {"rabbitmq.conf": text, "both.pem": (tmp_path / "localhost.pem").read_text() + key, "enabled_plugins": "[rabbitmq_stream,rabbitmq_prometheus]."}
    context = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    with node_with(tmp_path, files):
        client = StreamClient((HOST, stream), tls=context)
        client.drop()
        assert client.advertised["advertised_host"] == host
        with context.wrap_socket(socket.create_connection((HOST, metrics), 30), server_hostname="warren-node") as scraper:
            scraper.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
            assert b" 200 " in scraper.recv(100)
