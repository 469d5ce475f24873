"""The outcomes and settle modes of AMQP 1.0, for senders and for receivers."""

import pytest

from amqp10_client import MIXED, SECOND, SENDER, SETTLED, UNSETTLED, bodies
from amqp10_types import ACCEPTED, REJECTED, RELEASED, Int, Message, Uint, composite, modified

QUEUE, DEAD = "/queues/q", "/queues/dead"
DEAD_LETTERS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}


@pytest.fixture
def session(request, broker):
    """A session that has sent one message to `QUEUE`, whose dead letters go to `DEAD`."""
    broker.queue("dead")
    broker.queue("q", getattr(request, "param", "quorum"), DEAD_LETTERS)
    session = broker.session()
    assert session.sender(QUEUE).send(Message(b"m", annotations={"x-opt-note": "sent"})) == ACCEPTED
    return session


def receive(session, address=QUEUE, **options):
    return session.receiver(address, credit=1, **options).receive()


def history(delivery):
    header = delivery.message.header
    return header.get("first_acquirer", False), header.get("delivery_count", 0)


def remaining(broker, session):
    """Closes the session's connection, and returns the bodies in the queue."""
    session.client.close()
    return bodies(broker.session().receiver(QUEUE).drain())


def test_sender_learns_why_a_message_was_not_queued(broker):
    broker.queue("q", "classic", {"x-max-length": 1, "x-overflow": "reject-publish"})
    sender = broker.session().sender(None)
    addresses = [QUEUE, "/exchanges/amq.direct/unbound", QUEUE, "/exchanges/missing", None]
    accepted, released, *rejected = [sender.send(Message(properties={"to": address})) for address in addresses]
    assert (accepted, released) == (ACCEPTED, RELEASED)
    assert [outcome.error.condition for outcome in rejected] == ["amqp:resource-limit-exceeded", "amqp:not-found", "amqp:precondition-failed"]
    assert rejected[0].error.info == {"queue": "q", "reason": "maxlen"}


def test_settled_transfer_gets_no_disposition(broker):
    session = broker.session()
    sender = session.sender(broker.queue(), snd_settle_mode=MIXED)
    sender.transfer(b"settled", settled=True)
    assert (sender.send(b"unsettled"), list(session.outcomes)) == (ACCEPTED, [1])
    assert remaining(broker, session) == [b"settled", b"unsettled"]


def test_settled_transfer_on_an_unsettled_link_detaches_it(session):
    sender = session.sender(QUEUE)
    sender.transfer(b"m", settled=True)
    assert sender.wait_detached().condition == "amqp:invalid-field"


def test_deleted_queue_detaches_the_links_that_have_used_it(broker, session):
    used, idle, receiver = session.links[0], session.sender(QUEUE), session.receiver(QUEUE)
    broker.channel().queue_delete("q")
    assert [link.wait_detached().condition for link in (used, receiver)] == ["amqp:resource-deleted"] * 2
    assert idle.send(b"m") == RELEASED


@pytest.mark.parametrize("session", ["classic", "quorum"], indirect=True)
def test_only_failures_raise_the_delivery_count(broker, session):
    returns = [
        (lambda link, delivery: delivery.settle(RELEASED), 0),
        (lambda link, delivery: delivery.settle(modified()), 0),
        (lambda link, delivery: delivery.settle(None), 0),
        (lambda link, delivery: link.detach(), 0),
        (lambda link, delivery: delivery.settle(modified(delivery_failed=True)), 1),
        (lambda link, delivery: link.session.end(), 2),
        (lambda link, delivery: link.client.close(), 3),
        (lambda link, delivery: link.client.drop(), 4),
    ]
    seen = []
    for give_back, _ in returns:
        link = broker.session().receiver(QUEUE, credit=1)
        seen.append(link.receive())
        give_back(link, seen[-1])
    seen.append(receive(session))
    assert list(map(history, seen)) == [(True, 0)] + [(False, count) for _, count in returns]
    seen[-1].accept()
    assert remaining(broker, session) == []


@pytest.mark.parametrize(
    ("outcome", "count"), [(REJECTED, 1), (modified(undeliverable_here=True), 0), (modified(undeliverable_here=True, delivery_failed=True), 1)]
)
def test_undeliverable_message_is_dead_lettered(session, outcome, count):
    receive(session).settle(outcome)
    dead = receive(session, DEAD)
    (death,) = dead.message.annotations["x-opt-deaths"]
    assert (death["queue"], death["reason"], history(dead)) == ("q", "rejected", (False, count))


