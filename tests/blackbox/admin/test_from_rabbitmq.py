"""`warrenctl config from-rabbitmq`."""

from __future__ import annotations

import json
import re
import tomllib
from pathlib import Path
from typing import Any

import pytest

from launcher import Node
from programs import WARREN, run, warrenctl

TYPICAL = """\
## A comment
listeners.tcp.default = 5673
listeners.tcp.v6=::1:5673
listeners.tcp.local = unix:/run/rabbitmq.sock:0
management.tcp.port = 15673   # a trailing comment
default_user = alice
default_pass = 'p#ss "w" = \\ord'
default_vhost = shop
default_user_tags.administrator = true
loopback_users.guest = false
heartbeat = 10
heartbeat = 30
frame_max = 4096
vm_memory_high_watermark.relative = 0.4
vm_memory_high_watermark.absolute = 1073741824
disk_free_limit.absolute = 2MB
log.console.level = warning
consumer_timeout = 900000
cluster_partition_handling = autoheal
auth_ldap.dn_lookup_bind.password = hunter2
cluster_name = $(NAME)
no_such_key = 1
"""

TLS_CLUSTER = """\
listeners.tcp = none
listeners.ssl.default = 5671
stream.listeners.ssl.1 = 5551
stream.advertised_host = streams.example.org
stream.advertised_tls_port = 443
ssl_options.cacertfile = certificates/ca.pem
ssl_options.certfile = certificates/a.pem
ssl_options.keyfile = certificates/a.key
ssl_options.verify = verify_peer
ssl_options.fail_if_no_peer_cert = true
ssl_options.versions.1 = tlsv1.3
ssl_cert_login_from = common_name
management.ssl.port = 15671
management.ssl.certfile = other.pem
management.ssl.keyfile = certificates/a.key
cluster_formation.peer_discovery_backend = classic_config
cluster_formation.classic_config.nodes.1 = rabbit@a.example.org
cluster_formation.classic_config.nodes.2 = rabbit@b
"""


def convert(directory: Path, *files: str) -> tuple[dict[str, Any], dict[str, str]]:
    """Writes warren.toml. Returns its content, and the reason for each key without an equivalent."""
    result = warrenctl(None, "config", "from-rabbitmq", *files, cwd=directory)
    (directory / "warren.toml").write_text(result.stdout)
    assert all(f"# {line}\n" in result.stdout for line in result.stderr.splitlines())
    reasons = re.findall(r"^  (\S+) \(\S+:\d+\): (.+)$", result.stderr, re.M)
    return tomllib.loads(result.stdout), dict(reasons)


def test_converted_file_runs_node(tmp_path: Path) -> None:
    (tmp_path / "rabbitmq.conf").write_text(TYPICAL)
    config, reasons = convert(tmp_path, "rabbitmq.conf")
    assert config["amqp"]["listen"] == ["0.0.0.0:5673", "[::1]:5673"]
    assert config["http"]["listen"] == ["0.0.0.0:15673"]
    assert (config["log"], config["limits"]["loopback_users"]) == ({"level": "warn"}, [])
    expected = {
        "listeners.tcp.local": "Unix",
        "frame_max": "8192",
        "vm_memory_high_watermark.relative": "takes precedence",
        "cluster_partition_handling": "Raft",
        "auth_ldap.dn_lookup_bind.password": "does not use this backend",
        "cluster_name": "WARREN_CLUSTER_NAME",
        "no_such_key": "no such setting",
    }
    assert reasons.keys() == expected.keys()
    assert all(words in reasons[key] for key, words in expected.items()), reasons
    assert "hunter2" not in (tmp_path / "warren.toml").read_text()
    login = ("alice", 'p#ss "w" = \\ord')
    with Node(tmp_path, arguments=["--config", "warren.toml"]) as server, server.connect(*login, "shop"):
        api = server.api(*login)
        (node,), (client,) = api.get("nodes"), api.get("connections")
        assert (node["queued_bytes_limit"], node["disk_free_limit"]) == (1 << 30, 2_000_000)
        assert client["timeout"] == 30
        assert [vhost["name"] for vhost in api.get("vhosts")] == ["shop"]


def test_converted_definitions_create_no_default_user(tmp_path: Path) -> None:
    (tmp_path / "rabbitmq.conf").write_text("default_user = old\ndefault_pass = old\nmanagement.load_definitions = definitions.json")
    definitions = {"vhosts": [{"name": "imported"}], "users": [{"name": "alice", "password": "secret", "tags": "administrator"}]}
    (tmp_path / "definitions.json").write_text(json.dumps(definitions))
    assert list(convert(tmp_path, "rabbitmq.conf")[1]) == ["default_user", "default_pass"]
    with Node(tmp_path, arguments=["--config", "warren.toml"]) as server:
        api = server.api("alice", "secret")
        assert [[each["name"] for each in api.get(kind)] for kind in ("users", "vhosts")] == [["alice"], ["/", "imported"]]


def test_password_from_variable_never_becomes_guest(tmp_path: Path) -> None:
    (tmp_path / "r.conf").write_text("default_user = alice\ndefault_pass = $(default_user)-$(SECRET)")
    result = warrenctl(None, "config", "from-rabbitmq", "r.conf", cwd=tmp_path, environment={"SECRET": "a#b"})
    assert tomllib.loads(result.stdout)["default"]["password"] == "alice-a#b"
    convert(tmp_path, "r.conf")
    assert "WARREN_DEFAULT_PASSWORD" in run(WARREN, "--check", "--config", "warren.toml", cwd=tmp_path, status=78).stderr


