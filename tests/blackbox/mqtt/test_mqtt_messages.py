"""MQTT messages: topics, options, properties, retained messages, permissions, limits and bad input."""

import contextlib
import random
import uuid

import pika
import pytest

from launcher import TIMEOUT_S, Node
from mqtt_client import DISCONNECT, PINGREQ, PUBACK, PUBREC, Client, binary, packet
from targets import eventually

NO_LOCAL, RETAIN_AS_PUBLISHED, RETAINED_IF_NEW, NO_RETAINED = 4, 8, 16, 32


@pytest.fixture
def channel(cluster, vhost):
    with pika.BlockingConnection(pika.ConnectionParameters(*cluster.amqp(2), virtual_host=vhost)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


@pytest.fixture
def device(cluster, vhost):
    """Returns a user who may use only the topics below its client id."""
    name, api = uuid.uuid4().hex, cluster.api(1)
    api.put("users", name, body={"password": "guest", "tags": ""})
    api.put("permissions", vhost, name, body={"configure": "^mqtt-subscription-", "write": ".*", "read": ".*"})
    api.put("topic-permissions", vhost, name, body={"exchange": "amq.topic", "write": r"^{client_id}\.", "read": r"^{client_id}\."})
    yield name
    api.delete("users", name)


def test_dots_stars_and_dollars_are_ordinary_characters(connect):
    reader, sender = connect(1), connect(2)
    reader.subscribe("x/+", "a.b", "s/*", "+/load", "end")
    for topic in "x/a.b*c", "a/b", "a.b", "s/t", "s/*", "$SYS/load", "end":
        sender.publish(topic, b"")
    assert [reader.receive().topic for _ in range(4)] == ["x/a.b*c", "a.b", "s/*", "end"]


def test_properties_reach_mqtt_subscribers_unchanged_and_amqp_consumers_converted(connect, channel):
    reader = connect(1)
    reader.subscribe("a/#", subscription_id=5)
    reader.subscribe("+/b", subscription_id=300)
    queue = channel.queue_declare("", exclusive=True).method.queue
    channel.queue_bind(queue, "amq.topic", "a.*")
    sent = {"payload_format": 1, "content_type": b"text/plain", "response_topic": b"r/1", "correlation": b"\0id", "user": [("k", "2"), ("CC", "x"), ("k", "1")]}
    connect(3).publish("a/b", b"body", expiry=60, **sent)
    received = reader.receive().properties
    assert sorted(received.pop("subscription_id")) == [5, 300] and 0 < received.pop("expiry") <= 60
    assert received == sent
    _, properties, body = channel.basic_get(queue, auto_ack=True)
    assert (body, properties.content_type, properties.delivery_mode, properties.expiration) == (b"body", "text/plain", 2, "60000")
    assert properties.headers == {"k": "2", "x-reply-to-topic": "r.1", "x-correlation-id": "\0id"}


def test_amqp_message_reaches_an_mqtt_subscriber(connect, channel):
    reader = connect(1)
    reader.subscribe("#", qos=2)
    headers = {"n": 7, "flag": True, "list": [1], "x-reply-to-topic": "r.1"}
    channel.basic_publish("amq.topic", "a.b", b"1", pika.BasicProperties(delivery_mode=2, correlation_id="id", headers=headers))
    channel.basic_publish("amq.topic", "a.#", b"2")
    first, second = reader.receive(), reader.receive()
    assert (first.topic, first.qos, second.topic, second.qos) == ("a/b", 1, "a/_", 0)
    assert first.properties == {"correlation": b"id", "response_topic": b"r/1", "user": [("n", "7"), ("flag", "true")]}


@pytest.mark.parametrize("prefix", ["", "$share/pool/"])
def test_amqp_message_gets_the_dots_of_its_filter(connect, channel, prefix):
    reader = connect(1)
    reader.subscribe(prefix + "spBv1.0/+/NCMD/#", subscription_id=7)
    channel.basic_publish("amq.topic", "spBv1.0.plant.NCMD.edge.1", b"")
    message = reader.receive()
    assert (message.topic, message.properties) == ("spBv1.0/plant/NCMD/edge/1", {"subscription_id": [7]})


@pytest.mark.parametrize("version", [4, 5])
def test_overlapping_filters_get_one_copy_at_the_highest_qos(connect, version):
    reader, sender = connect(1, version=version), connect(2)
    reader.subscribe("#", qos=0, subscription_id=1)
    reader.subscribe("button", qos=2, subscription_id=2)
    sender.publish("button", b"", 2)
    message = reader.receive()
    assert (message.qos, sorted(message.properties.get("subscription_id", []))) == (2, [1, 2] * (version == 5))
    sender.publish("end", b"")
    assert reader.receive().topic == "end"


def test_bridge_gets_the_retain_flag_and_no_echo(connect):
    connect(1, "site", version=0x84, expiry=60).subscribe("#")
    bridge = connect(2, "site", version=0x84, expiry=60)
    bridge.publish("up", b"")
    connect(3).publish("down", b"", retain=True)
    message = bridge.receive()
    assert (message.topic, message.retain) == ("down", True)


@pytest.mark.parametrize(("options", "window"), [({"version": 4}, 100), ({"receive_max": 150}, 150), ({}, 1000)])
def test_window_is_that_of_the_client(connect, options, window):
    reader, sender = connect(1, **options), connect(1)
    reader.subscribe("t")
    reader.subscribe("end", qos=0)
    for packet_id in [sender.start_publish("t", b"") for _ in range(window + 1)]:
        sender.acknowledgement(PUBACK, packet_id)
    assert {reader.receive(acknowledge=False).topic for _ in range(window)} == {"t"}
    sender.publish("end", b"")
    assert reader.receive().topic == "end"


def test_connected_subscriber_gets_messages_with_an_expiry_of_0(connect):
    reader, sender = connect(1, receive_max=1), connect(1)
    reader.subscribe("t")
    sender.publish("t", b"first", expiry=0)
    sender.publish("t", b"second", expiry=0)
    sender.publish("t", b"last")
    assert reader.payloads(2) == [b"first", b"second"]


def test_colon_can_be_part_of_a_user_name(tmp_path):
    name = "00:1b:44:11:3a:b7"
    with Node(tmp_path, {"mqtt.ignore_colons_in_username": True}, protocols=True) as node:
        node.api().put("users", name, body={"password": "guest", "tags": ""})
        node.api().put("permissions", "/", name, body=dict.fromkeys(("configure", "write", "read"), ".*"))
        for user, code in (name, 0), ("/:guest", 0x86):
            with contextlib.closing((client := Client(node.mqtt, user)).socket):
                assert client.code == code


def test_worker_that_copies_the_headers_of_a_qos_2_message_publishes_a_new_one(connect, channel):
    reader = connect(1)
    reader.subscribe("job")
    queue = channel.queue_declare("", exclusive=True).method.queue
    channel.queue_bind(queue, "amq.topic", "job")
    connect(3, "till", expiry=60).publish("job", b"request", 2)
    channel.basic_publish("amq.topic", "job", b"result", channel.basic_get(queue, auto_ack=True)[1])
    assert reader.payloads(2) == [b"request", b"result"]


def test_no_local_and_replaced_subscriptions(connect):
    client, other = connect(1), connect(2)
    client.subscribe("chat", options=NO_LOCAL)
    assert client.publish("chat", b"own") == 0x10
    other.publish("chat", b"other")
    assert client.payloads(1) == [b"other"]
    assert client.subscribe("chat", qos=0) == [0]
    client.publish("chat", b"own again")
    client.publish("chat", b"once")
    assert [(message.payload, message.qos) for message in (client.receive(), client.receive())] == [(b"own again", 0), (b"once", 0)]


def test_retained_messages_follow_the_options_and_precede_live_ones(connect):
    sender, reader = connect(1), connect(2, receive_max=3)
    for number in range(40):
        sender.start_publish(f"state/{number:02}", bytes(20_000), retain=True)
    assert [sender.acknowledgement(PUBACK, number + 1) for number in range(40)] == [0x10] * 40
    sender.publish("state/00", b"", retain=True)
    reader.subscribe("state/+", options=RETAINED_IF_NEW | RETAIN_AS_PUBLISHED)
    sender.publish("state/live", b"live")
    received = [reader.receive() for _ in range(40)]
    assert [(message.topic, message.retain) for message in received] == [*((f"state/{number:02}", True) for number in range(1, 40)), ("state/live", False)]
    reader.subscribe("state/+", options=RETAINED_IF_NEW | RETAIN_AS_PUBLISHED)
    reader.subscribe("state/01", options=NO_RETAINED)
    sender.publish("state/02", b"new", retain=True)
    message = reader.receive()
    assert (message.payload, message.retain) == (b"new", True)


def test_client_that_does_not_wait_for_connack_is_served(connect):
    reader = connect(1)
    reader.subscribe("sensor", qos=0)
    connect(2, "sensor", version=4, then=packet(0x31, binary("sensor") + b"20") + packet(0xE0, b"")).drop()
    assert reader.payloads(1) == [b"20"]


def test_topic_aliases_and_the_packet_size_of_the_client(connect):
    reader, sender = connect(1, alias_max=1, packet_max=100), connect(2)
    reader.subscribe("#")
    sender.publish("big", bytes(200))
    sender.publish("a", b"1", alias=3)
    sender.publish("", b"2", alias=3)
    sender.publish("b", b"3")
    received = [reader.receive() for _ in range(3)]
    assert [(message.topic, message.properties.get("alias")) for message in received] == [("a", 1), ("", 1), ("b", None)]


def test_large_message_arrives_whole(connect):
    reader, payload = connect(1), random.Random(1).randbytes(3 << 20)
    reader.subscribe("firmware")
    connect(2).publish("firmware", payload, retain=True)
    assert reader.payloads(1) == [payload]


def test_full_queue_refuses_a_publish(connect, channel):
    channel.queue_declare("full", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    channel.queue_bind("full", "amq.topic", "t")
    sender, old = connect(1), connect(2, version=4)
    assert [sender.publish("t", b"", qos) for qos in (1, 1, 2)] == [0, 0x97, 0x97]
    old.start_publish("t", b"")
    with pytest.raises(EOFError):
        old.read()


@pytest.mark.parametrize(("version", "retain"), [(4, False), (5, False), (5, True)])
def test_qos_2_message_that_one_queue_refuses_reaches_each_session_once(connect, channel, version, retain):
    channel.queue_declare("full", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    channel.queue_bind("full", "amq.topic", "pay")
    channel.basic_publish("", "full", b"filler")
    reader = connect(3, "reader", expiry=60)
    reader.subscribe("pay", qos=2)
    refusals = []
    for node in 1, 2:
        sender = connect(node, "till", version=version, expiry=60)
        sender.start_publish("pay", b"first", 2, retain, packet_id=7, dup=node > 1)
        # Whatever the answer is, the client behaves as if it were lost.
        with contextlib.suppress(EOFError):
            first_byte, body = sender.read()
            refusals.append((first_byte >> 4, body.number(1)))
        sender.drop()
    channel.queue_purge("full")
    sender = connect(1, "till", version=version, expiry=60)
    assert sender.publish("pay", b"first", 2, retain, packet_id=7, dup=True) == 0
    assert channel.basic_get("full", auto_ack=True)[2] == b"first"
    channel.queue_delete("full")
    assert sender.publish("pay", b"second", 2, packet_id=7) == 0
    assert reader.payloads(2) == [b"first", b"second"]
    assert refusals == [(DISCONNECT, 0x97)] * 2 * (version == 5)


def test_qos_2_message_that_all_queues_refuse_frees_its_identifier(connect, channel):
    channel.queue_declare("full", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    channel.queue_bind("full", "amq.topic", "pay")
    channel.basic_publish("", "full", b"filler")
    assert connect(1, "till", expiry=60).publish("pay", b"refused", 2, packet_id=7) == 0x97
    sender = connect(2, "till", expiry=60)
    assert sender.publish("pay", b"refused", 2, packet_id=7, dup=True) == 0x97
    channel.queue_purge("full")
    assert sender.publish("pay", b"other", 2, packet_id=7) == 0
    assert channel.basic_get("full", auto_ack=True)[2] == b"other"


def test_rejected_delivery_is_dead_lettered(cluster, vhost, connect, channel):
    cluster.api(1).put("policies", vhost, "dead", body={"pattern": "^mqtt-subscription-", "definition": {"dead-letter-exchange": "amq.fanout"}})
    channel.queue_declare("dead", durable=True)
    channel.queue_bind("dead", "amq.fanout")
    reader = connect(1)
    reader.subscribe("t")
    reader.publish("t", b"bad")
    reader.send(PUBACK, reader.receive(acknowledge=False).id.to_bytes(2) + b"\x80")
    assert eventually(lambda: channel.basic_get("dead", auto_ack=True)[2], TIMEOUT_S, "the dead letter arrives") == b"bad"


def test_topic_permissions_expand_the_client_id(connect, device):
    watcher = connect(3)
    watcher.subscribe("#")
    client = connect(1, "d1", device, will={"topic": "d2/gone", "payload": b"forged"})
    assert client.subscribe("d1/#", "d2/#", "d1/x") == [1, 0x87, 0x87]
    assert client.end_code() == 0x87
    for retain in False, True:
        client = connect(2, "d1", device)
        client.start_publish("d2/state", b"forged", retain=retain)
        assert client.end_code() == 0x87
    assert connect(1, "#", device).subscribe("#") == [0x87]
    assert connect(1, "*", device).subscribe("+/x") == [0x87]
    assert connect(1, "d1", device).subscribe("$share/g/d2/#") == [0x87]
    connect(1, "d1", device, will={"topic": "d1/gone", "payload": b"will"}).drop()
    assert watcher.payloads(1) == [b"will"]


def test_persistent_client_that_may_only_publish_connects(cluster, vhost, connect, device):
    cluster.api(1).put("permissions", vhost, device, body={"configure": "", "write": "^amq.topic$", "read": ""})
    client = connect(1, "d1", device, expiry=60)
    assert (client.code, client.granted["session_expiry"], client.publish("d1/state", b"", 2)) == (0, 0, 0x10)
    client.disconnect(session_expiry=60)


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ({"password": "wrong"}, 0x86),
        ({"password": "wrong", "version": 4, "client_id": "a"}, 4),
        ({"client_id": "a" * 234}, 0x85),
        ({"version": 4, "expiry": 1}, 2),
        ({"method": "SCRAM"}, 0x8C),
        ({"version": 6}, 1),
        ({"version": 0x85}, 1),
        ({"will": {"topic": "w", "payload": bytes(20_000)}}, 0x97),
    ],
)
def test_refused_connect_gets_its_code(connect, options, code):
    client = connect(**options)
    assert (client.code, client.end_code()) == (code, None)


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        (packet(0x30, binary("a/+") + b"\0"), 0x90),
        (packet(0x30, binary("a" * 256) + b"\0"), 0x90),
        (packet(0x30, binary(b"\xff") + b"\0"), 0x81),
        (packet(0x30, binary("a") + b"\x03\x23\0\x11"), 0x94),
        (packet(0x30, binary("") + b"\x03\x23\0\x01"), 0x82),
        (packet(0x82, b"\0\1\0" + binary("a/#/b") + b"\0"), 0x8F),
        (packet(0xE0, b"\0\5\x11\0\0\0\1"), 0x82),
        (b"\x30\xff\xff\xff\x7f", 0x95),
    ],
)
def test_bad_packet_ends_its_connection_with_a_reason(connect, sent, code):
    client = connect()
    client.socket.sendall(sent)
    assert client.end_code() == code


