"""A connection is recorded even if the node reads its whole life at once."""

import json
import struct

import pytest
import stream_client
import wire
from amqp import Connection
from amqp10_client import AMQP_HEADER, SASL_HEADER, frame
from amqp10_types import composite
from identity import node_with
from launcher import TIMEOUT_S, listen
from stream_client import pairs, sized, text
from targets import HOST, eventually


def amqp_session() -> bytes:
    methods = [
        ("start-ok", {"client_properties": {}, "mechanism": "PLAIN", "response": "\0guest\0guest", "locale": "en_US"}),
        ("tune-ok", {"channel_max": 1, "frame_max": 131072, "heartbeat": 0}),
        ("open", {"virtual_host": "/"}),
        ("close", {"reply_code": 200, "reply_text": "", "class_id": 0, "method_id": 0}),
    ]
    return wire.PROTOCOL_HEADER + b"".join(wire.method_frame(0, f"connection.{name}", **arguments) for name, arguments in methods)


def amqp10_session() -> bytes:
    login = frame(composite("sasl_init", mechanism="ANONYMOUS"), is_sasl=True)
    return SASL_HEADER + login + AMQP_HEADER + frame(composite("open", container_id="c")) + frame(composite("close"))


def stream_session() -> bytes:
    correlation = struct.pack(">I", 1)
    frames = [
        (stream_client.PEER_PROPERTIES, correlation + pairs(None)),
        (stream_client.SASL_HANDSHAKE, correlation),
        (stream_client.AUTHENTICATE, correlation + text("PLAIN") + sized(b"\0guest\0guest")),
        (stream_client.TUNE, struct.pack(">II", 1 << 20, 0)),
        (stream_client.OPEN, correlation + text("/")),
        (stream_client.CLOSE, correlation + struct.pack(">H", stream_client.OK) + text("")),
    ]
    return b"".join(sized(struct.pack(">HH", key, 1) + fields) for key, fields in frames)


@pytest.fixture(scope="module")
def listening(tmp_path_factory):
    node = node_with(tmp_path_factory.mktemp("records"), {})
    ports = {"amqp": node.amqp, "stream": listen(node, "stream.listen")}
    with node:
        yield node, ports


@pytest.mark.parametrize(("protocol", "session"), [("amqp", amqp_session), ("amqp", amqp10_session), ("stream", stream_session)])
def test_connection_that_opens_and_closes_in_one_write_is_audited(listening, protocol, session):
    node, ports = listening
    client = Connection((HOST, ports[protocol]), handshake=False)
    peer = "{}:{}".format(*client.sock.getsockname())
    client.send_raw(session())

    def recorded():
        # The last line may be incomplete.
        lines = node.read_log("audit.log").split("\n")[:-1]
        return [(record["event"], record["vhost"]) for record in map(json.loads, lines) if record.get("via") == protocol and peer in record.values()]

    try:
        eventually(lambda: recorded() == [("connect", "/"), ("disconnect", "/")], TIMEOUT_S, "the connection is audited")
    finally:
        client.drop()
