"""The stream protocol on the shared cluster: publishing, consuming, groups, conversion and bad input."""

import contextlib
import gzip
import struct

import pytest

import stream_client as protocol
from stream_client import ACCESS_REFUSED, EXISTS, NOT_FOUND, OK, PRECONDITION_FAILED, Refused, StreamClient
from stream_client import array, at_offset, data_section, sized, sub_batch, text
from targets import HOST, ApiError, eventually

pytestmark = pytest.mark.calm("the test's client does not reconnect")
GROUP = {"single-active-consumer": "true", "name": "group"}


@pytest.fixture
def connect(nodes):
    nodes.target.skip_on("rabbitmq", "the cluster may not have the stream plugin")
    clients = []

    def connect(node, **options):
        clients.append(StreamClient((HOST, nodes.target.stream_base + nodes.number(node) - 1), **{"vhost": nodes.vhost, **options}))
        return clients[-1]

    yield connect
    for client in clients:
        client.drop()


@pytest.fixture
def producer(connect):
    client = connect(1)
    assert (client.create("s"), client.declare_publisher("s")) == (OK, OK)
    return client


@pytest.fixture
def user(nodes, names):
    name = names("user")
    nodes.api().put("users", name, body={"password": "secret", "tags": ""})
    nodes.api().put("permissions", nodes.vhost, name, body={"configure": "^own", "write": "^own", "read": "^(own|s$)"})
    yield {"user": name, "password": "secret"}
    with contextlib.suppress(ApiError):
        nodes.api().delete("users", name)


def offsets(entries):
    return [entry.offset for entry in entries]


def refusal(connect, **options):
    with pytest.raises(Refused) as refused:
        connect(2, **options)
    return refused.value.args[0]


@pytest.mark.parametrize("stated", [2, 0, -1])
def test_entries_beyond_the_stated_count_are_published(producer, stated):
    entries = [struct.pack(">Q", id) + text("filter") + sized(b"m") for id in range(3)]
    producer.send(protocol.PUBLISH, struct.pack(">Bi", 0, stated) + b"".join(entries), 2)
    producer.wait_for_confirms([0, 1, 2])


def test_size_limit_may_be_any_unsigned_number(connect):
    client = connect(1)
    assert [client.create("s", {"max-length-bytes": str(limit)}) for limit in (2**64, -1, 2**64 - 1, 2**64 - 1)] == [PRECONDITION_FAILED] * 2 + [OK, EXISTS]
    assert client.declare_publisher("s") == OK
    client.publish([b"kept"])
    assert (client.subscribe("s"), offsets(client.chunk())) == (OK, [0])


def test_any_node_serves_a_stream_from_any_offset(connect, producer):
    producer.publish([b"a", b"b", b"c"])
    consumers = [(connect(node), start, first) for node, start, first in [(2, protocol.FIRST, 0), (3, at_offset(2), 2), (2, at_offset(99), 3)]]
    assert [consumer.subscribe("s", start) for consumer, start, _ in consumers] == [OK] * 3
    producer.publish([b"d"])
    for consumer, _, first in consumers:
        assert [(entry.offset, entry.data) for entry in consumer.entries(4 - first)] == list(enumerate([b"a", b"b", b"c", b"d"]))[first:]


def test_metadata_names_the_address_that_the_client_reached(nodes, connect, producer):
    client, port = connect(2), nodes.target.stream_base + nodes.number(2) - 1
    assert client.advertised == {"advertised_host": HOST, "advertised_port": str(port)}
    response = client.call(protocol.METADATA, array([text("s"), text("none")]))
    brokers = array([b"\0\0" + text(HOST) + struct.pack(">I", port)])
    streams = array([text("s") + struct.pack(">HHI", OK, 0, 0), text("none") + struct.pack(">HHI", NOT_FOUND, 0xFFFF, 0)])
    assert response.data[response.position :] == brokers + streams


def test_create_checks_name_and_arguments(nodes, connect):
    client = connect(1)
    nodes.channel(1).queue_declare("queue")
    assert [client.create("s", {"max-age": "1h", "max-length-bytes": "5000", "unknown": "x"}) for _ in range(2)] == [OK, EXISTS]
    assert nodes.api(2).get("queues", nodes.vhost, "s")["arguments"] == {"x-queue-type": "stream", "x-max-age": "1h", "x-max-length-bytes": 5000}
    refused = [("s", {}), ("queue", {}), ("", {}), ("n" * 256, {}), ("amq.s", {}), ("t", {"max-age": "1x"}), ("t", {"max-length-bytes": "many"})]
    assert [client.create(*arguments) for arguments in refused] == [PRECONDITION_FAILED] * len(refused)
    assert [client.delete(name) for name in ("queue", "s", "s")] == [NOT_FOUND, OK, NOT_FOUND]


