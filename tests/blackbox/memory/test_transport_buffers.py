"""Output that waits in the buffer of a WebSocket or of TLS counts as unread deliveries."""

from __future__ import annotations

import re
import socket
import ssl
from pathlib import Path

import pytest

from launcher import TIMEOUT_S, Authority, Node, listen
from listener_clients import Client
from targets import eventually

#: Fits into either buffer.
BODY = bytes(48 << 10)


def unread_bytes(node: Node) -> int:
    return int(re.search(r'^warren_memory_pool_bytes\{.*pool="deliveries".*\} (\d+)', node.metrics(), re.MULTILINE)[1])


@pytest.mark.parametrize(("section", "has_tls"), [("web_mqtt", False), ("web_stomp", False), ("mqtt", True)])
def test_buffered_output_is_charged_until_the_client_reads_it(tmp_path: Path, section: str, has_tls: bool) -> None:
    own = Authority(tmp_path / "certificates").issue("server")
    node = Node(tmp_path / "node", {"client_tls": {"certificate": f"{own}.pem", "key": f"{own}.key"}}, protocols=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    port, options = (listen(node, f"{section}.tls_listen"), {"tls": tls}) if has_tls else (getattr(node, section), {})
    with node, node.connect() as connection, Client(section, port, **options) as client:
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
        client.log_in().subscribe("load")
        channel, api, published, charged = connection.channel(), node.api(), 0, 0

        def output() -> dict | None:
            row = api.get("connections", client.name)
            return row if row["send_oct"] + row["send_pend"] > published else None

        # The transport refuses a message because it buffers the previous one. A first response may show pending output
        # only because it precedes the attempt to write.
        while not (eventually(output, TIMEOUT_S)["send_pend"] and output()["send_pend"]):
            charged = unread_bytes(node)
            channel.basic_publish("amq.topic", "load", BODY)
            published += len(BODY)
        assert charged >= len(BODY)

        while published > 0:
            published -= len(client.socket.recv(published))
        eventually(lambda: unread_bytes(node) == 0, TIMEOUT_S, "the charge ends")
