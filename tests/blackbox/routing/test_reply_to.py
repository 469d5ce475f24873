"""Direct reply-to: replies reach their caller from any node, for as long as its consumer lives."""

import pytest

from amqp import refused
from helpers import missing
from targets import eventually

PSEUDO = "amq.rabbitmq.reply-to"


def address_of(caller):
    """Starts the channel's reply consumer; the address that its requests carry."""
    queue = caller.queue_declare(exclusive=True).queue
    caller.consume(PSEUDO, "replies", no_ack=True)
    caller.publish("", queue, properties={"reply_to": PSEUDO})
    address = eventually(lambda: caller.get(queue), 10, "the request").properties["reply_to"]
    assert address.startswith(PSEUDO + ".")
    return address


def test_replies_come_in_order_from_every_node(nodes):
    """Whole, confirmed, and with the address as their routing key."""
    caller = nodes.connect(1).channel()
    address = address_of(caller)
    bodies = [b"", b"x" * 300_000] + [b"%d" % n for n in range(50)]
    for server in nodes.publishers():
        numbers = [server.publish("", address, body, properties={"correlation_id": "7"}) for body in bodies]
        assert set(server.confirms(numbers).values()) == {"ack"}
        replies = caller.deliveries(len(bodies), tag="replies")
        assert [reply.body for reply in replies] == bodies
        assert {(r.exchange, r.routing_key, r.redelivered, r.properties["correlation_id"]) for r in replies} == {("", address, False, "7")}


def test_the_ways_to_an_address(nodes, target):
    """CC, a committed transaction and the HTTP API reach it; other exchanges and virtual hosts do not."""
    target.skip_on("rabbitmq", "its releases differ")
    caller, server = nodes.connect(1).channel(), nodes.channel(2, confirm=True)
    address = address_of(caller)
    nodes.add_vhost(nodes.vhost + "-other")
    stranger = nodes.connect(2, vhost=nodes.vhost + "-other").channel()
    stranger.publish("", address, b"another vhost")
    assert missing(stranger, address)
    assert not server.routed("amq.direct", address, b"another exchange")
    server.queue_declare("log")
    assert server.routed("", "log", b"copy", headers={"CC": [address, address]})
    assert server.bodies("log") == [b"copy"]
    tx = nodes.channel(2)
    tx.call("tx.select")
    for end in ("tx.rollback", "tx.commit"):
        tx.publish("", address, end.encode())
        tx.call(end)
    message = {"properties": {}, "routing_key": address, "payload": "http", "payload_encoding": "string"}
    assert nodes.api(2).post("exchanges", nodes.vhost, "amq.default", "publish", body=message) == {"routed": True}
    assert [reply.body for reply in caller.deliveries(3)] == [b"copy", b"tx.commit", b"http"]


@pytest.mark.parametrize("end", ["cancel", "channel", "socket"])
def test_an_address_ends_with_its_consumer(nodes, target, end):
    """A declare says whether it lives, and a reply to a dead one is confirmed."""
    caller, server = nodes.connect(1).channel(), nodes.channel(2, confirm=True)
    address = address_of(caller)
    server.queue_delete(address)
    for found in (server.exists(address), server.queue_declare(address), server.queue_declare(PSEUDO)):
        assert (found.message_count, found.consumer_count) == (0, 1)
    if end == "cancel":
        caller.cancel("replies")
        assert address_of(caller) != address
    elif end == "channel":
        caller.close()
    else:
        caller.connection.drop()
    eventually(lambda: missing(nodes.channel(2), address), 10, "the address's end")
    assert target.rabbitmq or server.routed("", address)


def test_an_address_is_no_queue(nodes, target):
    """Each misuse is refused with its own code."""
    target.skip_on("rabbitmq", "its releases differ")
    caller, other = nodes.connect(1).channel(), nodes.connect(2)
    address = address_of(caller)
    assert "cannot acknowledge" in refused(other, 406, "basic.consume", queue=PSEUDO).text
    refused(other, 406, "basic.consume", queue=address, no_ack=True)
    refused(other, 403, "queue.bind", queue=address, exchange="amq.direct")
    refused(other, 403, "queue.unbind", queue=address, exchange="amq.direct")
    for made_up in (".", ".ü.ü", ".1.x", "." + "f" * 40 + ".x"):
        refused(other, 404, "queue.declare", queue=PSEUDO + made_up)
    other.channel().send("basic.get", queue=address)
    other.expect_close(540)
    caller.send("basic.consume", queue=PSEUDO, no_ack=True)
    assert "already set" in caller.expect_close(406).text