@pytest.mark.parametrize(
    ("text", "auth"),
    [
        ("anonymous_login_user = app\nanonymous_login_pass = p", {"anonymous_user": "app", "anonymous_password": "p"}),
        ("auth_mechanisms.1 = PLAIN\nauth_mechanisms.2 = ANONYMOUS", None),
        ("auth_mechanisms.1 = PLAIN\nanonymous_login_user = app", {"anonymous_user": "none"}),
        ("anonymous_login_user = $(UNSET_VARIABLE)", {"anonymous_user": "none"}),
        ("anonymous_login_pass = encrypted:abc", {"anonymous_user": "none"}),
    ],
)
def test_anonymous_login_admits_no_more_than_rabbitmq(tmp_path: Path, text: str, auth: dict[str, str] | None) -> None:
    (tmp_path / "r.conf").write_text(text)
    assert convert(tmp_path, "r.conf")[0].get("auth") == auth


def test_enabled_plugins_decide_listeners(tmp_path: Path) -> None:
    (tmp_path / "r.conf").write_text("prometheus.tcp.port = 9419\nloopback_users.a = a\nloopback_users.b = true")
    config, _ = convert(tmp_path, "r.conf")
    assert (config["metrics"], config.get("stream"), config["limits"]) == ({"listen": ["0.0.0.0:9419"]}, None, {"loopback_users": ["b", "guest"]})
    (tmp_path / "enabled_plugins").write_text("[rabbitmq_stream_management].")
    config, reasons = convert(tmp_path, "r.conf")
    assert (config.get("metrics"), config["stream"]) == (None, {"listen": ["0.0.0.0:5552", "[::]:5552"]})
    assert "rabbitmq_prometheus" in reasons["prometheus.tcp.port"]
    assert config["http"] == {"listen": ["0.0.0.0:15672"]}
    (tmp_path / "enabled_plugins").write_text("[rabbitmq_management_agent].")
    assert convert(tmp_path, "r.conf")[0]["http"] == {"listen": ["127.0.0.1:15672"]}


def test_tls_and_node_list_pass_check(tmp_path: Path) -> None:
    (tmp_path / "rabbitmq.conf").write_text(TLS_CLUSTER)
    config, reasons = convert(tmp_path, "rabbitmq.conf")
    assert config["amqp"] == {"listen": [], "tls_listen": ["0.0.0.0:5671", "[::]:5671"]}
    advertised = {"advertised_host": "streams.example.org", "advertised_tls_port": 443}
    assert config["stream"] == {"listen": ["0.0.0.0:5552", "[::]:5552"], "tls_listen": ["0.0.0.0:5551", "[::]:5551"], **advertised}
    assert config["http"] == {"listen": ["127.0.0.1:15672"], "tls_listen": ["0.0.0.0:15671"]}
    assert config["client_tls"] == {
        "ca": "certificates/ca.pem",
        "certificate": "certificates/a.pem",
        "key": "certificates/a.key",
        "verify": "required",
        "min_version": "1.3",
        "login_from": "common_name",
    }
    assert config["cluster"]["peers"] == ["a.example.org:7671", "b:7671"]
    assert list(reasons) == ["management.ssl.certfile"]
    warrenctl(None, "cert", "generate", "a", "b", "--folder", "certificates", cwd=tmp_path)
    for name in "ab":
        environment = {"WARREN_NODE_NAME": name, "WARREN_CONFIG": "warren.toml"}
        run(WARREN, "--check", cwd=tmp_path, environment=environment)


def test_later_files_override_in_any_encoding(tmp_path: Path) -> None:
    (tmp_path / "rabbitmq.conf").write_bytes(b"\xef\xbb\xbfheartbeat = 1\r\nchannel_max\t=\t2\r\n")
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "conf.d/10.conf").write_text("heartbeat = 3", encoding="utf-16")
    (tmp_path / "conf.d/20.conf").write_text("heartbeat = 4\ninclude more/*.conf")
    (tmp_path / "conf.d/more").mkdir()
    (tmp_path / "conf.d/more/a.conf").write_text("# Größe\nframe_max = 9000", encoding="latin-1")
    (tmp_path / "conf.d/30.conf.bak").write_text("heartbeat = 5")
    config, reasons = convert(tmp_path, "rabbitmq.conf", "conf.d")
    assert config["limits"] == {"heartbeat_s": 4, "channel_max": 2, "frame_max": 9000}
    assert not reasons


@pytest.mark.parametrize("text, words", [("", "no settings"), ('default_pass = "a"', "quotes")])
def test_doubtful_input_gets_note(tmp_path: Path, text: str, words: str) -> None:
    (tmp_path / "r.conf").write_text(text)
    assert words in warrenctl(None, "config", "from-rabbitmq", "r.conf", cwd=tmp_path).stderr


@pytest.mark.parametrize(
    "text, words",
    [
        ("[{rabbit,\n[{heartbeat 1}]}].", "r.conf:2: expected a comma"),
        ("# comment\nheartbeat 60", "r.conf:2: expected key = value"),
        ("heartbeat = soon", "r.conf:1: heartbeat = soon: expected an integer"),
        ("vm_memory_high_watermark.relative = 0,4", "expected a fraction"),
        ("listeners.tcp.default = 99999", "expected a port"),
        ("include r.conf", "includes itself"),
        ("a = $(b)\nb = $(a)", "r.conf:1: a refers to itself"),
        ("a = '''\nheartbeat = 1", "r.conf:1: expected a closing"),
    ],
)
def test_invalid_file_is_refused_with_its_line(tmp_path: Path, text: str, words: str) -> None:
    (tmp_path / "r.conf").write_text(text)
    result = warrenctl(None, "config", "from-rabbitmq", "r.conf", cwd=tmp_path, status=65)
    assert words in result.stderr and not result.stdout