@pytest.mark.parametrize(("session", "expected"), [("quorum", ["changed", 2]), ("classic", ["sent", None])], indirect=["session"])
def test_quorum_queue_merges_the_annotations_of_modified(session, expected):
    receive(session).settle(modified(message_annotations={"x-opt-note": "changed"}))
    again = receive(session)
    assert again.message.annotations["x-opt-note"] == expected[0]
    again.settle(modified(undeliverable_here=True, message_annotations={"x-opt-attempt": Int(2)}))
    annotations = receive(session, DEAD).message.annotations
    assert [annotations.get(name) for name in ("x-opt-note", "x-opt-attempt")] == expected


@pytest.mark.parametrize(("characters", "is_whole"), [(10_000, True), (50_000, False)])
def test_discard_applies_despite_large_or_invalid_annotations(session, characters, is_whole):
    receiver, trace = session.receiver(QUEUE, credit=1), "é" * characters
    annotations = {"x-opt-trace": trace, "reason": "no prefix", "x-opt-attempt": 3}
    receiver.receive().settle(modified(undeliverable_here=True, message_annotations=annotations))
    assert receiver.drain() == []
    dead = receive(session, DEAD).message.annotations
    assert (dead["x-opt-attempt"], "reason" in dead) == (3, False)
    assert dead["x-opt-trace"] == (trace if is_whole else trace[:16_362] + "…")


def test_disposition_range_spans_links_and_unknown_ids(broker, session):
    session.sender(QUEUE).send_all([b"a", b"b"])
    assert [receive(session).id for _ in range(3)] == [0, 1, 2]
    session.settle(1, 2**31 - 1, ACCEPTED)
    assert remaining(broker, session) == [b"m"]


@pytest.mark.parametrize(("requested", "granted", "left"), [(SETTLED, SETTLED, []), (MIXED, UNSETTLED, [b"m"]), (UNSETTLED, UNSETTLED, [b"m"])])
def test_only_a_settled_link_removes_messages_on_delivery(broker, session, requested, granted, left):
    receiver = session.receiver(QUEUE, credit=1, snd_settle_mode=requested)
    assert (receiver.remote.snd_settle_mode, receiver.receive().settled) == (granted, granted == SETTLED)
    assert remaining(broker, session) == left


def test_sender_settles_first_in_receiver_settle_mode_second(broker):
    address, session = broker.queue(), broker.session()
    sender = session.sender(None, rcv_settle_mode=SECOND)
    assert sender.remote.rcv_settle_mode == SECOND
    outcomes = [sender.send(Message(properties={"to": to})).kind for to in (address, "/exchanges/amq.direct", "/exchanges/missing")]
    assert outcomes == ["accepted", "released", "rejected"]
    session.send(composite("disposition", role=SENDER, first=0, last=2, settled=True))
    # A transfer can select mode first for itself.
    assert sender.outcome(sender.transfer(Message(properties={"to": address}), rcv_settle_mode=0)) == ACCEPTED
    assert [bool(disposition.settled) for disposition in session.dispositions] == [False, False, False, True]


def test_broker_settles_first_in_receiver_settle_mode_second(broker, session):
    receiver = session.receiver(QUEUE, credit=1, rcv_settle_mode=SECOND)
    assert receiver.remote.rcv_settle_mode == SECOND
    delivery = receiver.receive()
    delivery.settle(composite("received", section_number=0, section_offset=0), settled=False)
    delivery.settle(ACCEPTED, settled=False)
    (answer,) = session.wait(lambda: [disposition for disposition in session.dispositions if disposition.role == SENDER])
    assert (answer.first, answer.settled, answer.state) == (delivery.id, True, ACCEPTED)
    assert remaining(broker, session) == []


def test_timed_out_link_resumes_when_the_client_settles(session):
    receiver = session.receiver(QUEUE, credit=5, properties={"rabbitmq:consumer-timeout": Uint(200)})
    delivery = receiver.receive()
    (notice,) = session.wait(lambda: [disposition for disposition in session.dispositions if disposition.role == SENDER])
    assert (notice.first, bool(notice.settled), notice.state) == (delivery.id, False, RELEASED)
    assert (receiver.echo().available, receiver.deliveries) == (1, [])
    delivery.accept()
    assert receiver.receive().body == b"m"


def test_delayed_exchange_delays_a_dead_letter_with_failed_deliveries(broker):
    broker.queue("dead")
    broker.queue("q", "quorum", {"x-dead-letter-exchange": "later"})
    broker.api.put("exchanges", broker.vhost, "later", body={"type": "x-delayed-message", "arguments": {"x-delayed-type": "fanout"}})
    broker.api.post("bindings", broker.vhost, "e", "later", "q", "dead", body={})
    session = broker.session()
    for body, delay_ms in (b"late", 3_600_000), (b"soon", 1):
        assert session.sender(QUEUE).send(Message(body, annotations={"x-delay": delay_ms})) == ACCEPTED
        receive(session).settle(REJECTED)
    letter = receive(session, DEAD)
    assert (letter.body, letter.message.header["delivery_count"]) == (b"soon", 1)
