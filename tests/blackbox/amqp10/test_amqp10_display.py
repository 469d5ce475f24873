"""The HTTP API and warrenctl show the bodies and fields of AMQP 1.0 messages readably."""

import base64
import json
import uuid

from amqp10_types import ACCEPTED, Described, Float, Message, Raw, Symbol, Timestamp, Ulong, encode
from programs import warrenctl
from stream_client import OK, StreamClient, sized
from targets import HOST

GET = {"count": 100, "ackmode": "ack_requeue_true", "encoding": "auto"}
GREETING = Message(value="grüße", properties={"subject": "greeting"})


def send(broker, *messages):
    """Sends messages to a new queue, and returns them as the HTTP API's get does."""
    assert broker.session().sender(broker.queue()).send_all(messages) == [ACCEPTED] * len(messages)
    return broker.api.post("queues", broker.vhost, "q", "get", body=GET)


def test_sections_are_shown_beside_the_amqp091_form(broker):
    properties = {"message_id": Ulong(7), "correlation_id": b"\1\2", "subject": "s", "creation_time": Timestamp(1_700_000_000_125)}
    data, value = send(broker, Message(b"data", properties=properties, application={"n": 1}, annotations={"x-a": "b"}, footer={"x-sum": 2}), GREETING)
    assert data["amqp10"] == {
        "properties": {"message_id": 7, "correlation_id": {"base64": "AQI="}, "subject": "s", "creation_time": "2023-11-14T22:13:20.125Z"},
        "application_properties": {"n": 1},
        "message_annotations": {"x-exchange": "", "x-routing-key": "q", "x-a": "b"},
        "footer": {"x-sum": 2},
    }
    assert (data["payload"], data["properties"]["message_id"]) == ("data", "7")
    assert (base64.b64decode(value["payload"]), value["properties"]) == (Message(value="grüße").bare(), {"type": "amqp-1.0"})


def test_values_of_all_kinds_are_decoded(broker):
    cases = [
        (None, None),
        (b"text\n", "text\n"),
        (b"\xff", {"base64": "/w=="}),
        ([Float(0.1), float("inf"), uuid.UUID(int=1), Timestamp(2**62)], [0.1, "inf", uuid.UUID(int=1).urn, 2**62]),
        ({"a": [True], 5: Described(Symbol("d"), 1)}, {"a": [True], "5": {"descriptor": "d", "value": 1}}),
    ]
    rows = send(broker, *(Message(value=value) for value, _ in cases))
    assert [row["amqp10"]["body"] for row in rows] == [shown for _, shown in cases]


def test_decoded_body_is_bounded(broker):
    nulls, nested_keys = Raw(bytes.fromhex("f0 00000005 ffffffff 40")), '"'
    for _ in range(30):
        nested_keys = Raw(encode({nested_keys: None}))
    for row in send(broker, Message(value=nulls), Message(value=nested_keys)):
        assert row["amqp10"]["body_truncated"] and len(json.dumps(row)) < 3 << 20


def test_amqp091_message_is_decoded_only_if_its_type_and_body_agree(broker):
    broker.queue()
    channel, sequence = broker.channel(), b"".join(encode(Described(Ulong(0x76), items)) for items in ([1, 2], [3]))
    for body, kind in [(sequence, "amqp-1.0"), (sequence, "other"), (b"invalid", "amqp-1.0")]:
        channel.publish_confirmed("", "q", body, properties={"type": kind})
    rows = broker.api.get("queues", broker.vhost, "q", "messages")
    assert [row.get("amqp10") for row in rows] == [{"body": [1, 2, 3], "body_truncated": False}, None, None]


def test_warrenctl_decodes_except_in_json_and_csv(broker):
    def run(*arguments):
        return warrenctl(broker.node, *arguments, "--vhost", broker.vhost).stdout

    exact = send(broker, *[GREETING] * 4)[0]["payload"]
    broker.queue("s", "stream")
    publisher = StreamClient((HOST, broker.node.stream), vhost=broker.vhost)
    broker.callback(publisher.drop)
    assert publisher.declare_publisher("s") == OK
    publisher.wait_for_confirms(publisher.send_entries([sized(GREETING.encode())]))
    for command in ("message peek q", "message get q", "message get q --take", "message consume q --count 1", "stream peek s", "stream tail s"):
        shown = run(*command.split(), "-o", "wide")
        assert "grüße" in shown and '"subject":"greeting"' in shown and exact not in shown, command
    for command in ("message peek q", "message get q --take"):
        assert "gr…" in run(*command.split(), "--truncate", "3"), command
    assert exact in run("message", "peek", "q", "-o", "csv")
    assert json.loads(run("message", "peek", "q", "-o", "json"))[0]["payload"] == exact