def test_receive_maximum_is_enforced(connect):
    client = connect()
    for _ in range(client.granted["receive_max"]):
        client.start_publish("t", b"", 2)
    assert {client.acknowledgement(PUBREC, number + 1) for number in range(client.granted["receive_max"])} == {0x10}
    client.start_publish("t", b"", 2)
    assert client.end_code() == 0x93


def test_random_sessions_harm_nobody_else_and_leave_nothing(cluster, vhost, connect):
    rng, bystander = random.Random(1), connect(1, "bystander")

    def random_packet():
        packet_id, name = rng.randint(1, 4).to_bytes(2), binary(rng.choice(["a", "a/b", "a.b", "$x"]))
        topic_filter, qos = binary(rng.choice(["#", "a/+", "a.b", "$share/g/#"])), rng.randrange(3)
        publish = packet(0x30 | qos << 1 | rng.randrange(2), name + packet_id[: 2 * bool(qos)] + b"\0" + b"x"[: rng.randrange(2)])
        sent = rng.choice(
            [publish] * 4
            + [packet(first, packet_id) for first in (0x40, 0x50, 0x62, 0x70)]
            + [packet(0x82, packet_id + b"\0" + topic_filter + bytes([qos])), packet(0xA2, packet_id + b"\0" + topic_filter), packet(PINGREQ << 4, b"")]
        )
        return sent if rng.randrange(60) else bytes(byte ^ (rng.randrange(256) if rng.randrange(4) == 0 else 0) for byte in sent)

    for _ in range(60):
        options = {"expiry": rng.choice([0, 1]), "will": {"topic": "a", "payload": b"w", "retain": True, "will_delay": rng.randrange(2)}}
        client = connect(rng.randint(1, 3), rng.choice("xyz"), then=b"".join(random_packet() for _ in range(rng.randrange(40))), **options)
        assert client.code == 0
        with contextlib.suppress(OSError):
            client.socket.sendall(b"".join(random_packet() for _ in range(rng.randrange(40))))
        if rng.randrange(2):
            client.drop()
    for client_id in "xyz":
        connect(1, client_id).disconnect()
    eventually(lambda: not cluster.api(1).get("queues", vhost), TIMEOUT_S, "all queues are deleted")
    bystander.ping()


