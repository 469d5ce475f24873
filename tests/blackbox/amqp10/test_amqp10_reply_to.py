"""Direct reply-to over AMQP 1.0, across nodes and protocols."""

import re

import pytest

from amqp10_client import Detached
from amqp10_types import ACCEPTED, Message
from helpers import spread_only

VOLATILE = {"dynamic": True, "capabilities": ["rabbitmq:volatile-queue"], "expiry_policy": "link-detach"}
REQUESTS = "/queues/requests"


def reply_link(session, credit):
    """Returns a receiver of direct replies, whose credit the broker has seen, and its address."""
    receiver = session.receiver(None, credit, settled=True, source=VOLATILE)
    receiver.echo()
    return receiver, receiver.remote.source.address


@spread_only
def test_either_protocol_answers_a_requester_on_another_node(nodes, connect):
    channel, requester = nodes.channel(2), connect(1).session()
    channel.queue_declare("requests")
    replies, address = reply_link(requester, 3)
    assert address.startswith("/queues/amq.rabbitmq.reply-to.")
    assert requester.sender(REQUESTS).send(Message(properties={"reply_to": address})) == ACCEPTED
    channel.publish("", channel.get("requests").properties["reply_to"], b"0-9-1", properties={"correlation_id": "c"})
    reply = replies.receive()
    assert (reply.body, reply.message.properties, reply.settled) == (b"0-9-1", {"correlation_id": "c"}, True)
    responder, message = connect(3).session(), Message(value=[1, "a"], properties={"to": address, "subject": "kept"})
    for target in (address, None):
        assert responder.sender(target).send(message) == ACCEPTED
        assert replies.receive().bare == message.bare()
    assert [queue["name"] for queue in nodes.api().get("queues", nodes.vhost)] == ["requests"]


def test_amqp091_requester_gets_its_reply(broker):
    broker.queue("requests")
    channel, session = broker.channel(), broker.session()
    channel.consume("amq.rabbitmq.reply-to", no_ack=True)
    channel.publish("", "requests", b"request", properties={"reply_to": "amq.rabbitmq.reply-to"})
    address = session.receiver(REQUESTS, credit=1).receive().message.properties["reply_to"]
    assert session.sender(address).send(b"reply") == ACCEPTED
    assert channel.deliveries(1)[0].body == b"reply"


def test_reply_without_credit_is_counted_and_detaches_only_its_caller(broker):
    def dropped():
        return int(re.search(r'discarded_total{reason="reply_dropped"} (\d+)', broker.node.metrics())[1])

    requester, sender = broker.session(), broker.session().sender(None)
    (replies, address), (marker, marker_address) = reply_link(requester, 1), reply_link(requester, 1)
    messages = [Message(body, properties={"to": to}) for body, to in [(b"first", address), (b"dropped", address), (b"", marker_address)]]
    before = dropped()
    assert sender.send_all(messages) == [ACCEPTED] * 3
    marker.receive()
    assert replies.receive().body == b"first"
    with pytest.raises(Detached, match="amqp:illegal-state"):
        replies.receive()
    assert dropped() == before + 1


def test_address_ends_with_its_link(broker):
    (replies, address), responder = reply_link(broker.session(), 1), broker.session()
    sender, management = responder.sender(address), responder.management()
    assert management.request("GET", address)[0] == 200
    replies.detach()
    assert (management.request("GET", address)[0], sender.send(b"late")) == (404, ACCEPTED)
    with pytest.raises(Detached, match="amqp:not-found"):
        responder.sender(address)
