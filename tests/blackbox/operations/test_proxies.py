"""Warren behind a proxy: the PROXY protocol, the HTTP path prefix and readiness."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import socket
import ssl
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest
import wire
from amqp import Connection
from launcher import TIMEOUT_S, Cluster, Node, logged
from ports import free_ports
from programs import warrenctl
from targets import HOST, ApiError, eventually

#: The tests play the proxy from this address, and a direct client from `HOST`.
PROXY = "127.0.0.2"
#: A documentation address. It appears only inside headers.
REMOTE = "192.0.2.7"


def v1(client: str) -> bytes:
    return f"PROXY TCP4 {client} 192.0.2.1 4000 5672\r\n".encode()


def v2(client: str) -> bytes:
    body = socket.inet_aton(client) + socket.inet_aton("192.0.2.1") + struct.pack("!HH", 4000, 5672)
    body += b"\x04\x00\x02xx"  # A NOOP extension.
    return b"\r\n\r\n\0\r\nQUIT\n\x21\x11" + struct.pack("!H", len(body)) + body


@pytest.fixture(scope="module")
def https_port() -> int:
    return free_ports(1)[0]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, https_port: int) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("proxies")
    files = directory / "certificates/node1"
    config = {
        "amqp.trusted_proxies": [f"{PROXY}/32"],
        "http.trusted_proxies": [f"{PROXY}/32"],
        "http.path_prefix": "/mq/",
        "http.tls_listen": f"{HOST}:{https_port}",
        "client_tls": {"certificate": f"{files}.pem", "key": f"{files}.key"},
    }
    with Cluster(directory, 1, config, shards=2) as cluster:
        everything = {"configure": ".*", "write": ".*", "read": ".*"}
        cluster.api(1).put("users", "app", body={"password": "app", "tags": "management"})
        cluster.api(1).put("permissions", "/", "app", body=everything)
        yield cluster


def dial(port: int, header: bytes, source: str = PROXY) -> socket.socket:
    sock = socket.create_connection((HOST, port), TIMEOUT_S, source_address=(source, 0))
    sock.sendall(header)
    return sock


def start_login(node: Node, header: bytes, user: str) -> Connection:
    """Sends the header, and credentials whose password is the user's name."""
    connection = Connection((HOST, node.amqp), handshake=False)
    connection.sock.close()
    connection.sock = dial(node.amqp, header + wire.PROTOCOL_HEADER)
    connection.sock.setblocking(False)
    connection.start_ok(user, user)
    return connection


def get(sock: socket.socket, path: str, user: str = "guest") -> tuple[int, dict[str, str], bytes]:
    with contextlib.closing(http.client.HTTPConnection(HOST)) as connection:
        connection.sock = sock
        secret = base64.b64encode(f"{user}:{user}".encode()).decode()
        connection.request("GET", path, headers={"Authorization": f"Basic {secret}"})
        response = connection.getresponse()
        return response.status, dict(response.headers), response.read()


@pytest.mark.parametrize("header", [v1(REMOTE), v2(REMOTE)], ids=["v1", "v2"])
def test_connection_has_address_from_header(cluster: Cluster, header: bytes) -> None:
    (node,) = cluster.nodes
    with start_login(node, header, "app") as connection:
        tune = connection.wait(0, "connection.tune")
        connection.send(0, "connection.tune-ok", channel_max=1, frame_max=tune.frame_max)
        connection.send(0, "connection.open", virtual_host="/")
        connection.wait(0, "connection.open-ok")
        row = node.api().get("connections", f"{REMOTE}:4000 -> 192.0.2.1:5672")
        assert (row["peer_host"], row["peer_port"]) == (REMOTE, 4000)
    logged(node, "connection opened", f"peer={REMOTE}:4000")


@pytest.mark.parametrize("header", [v1(REMOTE), v2(REMOTE), b"PROXY UNKNOWN\r\n"], ids=["v1", "v2", "unknown"])
def test_remote_guest_is_refused_through_local_proxy(cluster: Cluster, header: bytes) -> None:
    (node,) = cluster.nodes
    connection = start_login(node, header, "guest")
    connection.expect_close(403)
    connection.drop()
    assert get(dial(node.http, header), "/api/whoami")[0] == 401
    assert get(dial(node.http, header), "/api/whoami", "app")[0] == 200
    assert get(dial(node.http, v2(HOST)), "/api/whoami")[0] == 200


