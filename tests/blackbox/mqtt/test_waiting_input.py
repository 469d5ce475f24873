"""Input that has not taken effect when a connection is replaced, blocked or closed."""

import contextlib
import threading
import time

import pytest

import stomp_client
from launcher import TIMEOUT_S, logged
from mqtt_client import DISCONNECT, PUBACK, PUBLISH, SUBACK, SUBSCRIBE, binary, packet
from targets import eventually

DROPPED = "dropped the waiting publishes"
LEAVE = packet(DISCONNECT << 4, b"")
#: How long a connection waits for its predecessor at most.
SUCCESSOR_WAIT_S = 10


def publish_packet(topic, payload):
    """Returns a PUBLISH of MQTT 3.1.1 with QoS 0."""
    return packet(PUBLISH << 4, binary(topic) + payload)


@pytest.fixture
def full_queue(cluster, vhost, connect):
    """Fills the queue of `$share/workers/jobs` with one message, until `max-bytes` blocks node 1."""
    api, member, probe = cluster.api(1), connect(1, "member"), connect(1)
    member.subscribe("$share/workers/jobs")
    member.disconnect()
    assert probe.publish("jobs", bytes(5000)) == 0
    api.put("vhost-limits", vhost, "max-bytes", body={"value": 1000})

    def is_blocked():
        # A smaller message for no queue would pass the block.
        probe.start_publish("nobody", bytes(65 << 10), 0)
        return any(each["state"] == "blocked" for each in api.get("vhosts", vhost, "connections"))

    eventually(is_blocked, TIMEOUT_S, "the limit blocks publishes")
    (queue,) = (each["name"] for each in api.get("queues", vhost))
    # Publishes to `status` wait only if they reach a permanent queue.
    api.put("queues", vhost, "statuses", body={"durable": True})
    api.post("bindings", vhost, "e", "amq.topic", "q", "statuses", body={"routing_key": "status"})
    return queue


@pytest.fixture
def stomp(cluster, vhost):
    with stomp_client.Client(cluster.nodes[0].stomp) as client:
        yield client.connect({"host": vhost})


def test_takeover_reads_a_burst_and_its_disconnect(cluster, vhost, connect):
    rounds, count = 6, 1000
    watcher = connect(3)
    watcher.subscribe("gone")
    with cluster.nodes[0].connect(vhost=vhost) as connection:
        channel = connection.channel()
        channel.queue_declare("readings", durable=True)
        channel.queue_bind("readings", "amq.topic", "data")
        for number in range(rounds):
            client = connect(number % 3 + 1, "meter", version=4, will={"topic": "gone", "payload": b"will"})
            client.socket.sendall(publish_packet("data", bytes(4000)) * count + LEAVE)
            client.drop()
        connect(1, "meter").publish("gone", b"back")
        assert watcher.payloads(1) == [b"back"]
        eventually(lambda: channel.queue_declare("readings", passive=True).method.message_count == rounds * count, TIMEOUT_S, "the queue has all messages")


def test_takeover_ends_a_client_that_keeps_publishing(connect):
    old = connect(1, "meter")

    def keep_publishing():
        with contextlib.suppress(OSError):
            while True:
                old.start_publish("nobody", b"", 0)
                time.sleep(0.01)

    threading.Thread(target=keep_publishing, daemon=True).start()
    start = time.monotonic()
    connect(2, "meter")
    assert time.monotonic() - start < SUCCESSOR_WAIT_S
    assert old.end_code() == 0x8E


@pytest.mark.parametrize("retain", [False, True])
def test_subscription_changes_pass_blocked_publishes(connect, full_queue, retain):
    worker = connect(1, "worker")
    blocked = [worker.start_publish("status", b"online", retain=retain) for _ in range(2)]
    assert worker.subscribe("other") == [1]
    assert worker.unsubscribe("other") == [0]
    assert worker.subscribe("$share/workers/jobs") == [1]
    assert worker.payloads(1) == [bytes(5000)]
    assert [worker.acknowledgement(PUBACK, each) for each in blocked] == [0, 0]
    worker.ping()


def test_subscriptions_sent_with_connect_pass_blocked_publishes_once(connect, full_queue):
    filters = ["status", "$share/workers/jobs"]
    packets = [publish_packet("status", b"%d" % number) + packet(SUBSCRIBE << 4 | 2, number.to_bytes(2) + binary(each) + b"\1") for number, each in enumerate(filters, 1)]
    worker = connect(1, "worker", version=4, then=b"".join(packets))
    assert [worker.expect(SUBACK).number(2) for _ in filters] == [1, 2]
    assert worker.payloads(3) == [bytes(5000), b"1", b"2"]
    worker.ping()


def test_stomp_subscribe_passes_blocked_sends(stomp, full_queue):
    for number in range(2):
        stomp.write("SEND", {"destination": "/topic/status", "receipt": f"blocked-{number}"}, b"online")
    stomp.subscribe(f"/amq/queue/{full_queue.replace('/', '%2F')}", {"ack": "client"})
    stomp.ack(stomp.take(1)[0])
    assert [stomp.expect("RECEIPT").headers["receipt-id"] for _ in range(2)] == ["blocked-0", "blocked-1"]


def test_log_counts_the_blocked_publishes_of_closed_connections(cluster, vhost, connect, stomp, full_queue):
    client = connect(1, "leaver", version=4)
    client.start_publish("status", b"", 0, retain=True)
    client.socket.sendall(publish_packet("status", b"") * 2 + LEAVE)
    client.drop()
    lost = connect(1, "vanisher", version=4)
    lost.start_publish("status", b"")
    lost.drop()
    peer = stomp.name.split()[0]
    for _ in range(2):
        stomp.write("SEND", {"destination": "/topic/status"})
    stomp.write("DISCONNECT")
    stomp.close()
    assert "publishes=2" in logged(cluster.nodes[0], "WARN", DROPPED, vhost, peer)
    assert "publishes=3" in logged(cluster.nodes[0], "WARN", DROPPED, vhost, "leaver")
    for name in "leaver", "vanisher":
        assert 'closed_by="client"' in logged(cluster.nodes[0], "connection closed", vhost, name)
        logged(cluster.nodes[0], "WARN", "any unconfirmed publishes may be lost", vhost, name)