def test_deletion_ends_publishers_and_subscriptions(connect, producer):
    consumer = connect(2)
    assert consumer.subscribe("s") == OK
    assert connect(3).delete("s") == OK
    for client in (producer, consumer):
        update = client.wait(protocol.METADATA_UPDATE)
        assert (update.number(2), update.text()) == (6, "s")
    assert (producer.create("s"), producer.declare_publisher("s"), consumer.subscribe("s")) == (OK, OK, OK)
    producer.publish([b"new"])
    assert offsets(consumer.entries(1)) == [0]


def test_named_publisher_is_deduplicated_and_offsets_are_stored(connect, producer):
    for node, ids, confirms in [(1, [0, 5], [0, 5]), (2, [5, 3, 6], [5, 6, 3])]:
        client = connect(node)
        assert client.declare_publisher("s", "orders") == OK
        client.send_entries([sized(b"%d" % id) for id in ids], ids)
        client.wait_for_confirms(confirms)
    consumer = connect(3)
    assert consumer.query(protocol.QUERY_SEQUENCE, "s", "orders") == (OK, 6)
    assert consumer.subscribe("s") == OK
    assert [entry.data for entry in consumer.entries(3)] == [b"0", b"5", b"6"]
    assert consumer.query(protocol.QUERY_OFFSET, "s", "reader") == (protocol.NO_OFFSET, 0)
    consumer.store_offset("s", "reader", 2)
    consumer.store_offset("s", "reader", 0)
    assert [client.query(protocol.QUERY_OFFSET, "s", "reader") for client in (consumer, producer)] == [(OK, 0)] * 2


def test_credit_counts_chunks_and_filters_are_exact(connect, producer):
    values = ["red", "blue", "", "red", "blue", "red"]
    producer.wait_for_confirms(producer.send_entries([text(value) + sized(b"m") for value in values], version=2))
    consumer = connect(2)
    assert consumer.subscribe("s", properties={"filter.0": "red", "match-unfiltered": "true"}, credit=2) == OK
    assert [offsets(consumer.chunk()) for _ in range(2)] == [[0], [2, 3]]
    assert not consumer.has_received(protocol.DELIVER, "s")
    consumer.send(protocol.CREDIT, struct.pack(">BH", 0, 1))
    assert offsets(consumer.chunk()) == [5]


def test_sub_batches_share_a_chunk_except_for_the_javascript_client(connect, producer):
    batch = sub_batch(0, 10, 50, 10 * sized(b"m"))
    producer.wait_for_confirms(producer.send_entries([batch] * 100))
    for node in (1, 2, 3):
        for platform, credit in [("Java", 10), ("javascript", 100)]:
            consumer, chunks = connect(node, properties={"platform": platform}), []
            assert consumer.subscribe("s") == OK
            while sum(map(len, chunks)) < 100:
                chunks.append(consumer.chunk())
            assert [(entry.offset, entry.data) for chunk in chunks for entry in chunk] == [(offset, batch) for offset in range(0, 1000, 10)]
            assert len(chunks) <= credit and (platform == "Java" or len(chunks) == 100)


def test_messages_are_converted_in_both_directions(nodes, connect, producer):
    packed = sized(data_section(b"one")) + sized(data_section(b"two"))
    batch = sub_batch(1, 2, len(packed), gzip.compress(packed))
    producer.wait_for_confirms(producer.send_entries([batch, sized(b"not AMQP 1.0")]))
    channel = nodes.channel(2, confirm=True)
    channel.confirms([channel.publish("", "s", b"three", headers={"colour": "red"})])
    channel.qos(10)
    channel.consume("s", "reader", arguments={"x-stream-offset": 1})
    assert [(delivery.headers["x-stream-offset"], delivery.body) for delivery in channel.deliveries(3)] == [(1, b"two"), (2, b"not AMQP 1.0"), (3, b"three")]
    consumer = connect(3)
    assert consumer.subscribe("s") == OK
    entries = consumer.entries(3)
    assert (offsets(entries), entries[0].data) == ([0, 2, 3], batch)
    assert b"\xa1\x06colour\xa1\x03red" in entries[2].data and entries[2].data.endswith(b"\x00\x53\x75\xa0\x05three")


def test_super_stream_is_created_whole_or_not_at_all(nodes, connect):
    client, other = connect(1), connect(2)
    assert client.create_super_stream("orders", {"ok": "0", "amq.reserved": "1"}) == PRECONDITION_FAILED
    assert nodes.api().get("queues", nodes.vhost) == []
    assert [client.create_super_stream("orders", {"west": "w", "east": "e"}) for _ in range(2)] == [OK, EXISTS]
    assert other.request(protocol.PARTITIONS, text("orders"))[1].texts() == ["west", "east"]
    assert [other.request(protocol.ROUTE, text(key) + text("orders"))[1].texts() for key in "en"] == [["east"], []]
    assert [other.request(protocol.DELETE_SUPER_STREAM, text("orders"))[0] for _ in range(2)] == [OK, NOT_FOUND]
    assert nodes.api().get("queues", nodes.vhost) == []


