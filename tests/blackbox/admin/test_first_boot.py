"""The default user and virtual host of a new cluster, and definitions imported at startup."""

from __future__ import annotations

import contextlib
import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pika
import pytest
from launcher import Node
from programs import WARREN, run, warrenctl
from targets import HOST, Api, eventually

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
