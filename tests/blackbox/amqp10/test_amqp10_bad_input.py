"""Invalid AMQP 1.0 input gets the protocol's error, and affects no other client."""

import contextlib
import random
import socket
import struct

import pytest

from amqp10_client import AMQP_HEADER, SASL_HEADER, Detached, Ended, bodies, frame
from amqp10_types import ACCEPTED, ANNOTATIONS, VALUE, Described, Message, Raw, composite, encode

FRAMING, DECODE = "amqp:connection:framing-error", "amqp:decode-error"
PIECE = bytes(128_000)
BEGIN = composite("begin", next_outgoing_id=0, incoming_window=1, outgoing_window=1)
#: An array of 2^32 - 1 nulls.
COUNTLESS = Raw(b"\xf0\0\0\0\x05\xff\xff\xff\xff\x40")


def nested(depth):
    """Returns lists that are nested this deeply."""
    return Raw(b"".join(struct.pack(">BII", 0xD0, 9 * level + 5, 1) for level in reversed(range(depth))) + b"\x40")


@pytest.fixture(autouse=True)
def bystander(broker):
    """Checks that links of another connection work after the test."""
    queue, session = broker.queue("bystander"), broker.session()
    sender, receiver = session.sender(queue), session.receiver(queue, credit=1)
    yield
    assert (sender.send(b"alive"), receiver.receive().body) == (ACCEPTED, b"alive")


def send_pieces(sender, count):
    """Starts a delivery within the session's window, and leaves it unfinished."""
    sender.frame(more=True, **sender.start_delivery())
    for _ in range(count):
        sender.wait(lambda: sender.session.remote_window > 0)
        sender.frame(PIECE, more=True)
    sender.session.sync()
    sender.check()


FRAMES = {
    "oversized": (b"\xff\xff\xff\xff\2\0\0\0", FRAMING),
    "undersized": (b"\0\0\0\4\2\0\0\0", FRAMING),
    "data offset past the end": (b"\0\0\0\x08\x09\0\0\0", FRAMING),
    "unknown type": (b"\0\0\0\x09\2\7\0\0\x40", FRAMING),
    "channel above the limit": (frame(BEGIN, 64), FRAMING),
    "unknown format code": (frame(Raw(b"\0\x53\x11\xff")), DECODE),
    "length past the end": (frame(Raw(b"\0\x53\x11\xd0\xff\xff\xff\xff\xff\xff\xff\xff")), DECODE),
    "nested lists": (frame(composite("begin", **BEGIN.fields, properties={"p": nested(10_000)})), DECODE),
    "nested descriptors": (frame(Raw(bytes(100_000))), DECODE),
}


@pytest.mark.parametrize("name", FRAMES)
def test_invalid_frame_closes_the_connection(broker, name):
    client, (data, condition) = broker.connect(), FRAMES[name]
    client.write(data)
    assert client.wait_closed().condition == condition


@pytest.mark.parametrize("data", [AMQP_HEADER, SASL_HEADER + FRAMES["oversized"][0], SASL_HEADER + frame(composite("open", container_id="c"))], ids=len)
def test_client_cannot_skip_the_login(broker, data):
    client = broker.connect(handshake=False)
    client.write(data)
    client.wait_closed()
    assert (client.headers, client.remote) == ([SASL_HEADER], None)


@pytest.mark.parametrize(
    ("body", "condition"),
    [
        (composite("transfer", handle=9, delivery_id=0, delivery_tag=b""), "amqp:session:unattached-handle"),
        (composite("attach", name="n", handle=0, role=True), "amqp:session:handle-in-use"),
        (composite("attach", name="n", handle=256, role=True), FRAMING),
    ],
)
def test_invalid_handle_ends_only_the_session(broker, body, condition):
    session = broker.session()
    session.sender(None)
    session.send(body)
    assert session.wait_ended().condition == condition
    session.client.session().sync()