def test_next_member_takes_over_at_the_stored_offset(connect, producer):
    first, second = connect(2), connect(3)
    producer.publish([b"a", b"b"])
    assert [client.subscribe("s", properties=GROUP) for client in (first, second)] == [OK, OK]
    first.answer_update(first.consumer_update()[0])
    assert offsets(first.entries(2)) == [0, 1]
    assert not second.has_received(protocol.CONSUMER_UPDATE, "s")
    first.store_offset("s", "group", 0)
    first.drop()
    correlation, activates = second.consumer_update()
    assert activates and second.query(protocol.QUERY_OFFSET, "s", "group") == (OK, 0)
    second.answer_update(correlation, at_offset(1))
    assert offsets(second.entries(1)) == [1]


def test_partition_changes_hands_only_after_the_old_member_has_answered(connect):
    first, second = connect(1), connect(2)
    assert first.create_super_stream("orders", {"p0": "0", "p1": "1"}) == OK
    properties = GROUP | {"super-stream": "orders"}
    assert first.subscribe("p1", properties=properties) == OK
    first.answer_update(first.consumer_update()[0])
    assert [second.subscribe("p1", properties=each) for each in (GROUP, properties)] == [PRECONDITION_FAILED, OK]
    correlation, activates = first.consumer_update()
    assert not activates and not second.has_received(protocol.CONSUMER_UPDATE, "p1")
    first.answer_update(correlation)
    assert second.consumer_update()[1]
    assert second.request(protocol.UNSUBSCRIBE, b"\0")[0] == OK
    assert first.consumer_update()[1]


def test_logins_permissions_and_limits_are_those_of_amqp(nodes, connect, producer, user):
    assert refusal(connect, user=user["user"], password="wrong") == protocol.LOGIN_REFUSED
    assert refusal(connect, vhost="/", **user) == protocol.VHOST_REFUSED
    client = connect(2, **user)
    assert (client.create("own"), client.subscribe("s")) == (OK, OK)
    refused = [client.create("t"), client.delete("s"), client.declare_publisher("s"), client.subscribe("t", id=1), client.create_super_stream("own-x", {"t": "0"})]
    assert refused + [client.request(protocol.PARTITIONS, text("amq.direct"))[0]] == [ACCESS_REFUSED] * 6
    nodes.api().put("user-limits", user["user"], "max-connections", body={"value": 1})
    assert refusal(connect, **user) == protocol.VHOST_REFUSED
    assert client.request(protocol.CLOSE, struct.pack(">H", OK) + text("done"))[0] == OK
    client = connect(2, **user)
    nodes.api().delete("users", user["user"])
    client.wait_for_end()


def test_deleting_the_vhost_ends_its_connections(nodes, connect, names):
    vhost = names("vhost")
    nodes.api().put("vhosts", vhost)
    client, other = connect(2, vhost=vhost), connect(2)
    nodes.api().delete("vhosts", vhost)
    client.wait_for_end()
    assert other.create("s") == OK


def test_connection_is_listed_and_can_be_closed(nodes, producer):
    producer.publish([b"m"] * 3)
    assert producer.subscribe("s") == OK
    producer.entries(3)
    api = nodes.api(2)
    [row] = eventually(lambda: [row for row in api.get("vhosts", nodes.vhost, "connections") if "state" in row], 30)
    assert (row["protocol"], row["user_provided_name"], row["channels"], row["frame_max"]) == ("stream", "test", 0, 1 << 20)
    assert [consumer["consumer_tag"] for consumer in eventually(lambda: api.get("consumers", nodes.vhost), 30)] == ["stream.subid-0"]
    assert api.request("GET", "health", "checks", "protocol-listener", "stream")[0] == 200
    api.delete("connections", row["name"])
    producer.wait_for_end()


def test_bad_input_gets_an_error_and_affects_nobody_else(connect, producer):
    frames = [(sized(struct.pack(">HH", 999, 1)), 13), (sized(struct.pack(">HHB", protocol.PUBLISH, 1, 0)), 13), (struct.pack(">I", 1 << 31), 14)]
    for frame, code in frames:
        client = connect(1)
        client.socket.sendall(frame)
        assert client.wait(protocol.CLOSE).take(6)[4:] == struct.pack(">H", code)
    bomb = gzip.compress(bytes(8 << 20))
    for batch in (sub_batch(1, 1, 100, bomb), sub_batch(1, 1, 1 << 30, bomb), sub_batch(0, 2, 5, sized(b"m"))):
        [id] = producer.send_entries([batch])
        assert producer.wait(protocol.PUBLISH_ERROR).take(15) == struct.pack(">BIQH", 0, 1, id, PRECONDITION_FAILED)
    producer.publish([b"good"])
    assert producer.subscribe("s") == OK
    assert [(entry.offset, entry.data) for entry in producer.entries(1)] == [(0, b"good")]
