"""Frames that a client sends in one write, without waiting for the responses."""

import contextlib
from unittest import mock

from amqp10_client import RECEIVER, Receiver
from amqp10_types import ACCEPTED, Message, composite


@contextlib.contextmanager
def one_write(client):
    frames = []
    with mock.patch.object(client, "write", frames.append):
        yield
    client.write(b"".join(frames))


def ready_sender(session, address):
    sender = session.sender(address)
    sender.wait(lambda: sender.credit)
    return sender


def test_message_reaches_the_subscription_that_precedes_it(broker):
    session = broker.session()
    for address in ("/topic/news", broker.queue("s", "stream")):
        sender = ready_sender(session, address)
        with one_write(session.client):
            receiver = Receiver(session, {"role": RECEIVER, "source": composite("source", address=address), "target": composite("target")})
            sent = sender.transfer(b"m")
        assert sender.outcome(sent) == ACCEPTED
        receiver.attached().flow(1)
        assert receiver.receive().body == b"m"


def test_message_uses_the_binding_that_precedes_it(broker):
    broker.queue()
    session = broker.session()
    management, sender = session.management(), ready_sender(session, "/exchanges/amq.direct/k")
    management.receiver.flow(1)
    binding = {"source": "amq.direct", "destination_queue": "q", "binding_key": "k", "arguments": {}}
    with one_write(session.client):
        management.sender.transfer(Message(value=binding, properties={"message_id": "1", "to": "/bindings", "subject": "POST", "reply_to": "$me"}))
        sent = sender.transfer(b"m")
    assert sender.outcome(sent) == ACCEPTED


def test_outcome_precedes_the_response_to_a_detach(broker):
    queue, session = broker.queue(), broker.session()
    sender = ready_sender(session, queue)
    with one_write(session.client):
        sender.transfer(b"first")
        sender.has_sent_end = True
        session.send(composite("detach", handle=sender.handle, closed=True))
    sender.wait_detached()
    assert list(session.outcomes) == [0]
    session.outcomes.clear()
    assert session.sender(queue).send(b"second") == ACCEPTED
    assert list(session.outcomes) == [1]
    assert [delivery.body for delivery in session.receiver(queue, credit=2).take(2)] == [b"first", b"second"]
