"""Link credit, drain, echo and session windows of AMQP 1.0."""

import pytest

from amqp10_client import UINT_MAX, bodies
from amqp10_types import ACCEPTED
from helpers import spread_only

BODIES = [b"%d" % n for n in range(5)]


@pytest.fixture(params=["in-memory", "quorum"])
def queue(request, broker):
    """The address of a queue that holds `BODIES`."""
    is_quorum = request.param == "quorum"
    broker.channel().queue_declare("q", durable=is_quorum, arguments={"x-queue-type": "quorum" if is_quorum else "classic"})
    assert broker.session().sender("/queues/q").send_all(BODIES) == [ACCEPTED] * 5
    return "/queues/q"


def state(flow):
    return flow.delivery_count, flow.link_credit, flow.available


def test_settling_gives_no_credit(broker, queue):
    receiver = broker.session().receiver(queue)
    assert state(receiver.echo()) == (0, 0, 5)
    receiver.flow(2)
    for delivery in receiver.take(2):
        delivery.accept()
    assert state(receiver.echo()) == (2, 0, 3)
    assert bodies(broker.session().receiver(queue).drain()) == BODIES[2:]


def test_transfers_in_flight_use_the_credit(broker, queue):
    receiver = broker.session().receiver(queue, credit=2)
    receiver.take(2)
    receiver.flow(3, delivery_count=0, drain=True)
    assert state(receiver.wait(lambda: receiver.flows)[0]) == (3, 0, 2)
    assert bodies(receiver.deliveries) == [b"2"]


def test_unused_credit_lasts_until_it_is_withdrawn(broker, queue):
    session = broker.session()
    receiver, sender = session.receiver(queue, credit=UINT_MAX), session.sender(queue)
    sender.send(b"later")
    assert bodies(receiver.take(6)) == [*BODIES, b"later"]
    receiver.flow(0)
    receiver.echo()
    sender.send(b"paused")
    assert (state(receiver.echo()), receiver.deliveries) == ((6, 0, 1), [])


def test_drain_uses_up_the_credit(broker, queue):
    receiver = broker.session().receiver(queue)
    for credit, expected, flow in [(0, [], (0, 0, 5)), (2, BODIES[:2], (2, 0, 3)), (10, BODIES[2:], (12, 0, 0)), (1, [], (13, 0, 0))]:
        assert (bodies(receiver.drain(credit)), state(receiver.flows[-1])) == (expected, flow)
    receiver.session.sender(queue).send(b"later")
    assert state(receiver.echo()) == (13, 0, 1)


def test_drain_waits_behind_the_session_window(broker, queue):
    session = broker.session(incoming_window=2)
    receiver = session.receiver(queue)
    receiver.flow(10, drain=True)
    first = receiver.take(2)
    assert state(session.client.session().receiver(queue).echo()) == (0, 0, 0)
    assert not receiver.flows
    session.flow(incoming_window=3)
    assert state(receiver.wait(lambda: receiver.flows)[0]) == (10, 0, 0)
    assert bodies(first + receiver.deliveries) == BODIES


def test_window_counts_the_frames_of_a_large_message(broker):
    queue, body = broker.queue(), bytes(range(256)) * 1200
    session = broker.connect(max_frame_size=512).session(incoming_window=0)
    assert session.sender(queue).send(body) == ACCEPTED
    receiver = session.receiver(queue, credit=1)
    while not receiver.deliveries:
        session.flow(incoming_window=50)
        receiver.wait(lambda: session.incoming_window == 0 or receiver.deliveries)
    assert receiver.receive().body == body


def test_drain_covers_more_than_a_byte_window(broker):
    queue, session = broker.queue(), broker.session()
    session.sender(queue).send_all([bytes(500_000)] * 12)
    assert len(session.receiver(queue).drain()) == 12


def test_waiting_single_active_consumer_drains_and_takes_over(broker):
    queue, session = broker.queue(arguments={"x-single-active-consumer": True}), broker.session()
    session.sender(queue).send(b"m")
    active, waiting = session.receiver(queue), session.receiver(queue)
    assert waiting.drain(3) == []
    waiting.flow(1)
    active.detach()
    assert waiting.receive().body == b"m"
    waiting.wait(lambda: (waiting.flows[-1].properties or {}).get("rabbitmq:active"))
    assert next(flow.properties for flow in waiting.flows if flow.properties) == {"rabbitmq:active": False}


def test_single_active_consumers_are_notified_across_changes_of_queue_type(broker):
    def set_type(kind):
        broker.api.request("POST", "queues", broker.vhost, "q", "update", body={"arguments": {"x-queue-type": kind}}, query="allow_loss=true")

    def notices(link):
        return [flow.properties["rabbitmq:active"] for flow in link.flows if flow.properties]

    queue, session = broker.queue(kind="classic", arguments={"x-single-active-consumer": True}), broker.session()
    active, waiting = session.receiver(queue), session.receiver(queue)
    assert waiting.drain(1) == []
    assert notices(waiting) == []
    set_type("quorum")
    waiting.wait(lambda: (notices(active), notices(waiting)) == ([True], [False]))
    set_type("classic")
    active.detach()
    waiting.wait(lambda: notices(waiting) == [False, True])


def test_sender_gets_credit_across_the_wrap_of_its_counts(broker):
    queue, session = broker.queue(), broker.session(next_outgoing_id=UINT_MAX - 300)
    sender = session.sender(queue, initial_delivery_count=UINT_MAX - 100)
    assert sender.wait(lambda: sender.credit) == 170
    assert sender.send_all([b"m"] * 1000) == [ACCEPTED] * 1000
    sender.session.sync()
    assert sender.echo().delivery_count == 899


@spread_only
@pytest.mark.calm("the test expects exact counts")
def test_credit_is_exact_on_every_node(nodes, connect):
    nodes.channel(1).queue_declare("q")
    connect(1).session().sender("/queues/q").send_all(BODIES)
    receivers = [connect(node).session().receiver("/queues/q") for node in (1, 2, 3)]
    assert [bodies(receiver.drain(2)) for receiver in receivers] == [BODIES[:2], BODIES[2:4], BODIES[4:]]
    assert [state(receiver.flows[-1]) for receiver in receivers] == [(2, 0, 3), (2, 0, 1), (2, 0, 0)]