def test_malformed_message_detaches_only_its_link(broker):
    queue, session = broker.queue(), broker.session()
    for payload in (b"", b"\xff", Message(b"body").encode()[:-1], encode(Described(ANNOTATIONS, {})), encode(Described(VALUE, nested(50_000)))):
        sender = session.sender(queue)
        sender.transfer(Raw(payload))
        assert sender.wait_detached().condition == DECODE
    assert session.receiver(queue).drain() == []


def test_unacceptable_message_is_rejected_and_an_aborted_one_dropped(broker):
    queue, session = broker.queue(), broker.session()
    sender = session.sender(queue)
    assert sender.send(b"m", message_format=1).kind == "rejected"
    assert sender.send(Message(annotations={"reserved": 1})).kind == "rejected"
    sender.frame(Message(b"aborted").encode(), more=True, **sender.start_delivery())
    sender.frame(aborted=True)
    assert sender.send(b"valid") == ACCEPTED
    assert bodies(session.receiver(queue).drain()) == [b"valid"]


def test_array_of_billions_of_nulls_is_never_expanded(broker):
    queue, session = broker.queue(), broker.connect(properties={"p": COUNTLESS}).session()
    sender, message = session.sender(queue), Message(value=COUNTLESS)
    assert sender.send(Message(annotations={"x-a": COUNTLESS})).error.condition == "amqp:link:message-size-exceeded"
    assert sender.send(message) == ACCEPTED
    delivery = session.receiver(queue, credit=1).receive()
    assert delivery.payload.endswith(message.bare()) and len(delivery.payload) < 1000


def test_endless_transfer_ends_at_the_message_size_limit(broker):
    with pytest.raises(Ended, match="amqp:link:message-size-exceeded"):
        send_pieces(broker.session().sender(None), 140)


def test_partial_transfers_of_all_links_share_a_limit(broker):
    client = broker.connect()
    for _ in range(4):
        send_pieces(client.session().sender(None), 120)
    with pytest.raises(Detached, match="amqp:resource-limit-exceeded"):
        send_pieces(client.session().sender(None), 120)


def test_transfers_beyond_the_credit_detach_the_link(broker):
    sender = broker.session().sender(broker.queue())
    # Without an alarm, the broker could renew the credit as fast as the client uses it.
    watermarks = ("nodes", broker.api.get("overview")["node"], "watermarks")
    with contextlib.ExitStack() as alarm:
        broker.api.put(*watermarks, body={"memory": {"bytes": 0}})
        alarm.callback(broker.api.put, *watermarks, body={"memory": {"of_memory": 0.6}})
        sender.wait(lambda: sender.credit and sender.session.remote_window == 0)
        for _ in range(sender.credit + 1):
            sender.frame(Message().encode(), **sender.start_delivery())
        assert sender.wait_detached().condition == "amqp:link:transfer-limit-exceeded"


def test_damaged_conversation_ends_with_its_socket(broker):
    queue, rng = broker.queue(), random.Random(1)
    conversation = [
        frame(BEGIN),
        frame(composite("attach", name="out", handle=0, role=False, target=composite("target", address=queue), initial_delivery_count=0)),
        frame(composite("attach", name="in", handle=1, role=True, source=composite("source", address=queue))),
        frame(composite("transfer", handle=0, delivery_id=0, delivery_tag=b"t"), payload=Message(header={"ttl": 9}, application={"a": 1}).encode()),
        frame(composite("flow", **BEGIN.fields, handle=1, delivery_count=0, link_credit=5, drain=True)),
        frame(composite("disposition", role=True, first=0, last=3, state=ACCEPTED)),
    ]
    for _ in range(100):
        data = bytearray(b"".join(conversation))
        data[rng.randrange(len(data))] = rng.randrange(256)
        with broker.connect() as client, contextlib.suppress(ConnectionError):
            client.write(data)
            client.sock.settimeout(client.timeout)
            client.sock.shutdown(socket.SHUT_WR)
            while client.sock.recv(1 << 16):
                pass
