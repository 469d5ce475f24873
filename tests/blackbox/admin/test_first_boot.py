"""The default user and virtual host of a new cluster, and definitions imported at startup."""

from __future__ import annotations

import base64
import contextlib
import json
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pika
import pytest
from launcher import Cluster, Node
from programs import WARREN, run, warrenctl
from targets import HOST, Api, eventually

PROXY = "127.0.0.2"
SHOP = {
    "vhosts": [{"name": "shop"}],
    "users": [{"name": "alice", "password": "secret", "tags": "administrator"}],
    "permissions": [{"user": "alice", "vhost": "shop", "configure": ".*", "write": ".*", "read": ".*"}],
}


def queues(*names: str, vhost: str = "shop") -> dict[str, Any]:
    return {"queues": [{"name": name, "vhost": vhost, "durable": True} for name in names]}


def names(api: Api, kind: str) -> list[str]:
    return sorted(item["name"] for item in api.get("definitions")[kind])


def test_rabbitmq_variables_create_first_user_and_vhost_once(tmp_path: Path) -> None:
    (tmp_path / "password").write_text(" p#ß w \n", encoding="utf-8")
    environment = {
        "RABBITMQ_DEFAULT_USER": "alice",
        "RABBITMQ_DEFAULT_PASS_FILE": "password",
        "RABBITMQ_DEFAULT_VHOST": "overridden",
        "WARREN_DEFAULT_VHOST": "shop",
    }
    server = Node(tmp_path, arguments=[], environment=environment)
    for _ in range(2):
        with server, server.connect("alice", " p#ß w ", "shop") as connection:
            connection.channel().queue_declare("orders", durable=True)
            api = server.api("alice", " p#ß w ")
            assert (names(api, "users"), names(api, "vhosts")) == (["alice"], ["shop"])
        assert "p#ß" not in server.log
        server.environment |= {"RABBITMQ_DEFAULT_USER": "bob", "WARREN_DEFAULT_VHOST": "other"}


def test_user_without_password_gets_warning(tmp_path: Path) -> None:
    result = run(WARREN, "--check", cwd=tmp_path, environment={"RABBITMQ_DEFAULT_USER": "alice"})
    assert 'gives that user the password "guest"' in result.stderr


def remote_login(server: Node, user: str, password: str) -> bool:
    """Logs in through a local proxy, whose header names a documentation address."""
    login = base64.b64encode(f"{user}:{password}".encode()).decode()
    with socket.create_connection((HOST, server.http), 30, (PROXY, 0)) as client:
        client.sendall(f"PROXY TCP4 192.0.2.7 192.0.2.1 4000 80\r\nGET /api/whoami HTTP/1.0\r\nAuthorization: Basic {login}\r\n\r\n".encode())
        return {b"200": True, b"401": False}[client.makefile("rb").readline().split()[1]]