def test_settings_take_effect_and_an_alarm_blocks_only_publishes(tmp_path):
    config = {"mqtt.disconnect_on_unauthorized": False, "mqtt.prefetch": 1, "mqtt.keep_alive_max_s": 60, "mqtt.quorum_queues": True}
    with Node(tmp_path, config, protocols=True) as node:
        api = node.api()
        api.put("topic-permissions", "/", "guest", body={"exchange": "amq.topic", "write": "^ok", "read": "^ok"})
        client = Client(node.mqtt, "guest", "meter", expiry=60)
        assert client.granted["server_keep_alive"] == 60
        assert api.get("queues", "/", "mqtt-subscription-meterqos1")["type"] == "quorum"
        assert client.subscribe("no", "ok") == [0x87, 1]
        assert [client.publish("no", b""), client.publish("ok", bytes(5000)), client.publish("ok", bytes(5000))] == [0x87, 0, 0]
        api.put("vhost-limits", "/", "max-bytes", body={"value": 1000})

        def is_blocked():
            # A smaller message for no queue would pass the block.
            client.start_publish("ok/nobody", bytes(65 << 10), 0)
            return api.get("connections")[0]["state"] == "blocked"

        eventually(is_blocked, TIMEOUT_S, "the byte limit blocks the client")
        blocked = client.start_publish("ok/nobody", b"")
        client.ping()
        client.payloads(2)
        assert client.acknowledgement(PUBACK, blocked) == 0x10
        client.drop()