def test_http_request_without_header_has_unknown_client(cluster: Cluster) -> None:
    (node,) = cluster.nodes
    assert get(dial(node.http, b""), "/api/whoami", "app")[0] == 200
    assert get(dial(node.http, b""), "/api/whoami")[0] == 401
    # A method and a version 1 header can begin with the same letter.
    for header in (b"", v1(REMOTE)):
        request = header + b"PUT /api/vhosts/x HTTP/1.1\r\nHost: localhost\r\n\r\n"
        with dial(node.http, request[:1]) as sock:
            node.api().get("whoami")
            sock.sendall(request[1:])
            assert sock.makefile("rb").readline().startswith(b"HTTP/1.1 401")


def test_header_precedes_tls_handshake(cluster: Cluster, https_port: int) -> None:
    context = ssl.create_default_context(cafile=cluster.authority.folder / "ca.pem")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    for header, status in [(v2(REMOTE), 401), (v2(HOST), 200), (b"", 401)]:
        sock = context.wrap_socket(dial(https_port, header), server_hostname="node1")
        assert get(sock, "/api/whoami")[0] == status


def test_header_from_untrusted_address_is_refused(cluster: Cluster) -> None:
    (node,) = cluster.nodes
    with dial(node.amqp, v1(HOST) + wire.PROTOCOL_HEADER, source=HOST) as sock:
        assert sock.makefile("rb").read() == wire.PROTOCOL_HEADER
    logged(node, "WARN", "expected the AMQP 0-9-1 protocol header, received 'PROXY TC'")
    assert get(dial(node.http, v1(HOST), source=HOST), "/api/whoami")[0] == 400


@pytest.mark.parametrize(
    ("sent", "cause"),
    [
        (wire.PROTOCOL_HEADER, "no PROXY header"),
        (b"PROXY TCP4 a b 1 2\r\n", "malformed address"),
        (b"PROXY " + b"x" * 200, "longer than 107 bytes"),
    ],
    ids=["missing", "malformed", "long"],
)
def test_proxy_must_send_valid_header(cluster: Cluster, sent: bytes, cause: str) -> None:
    (node,) = cluster.nodes
    for port in (node.amqp,) if sent == wire.PROTOCOL_HEADER else (node.amqp, node.http):
        with dial(port, sent) as sock, contextlib.suppress(ConnectionResetError):
            assert sock.recv(1) == b""
        logged(node, "WARN", f"peer={PROXY}:", f"listener={HOST}:{port}", cause)


def test_api_and_ui_are_served_under_prefix(cluster: Cluster) -> None:
    (node,) = cluster.nodes

    def fetch(path: str) -> tuple[int, dict[str, str], bytes]:
        return get(dial(node.http, b"", source=HOST), path)

    for path in ("/", "/web/app.js", "/api/vhosts/%2F?columns=name"):
        assert fetch(f"/mq{path}")[::2] == (200, fetch(path)[2])
    status, headers, _ = fetch("/mq")
    assert (status, headers["location"]) == (307, "/mq/")
    assert fetch("/mqapi/whoami")[0] == 404
    assert json.loads(fetch("/mq/api/openapi.json")[2])["servers"] == [{"url": "/mq"}]
    assert "app" in warrenctl(node, "user", "list", environment={"WARREN_URL": f"http://{HOST}:{node.http}/mq"}).stdout


@pytest.mark.parametrize(
    ("key", "value"),
    [("path_prefix", "mq"), ("path_prefix", "/api"), ("path_prefix", "/a b"), ("trusted_proxies", ["x"])],
)
def test_invalid_proxy_settings_are_refused(tmp_path: Path, key: str, value: str | list[str]) -> None:
    assert key in Node(tmp_path, {f"http.{key}": value}).run("--check", status=78).stderr


def test_drained_node_fails_readiness_but_is_healthy(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, shards=2) as cluster:
        cluster.settle()
        first, _, third = cluster.nodes
        first.api().post("cluster", "drain", "node3")
        for route in ("health", "health/checks/is-in-service", "health/checks/ready-to-serve-clients"):
            with pytest.raises(ApiError, match="503.*drained.*cluster revive node3"):
                third.api().get(*route.split("/"))
        Connection(cluster.amqp(3)).close()
        assert first.healthy()
        eventually(lambda: warrenctl(first, "cluster", "health"), TIMEOUT_S)
        warrenctl(third, "await_startup", "--timeout", "20")
        first.api().post("cluster", "revive", "node3")
        eventually(third.healthy, TIMEOUT_S, "the revived node is ready")


def test_stopping_node_fails_readiness(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, shards=2) as cluster:
        (node,) = cluster.nodes
        # The node waits for this client, which does not respond to connection.close.
        silent = Connection(cluster.amqp(1))
        assert node.process
        node.process.terminate()

        def reason() -> bytes:
            return get(dial(node.http, b"", source=HOST), "/api/health")[2]

        eventually(lambda: b"this node is stopping" in reason(), TIMEOUT_S)
        silent.drop()