def test_password_that_nobody_chose_works_only_locally(tmp_path: Path) -> None:
    server = Node(tmp_path, {"http.trusted_proxies": [PROXY]}, environment={"WARREN_DEFAULT_USER": "alice", "WARREN_LIMITS_LOOPBACK_USERS": "[]"})
    with server:
        assert remote_login(server, "alice", "guest")
    server.environment.clear()
    with server, server.connect("alice", "guest"):
        assert not remote_login(server, "alice", "guest")
        # A link would log in from this host on behalf of its author.
        api = server.api("alice", "guest")
        api.put("users", "bob", body={"password": "b", "tags": "policymaker"})
        api.put("permissions", "/", "bob", body=dict.fromkeys(["configure", "write", "read"], ".*"))
        shovel = {"src-uri": f"amqp://alice:guest@{HOST}:{server.amqp}", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b"}
        result = warrenctl(server, "--user", "bob", "--password", "b", "set_parameter", "shovel", "s", json.dumps(shovel), status=None)
        assert "loopback_users" in result.stderr
        server.api("alice", "guest").put("users", "alice", body={"password": "guest", "tags": "administrator"})
        assert remote_login(server, "alice", "guest")


def test_short_spelling_of_password_variable_is_accepted(tmp_path: Path) -> None:
    with Node(tmp_path, {"http.trusted_proxies": [PROXY]}, environment={"WARREN_DEFAULT_USER": "alice", "WARREN_DEFAULT_PASS": "secret"}) as server:
        assert [remote_login(server, "alice", password) for password in ("secret", "guest")] == [True, False]
        assert "WARREN_DEFAULT_PASS" not in server.log


def binding(source: str, queue: str, key: str = "", vhost: str = "/") -> dict[str, str]:
    return {"vhost": vhost, "source": source, "destination": queue, "destination_type": "queue", "routing_key": key}


def test_event_exchange_is_in_default_vhost_until_moved(tmp_path: Path) -> None:
    events, vhosts = "amq.rabbitmq.event", ["shop", "/"]
    definitions = {
        "vhosts": [{"name": "/"}],
        "queues": [{"name": "audit", "vhost": vhost} for vhost in vhosts],
        "bindings": [binding(events, "audit", "vhost.deleted", vhost) for vhost in vhosts],
    }
    with Node(tmp_path, {"default.vhost": "shop"}) as server:
        api = server.api()
        api.post("definitions", body=definitions)
        api.put("vhosts", "other")
        api.delete("vhosts", "other")
        eventually(lambda: [api.get("queues", vhost, "audit").get("messages") for vhost in vhosts] == [1, 1], 30)
        api.put("global-parameters", "event_exchange_vhost", body={"value": "other"})
        api.put("vhosts", "other")
        assert [each["vhost"] for each in api.get("exchanges") if each["name"] == events] == ["/", "other"]


def test_only_transient_objects_return_at_each_start(tmp_path: Path) -> None:
    flags = {"memory": {"durable": False}, "auto": {"auto_delete": True}, "kept": {}, "deleted": {}, "amq.gen-1": {"durable": False}, "amq.old": {}}
    objects = {
        "vhosts": [{"name": "gone"}],
        "exchanges": [{"name": "fan", "vhost": "/", "type": "fanout", "durable": False}],
        "queues": [{"name": name, "vhost": "/", **more} for name, more in flags.items()] + [{"name": "q", "vhost": "gone", "durable": False}],
    }
    # Of two entries for one queue, the first applies.
    objects["queues"].append({"name": "deleted", "vhost": "/", "durable": False})
    returning = [("amq.direct", "auto"), ("amq.direct", "memory"), ("fan", "kept")]
    pairs = [*returning, ("amq.direct", "kept"), ("fan", "deleted"), ("fan", "amq.old")]
    (tmp_path / "d").mkdir()
    (tmp_path / "d/1.json").write_text(json.dumps(objects))
    (tmp_path / "d/2.json").write_text(json.dumps({"bindings": [binding(*pair, "k") for pair in pairs]}))
    server = Node(tmp_path, {"definitions.file": "d"})
    api = server.api()
    with server:
        for path in [("vhosts", "gone"), ("queues", "/", "auto"), ("queues", "/", "deleted"), ("bindings", "/", "e", "amq.direct", "q", "kept", "k")]:
            api.delete(*path)
    with server:
        assert sorted(queue["name"] for queue in api.get("queues")) == ["auto", "kept", "memory"]
        assert sorted((each["source"], each["destination"]) for each in api.get("bindings") if each["source"]) == returning
        api.put("vhost-limits", "/", "max-queues", body={"value": 1})
    with server:
        assert "failed to restore" in server.log


def test_non_durable_queue_returns_with_its_killed_node(tmp_path: Path) -> None:
    definitions = {"queues": [{"name": "q", "vhost": "/", "durable": False}], "bindings": [binding("amq.fanout", "q")]}
    (tmp_path / "d.json").write_text(json.dumps(definitions))
    with Cluster(tmp_path, 3, {"definitions.file": tmp_path / "d.json"}, shards=1) as cluster:
        number = cluster.number_of(cluster.api(1).get("queues", "/", "q")["node"])
        cluster.kill(number)
        with cluster.nodes[number - 1] as node, node.connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.basic_publish("amq.fanout", "", b"1", mandatory=True)
            assert channel.basic_get("q")[2] == b"1"


def test_each_content_of_directory_is_imported_once(tmp_path: Path) -> None:
    directory = tmp_path / "definitions"
    (directory / "..data").mkdir(parents=True)
    (directory / "10-shop.json").write_text(json.dumps(SHOP | {"shovels": [{}]}), encoding="utf-16")
    (directory / "20-queues.json").write_text(json.dumps(queues("a", "b")))
    (directory / "README").write_text("not JSON")
    server = Node(tmp_path, {"definitions.file": "definitions"}, arguments=[])
    api = server.api("alice", "secret")
    with server:
        assert (names(api, "users"), names(api, "queues")) == (["alice"], ["a", "b"])
        assert "README" in server.log and 'list="shovels"' in server.log
        api.delete("queues", "shop", "a")
    (directory / "20-queues.json").write_text(json.dumps(queues("a", "b"), indent=2))
    (directory / "30-more.json").write_text(json.dumps(queues("c")))
    with server:
        assert names(api, "queues") == ["b", "c"]
    (directory / "20-queues.json").write_text(json.dumps(queues("a", "d")))
    with server:
        assert names(api, "queues") == ["a", "b", "c", "d"]


def test_cluster_imports_file_once_and_before_any_node_serves(tmp_path: Path) -> None:
    warrenctl(None, "cert", "generate", "a", "b", "c", "--folder", ".", cwd=tmp_path)
    for name in ("common", "own"):
        (tmp_path / f"{name}.json").write_text(json.dumps(queues(name, vhost="/")))
    (tmp_path / "warren.toml").write_text(
        """
        tls = { ca = "ca.pem", certificate = "{node}.pem", key = "{node}.key" }
        definitions.file = "common.json"
        """
    )
    servers = {name: Node(tmp_path / name, {"node.name": name}, arguments=["--config", tmp_path / "warren.toml"]) for name in "abc"}
    peers = ",".join(f"{name}={HOST}:{server.quic}" for name, server in servers.items())
    with contextlib.ExitStack() as stack:
        for server in servers.values():
            server.environment["WARREN_CLUSTER_PEERS"] = peers
            stack.callback(server.stop)
            server.start()
        for server in servers.values():
            server.wait_ready()
            # The file has no users, so guest exists.
            assert names(server.api(), "queues") == ["common"]
        assert len(servers["a"].api().get("global-parameters")) == 1

        # Only this node has the new file, so it can route for some seconds before its turn comes.
        restarted = servers["c"]
        restarted.stop()
        restarted.environment["WARREN_DEFINITIONS_FILE"] = "own.json"
        restarted.start()

        def first_client() -> bool:
            with contextlib.suppress(pika.exceptions.AMQPConnectionError), restarted.connect() as client:
                return bool(client.channel().queue_declare("own", passive=True))
            return False

        with ThreadPoolExecutor() as pool:
            connected = pool.submit(eventually, first_client, 60)
            restarted.wait_ready()
            assert names(restarted.api(), "queues") == ["common", "own"]
            connected.result()


@pytest.mark.parametrize(
    "text, words",
    [(None, "failed to read d.json"), ('{"queues": [\n}', "line 2"), ("[]", "not a JSON object")],
)
def test_unreadable_file_stops_start_and_check(tmp_path: Path, text: str | None, words: str) -> None:
    if text is not None:
        (tmp_path / "d.json").write_text(text)
    server = Node(tmp_path, {"definitions.file": "d.json"}, arguments=[])
    for arguments in ([], ["--check"]):
        result = server.run(*arguments, status=78)
        assert "WARREN_DEFINITIONS_FILE: definitions.file: " in result.stderr
        assert words in result.stderr
    assert not (tmp_path / "warren-data").exists()


def test_refused_file_stops_node_and_imports_nothing(tmp_path: Path) -> None:
    (tmp_path / "d.json").write_text(json.dumps(SHOP | queues("a", vhost="missing")))
    server = Node(tmp_path, {"definitions.file": "d.json"}, arguments=[], environment={"WARREN_DEFAULT_PASSWORD": "first"})
    result = server.run(status=78)
    assert "d.json: nothing was imported" in result.stderr and "'missing'" in result.stderr
    del server.config["definitions.file"]
    with server:
        assert names(server.api("guest", "first"), "users") == ["guest"]
        with pytest.raises(pika.exceptions.ProbableAuthenticationError):
            server.connect()
