"""Deduplication on queues: x-message-deduplication, x-cache-ttl and x-cache-size."""

import pytest

import wire
from amqp import refused
from helpers import spread_only
from targets import eventually

ON = {"x-message-deduplication": True}


def send(channel, queue, key, body):
    number = channel.publish("", queue, body, headers={"x-deduplication-header": key})
    assert channel.confirms([number], timeout=30) == {number: "ack"}


@pytest.mark.parametrize("durable", [True, False])
def test_key_counts_until_its_message_is_acknowledged(nodes, durable):
    ch = nodes.channel(1, confirm=True)
    ch.queue_declare("q", durable=durable, arguments=ON)
    for node in (1, 2, 3):
        send(nodes.channel(node, confirm=True), "q", "job", b"%d" % node)

    def counted():
        queue = nodes.api(2).get("queues", nodes.vhost, "q")
        return (queue.get("deduplication_keys"), queue.get("messages_deduplicated")) == (1, 2)

    eventually(counted, 10)
    first = ch.get("q", no_ack=False)
    send(ch, "q", "job", b"while unacked")
    # One write, so that the node handles the ack and the publish in the same iteration.
    ack = wire.method_frame(ch.number, "basic.ack", delivery_tag=first.delivery_tag, multiple=False)
    ch.connection.send_raw(ack + ch.publish_bytes("", "q", b"again", headers={"x-deduplication-header": "job"}))
    assert (first.body, ch.bodies("q")) == (b"1", [b"again"])


@pytest.mark.parametrize(("argument", "durable"), [("x-deduplication-header", True), ("x-deduplicate-by", False)])
def test_queue_names_its_key_header(nodes, argument, durable):
    ch = nodes.channel(1, confirm=True)
    for channel in (ch, nodes.channel(2)):
        channel.queue_declare("q", durable=durable, arguments={**ON, argument: "order"})
    for body in (b"first", b"repeat"):
        assert ch.routed("", "q", body, headers={"order": 7})
    for body in (b"a", b"b"):
        send(ch, "q", 7, body)
    ack = wire.method_frame(ch.number, "basic.ack", delivery_tag=ch.get("q", no_ack=False).delivery_tag, multiple=False)
    ch.connection.send_raw(ack + ch.publish_bytes("", "q", b"again", headers={"order": 7}))
    assert ch.bodies("q") == [b"a", b"b", b"again"]
    for invalid in (7, "", "h" * 256):
        assert argument in refused(ch.connection, 406, "queue.declare", queue="other", durable=True, arguments={**ON, argument: invalid}).text


def test_policy_turns_it_on_and_a_retried_dead_letter_is_no_duplicate(nodes):
    ch = nodes.channel(1, confirm=True)
    ch.queue_declare("q", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "wait"})
    ch.queue_declare("wait", arguments={"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"})
    nodes.api().put("policies", nodes.vhost, "once", body={"pattern": "^q$", "definition": {**ON, "x-cache-ttl": 600_000}})
    ch.exists("q")  # opens the queue, so that its leader reports the setting
    eventually(lambda: "deduplication_keys" in nodes.api().get("queues", nodes.vhost, "q"), 10)
    send(ch, "q", 7, b"first")
    ch.reject(ch.get("q", no_ack=False).delivery_tag, requeue=False)
    # Dead letters are delivered at least once, so a change of leader may repeat this one.
    assert set(eventually(lambda: ch.bodies("q"), 20)) == {b"first"}
    send(ch, "q", 7, b"second")
    assert b"second" not in ch.bodies("q")


def test_messages_are_moved_out_and_back_in(nodes):
    ch = nodes.channel(1, confirm=True)
    ch.queue_declare("q", arguments={**ON, "x-cache-ttl": 600_000})
    ch.queue_declare("aside")
    send(ch, "q", "job", b"only copy")
    for source, target in (("q", "aside"), ("aside", "q")):
        nodes.api(2).post("queues", nodes.vhost, source, "move", body={"queue": target})
    send(ch, "q", "job", b"duplicate")
    assert (ch.bodies("q"), ch.bodies("aside")) == ([b"only copy"], [])


@pytest.mark.parametrize("durable", [True, False])
def test_worker_republishes_a_dead_letter(nodes, durable):
    ch = nodes.channel(1, confirm=True)
    ch.queue_declare("q", durable=durable, arguments={**ON, "x-cache-ttl": 600_000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"})
    ch.queue_declare("failed")
    send(ch, "q", "job", b"first")
    ch.reject(ch.get("q", no_ack=False).delivery_tag, requeue=False)
    eventually(lambda: ch.bodies("failed"), 20)
    send(ch, "q", "job", b"retry")
    assert ch.bodies("q") == [b"retry"]


@pytest.mark.parametrize("arguments", [{"x-message-deduplication": "yes"}, {**ON, "x-cache-size": 1_000_001}, {**ON, "x-cache-ttl": 0}, {"x-queue-type": "stream", **ON}])
def test_invalid_argument_is_refused(nodes, arguments):
    assert list(arguments)[-1] in refused(nodes.connect(1), 406, "queue.declare", queue="q", durable=True, arguments=arguments).text


@pytest.mark.slow
@spread_only
def test_keys_survive_a_restart_of_all_nodes(nodes):
    ch = nodes.channel(1, confirm=True)
    ch.queue_declare("q", arguments={**ON, "x-cache-ttl": 600_000})
    send(ch, "q", "paid", b"first")
    assert ch.bodies("q") == [b"first"]
    ch.connection.close()  # Waits until the get is committed.
    nodes.restart_all()
    ch = nodes.channel(2, confirm=True)
    send(ch, "q", "paid", b"duplicate")
    send(ch, "q", "other", b"new")
    assert ch.bodies("q") == [b"new"]
