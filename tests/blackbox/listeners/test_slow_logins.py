"""A connection that ends while the node checks its login is logged with the true reason."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import wire

from identity import WebService, http_backend
from launcher import TIMEOUT_S, Node, logged
from listener_clients import mqtt_connect, mqtt_packet, mqtt_string, stomp_connect
from targets import HOST, eventually

RETRY_DELAY_S = 0.01
START_OK = {"client_properties": {}, "mechanism": "PLAIN", "response": "\0slow\0slow", "locale": "en_US"}
#: A login, and a request that does not wait for its result.
PIPELINED = {
    "amqp": wire.PROTOCOL_HEADER + wire.method_frame(0, "connection.start-ok", **START_OK) + wire.method_frame(0, "connection.open", virtual_host="/"),
    "mqtt": mqtt_connect("", "slow") + mqtt_packet(0x30, mqtt_string("topic")),
    "stomp": stomp_connect("slow") + b"SUBSCRIBE\nid:1\ndestination:/topic/news\n\n\0",
}


class SlowNode(Node):
    """A node whose backend accepts every login, once `released` is set."""

    def __init__(self, folder: Path, service: WebService, released: threading.Event) -> None:
        # At this level, the log leaves out no repeated lines.
        config = {"log.level": "debug", "auth.backends": ["internal", "http"], "auth.timeout_ms": 60_000}
        super().__init__(folder, config | http_backend(service), protocols=True)
        self.service, self.released = service, released

    def begin_login(self, protocol: str) -> socket.socket:
        before = len(self.service.asked("/user"))
        client = socket.create_connection((HOST, getattr(self, protocol)), TIMEOUT_S)
        # Each login has its own user, so that it reaches the backend.
        client.sendall(PIPELINED[protocol].replace(b"slow", b"u%03d" % before))
        eventually(lambda: len(self.service.asked("/user")) > before, TIMEOUT_S, "the backend is asked")
        return client

    def raise_alarm(self) -> None:
        """During an alarm, the node retries waiting input on a short timer."""
        api = self.api()
        api.put("nodes", api.get("overview")["node"], "watermarks", body={"memory": {"bytes": 0}})
        eventually(lambda: api.get("nodes")[0]["mem_alarm"], TIMEOUT_S)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[SlowNode]:
    released = threading.Event()
    with WebService(lambda *_: "allow" if released.wait(90) else "deny") as service, SlowNode(tmp_path, service, released) as node:
        yield node
        released.set()


def end_of(node: Node, port: int) -> str:
    return logged(node, "connection closed before it was opened", f"peer={HOST}:{port} ")


# The node keeps an MQTT connection with a waiting publish until its cleanup times out.
@pytest.mark.parametrize("protocol", ["amqp", "stomp", pytest.param("mqtt", marks=pytest.mark.suite("scenarios"))])
def test_closed_socket_is_the_reason_even_if_a_timer_is_due(node: SlowNode, protocol: str) -> None:
    node.raise_alarm()
    clients = [node.begin_login(protocol) for _ in range(60)]
    # The node finds the sockets closed and their timers due at the same moment.
    os.kill(node.process.pid, signal.SIGSTOP)
    try:
        for client in clients:
            client.shutdown(socket.SHUT_WR)
        time.sleep(5 * RETRY_DELAY_S)
    finally:
        os.kill(node.process.pid, signal.SIGCONT)
    for client in clients:
        with client:
            assert "client closed the socket" in end_of(node, client.getsockname()[1])


@pytest.mark.suite("scenarios")
def test_slow_login_ends_only_with_the_socket_or_a_full_buffer(node: SlowNode) -> None:
    with node.begin_login("stomp") as patient, node.begin_login("stomp") as leaving, node.begin_login("stomp") as flooding:
        leaving.shutdown(socket.SHUT_WR)
        with contextlib.suppress(ConnectionError):
            flooding.sendall(b"SEND\ndestination:/topic/news\n\n" + b"x" * (1 << 20))
        assert "client closed the socket" in end_of(node, leaving.getsockname()[1])
        assert "too much data" in end_of(node, flooding.getsockname()[1])
        node.released.set()
        assert patient.recv(10, socket.MSG_WAITALL) == b"CONNECTED\n"
