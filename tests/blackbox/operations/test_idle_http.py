"""Idle, slow and keep-alive clients do not lock others out of an HTTP listener."""

import contextlib
import http.client
import socket
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

import pytest
from launcher import TIMEOUT_S, Node, listen
from targets import HOST

pytestmark = pytest.mark.suite("scenarios")

CONNECTIONS_MAX = 512
#: Below the timeouts of requests and headers, which also free slots.
PROBE_TIMEOUT_S = 10
LOGIN = b"authorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\n"
STALLS = {
    "silent": b"",
    "partial head": b"GET /api/hea",
    "keep-alive": b"GET /api/health HTTP/1.1\r\nhost: x\r\n\r\n",
    "partial body": b"PUT /api/vhosts/v HTTP/1.1\r\nhost: x\r\n" + LOGIN + b"content-type: application/json\r\ncontent-length: 9\r\n\r\n{",
    "unread responses": b"GET /api/openapi.json HTTP/1.1\r\nhost: x\r\n%s\r\n" % LOGIN * 3,
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("idle")
    node = Node(folder, {"node.data_dir": folder / "data"})
    node.metrics = listen(node, "metrics.listen")
    with node:
        node.api().get("whoami")
        yield node


@contextlib.contextmanager
def stalled_clients(port, count, sent=b""):
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            stack.enter_context(socket.create_connection((HOST, port), TIMEOUT_S)).sendall(sent)
        yield


def probe(port, path="/api/health"):
    with urlopen(f"http://{HOST}:{port}{path}", timeout=PROBE_TIMEOUT_S) as response:
        return response.status


@pytest.mark.parametrize("stall", STALLS)
def test_full_local_socket_serves_new_clients(node, monkeypatch, stall):
    # The absolute path may be too long for a socket.
    monkeypatch.chdir(node.config["node.data_dir"])
    with contextlib.ExitStack() as stack:
        for sent in [STALLS[stall]] * 20 + [b"GET /api/whoami HTTP/1.0\r\n\r\n"]:
            client = stack.enter_context(socket.socket(socket.AF_UNIX))
            client.settimeout(PROBE_TIMEOUT_S)
            client.connect("local.sock")
            client.sendall(sent)
        assert b" 200 " in client.recv(99)


@pytest.mark.parametrize("stall", ["silent", "partial head", "keep-alive", "partial body"])
def test_full_listener_serves_new_clients(node, stall):
    with stalled_clients(node.http, CONNECTIONS_MAX + 200, STALLS[stall]):
        assert probe(node.http) == 200
        assert node.api().get("whoami")["name"] == "guest"
    with stalled_clients(node.metrics, CONNECTIONS_MAX + 200, STALLS[stall]):
        assert probe(node.metrics, "/metrics") == 200


def test_polling_clients_make_room(node):
    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        clients = [stack.enter_context(contextlib.closing(http.client.HTTPConnection(HOST, node.http, TIMEOUT_S))) for _ in range(CONNECTIONS_MAX)]

        def poll():
            for client in clients:
                try:
                    client.request("GET", "/api/health")
                    client.getresponse().read()
                except ConnectionError:
                    client.close()

        poll()
        status = pool.submit(probe, node.http)
        while not status.done():
            poll()
        assert status.result() == 200


def test_idle_clients_of_another_listener_release_file_descriptors(tmp_path):
    node = Node(tmp_path)
    node.within = ["prlimit", "--nofile=256"]
    metrics = listen(node, "metrics.listen")
    with node, stalled_clients(metrics, 200):
        assert [probe(node.http) for _ in range(3)] == [200] * 3


def test_network_clients_do_not_evict_a_local_one(tmp_path, monkeypatch):
    node = Node(tmp_path, {"node.data_dir": tmp_path / "data"})
    node.within = ["prlimit", "--nofile=256"]
    with node, socket.socket(socket.AF_UNIX) as operator:
        monkeypatch.chdir(tmp_path / "data")
        operator.settimeout(TIMEOUT_S)
        operator.connect("local.sock")
        with stalled_clients(node.http, 300):
            assert probe(node.http) == 200
        operator.sendall(b"GET /api/whoami HTTP/1.0\r\n\r\n")
        assert b" 200 " in operator.recv(99)
