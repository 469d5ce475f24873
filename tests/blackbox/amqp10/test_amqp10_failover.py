"""Links on surviving nodes continue through a change of their queue's leader."""

import contextlib
import secrets
import signal

import pytest

from amqp10_client import SECOND, Client, Closed
from amqp10_types import ACCEPTED, RELEASED, Symbol, Uint, modified
from launcher import TIMEOUT_S, Cluster
from replicated import bodies
from targets import eventually


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("failover"), 3, shards=1) as cluster:
        yield cluster


@contextlib.contextmanager
def survivors(cluster, kind="quorum", replicas=3, **arguments):
    """Yields a new queue's address, its leader, and a session on each other node."""
    cluster.heal()
    cluster.settle(replicas)
    name = secrets.token_hex(4)
    cluster.api(1).put("queues", "/", name, body={"durable": True, "arguments": {"x-queue-type": kind} | arguments})
    leader = cluster.number_of(cluster.api(1).get("queues", "/", name)["leader"])
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(Client(cluster.amqp(node), timeout=TIMEOUT_S)) for node in cluster.all() if node != leader]
        yield f"/queues/{name}", leader, [client.session() for client in clients]


def bodies_of(deliveries):
    return [delivery.body for delivery in deliveries]


@pytest.mark.parametrize("kind", ["quorum", pytest.param("classic", marks=pytest.mark.slow)])
def test_links_keep_their_credit_and_unsettled_deliveries(cluster, kind):
    with survivors(cluster, kind) as (address, leader, (first, second)):
        sender, receiver, other = second.sender(address), first.receiver(address, credit=5), second.receiver(address)
        assert sender.send_all(bodies(1, 3)) == [ACCEPTED] * 3
        held = receiver.take(3)
        # The frozen leader swallows a settlement and a drain.
        cluster.signal(leader, signal.SIGSTOP)
        held[0].accept()
        other.flow(9, drain=True)
        first.sync()
        second.sync()
        cluster.kill(leader)
        other.wait(lambda: other.credit == 0)
        assert sender.send_all(bodies(4, 8)) == [ACCEPTED] * 5
        held += receiver.take(2)
        assert receiver.echo().available == 3
        assert bodies_of(other.drain()) == bodies(6, 8)
        assert bodies_of(held) == bodies(1, 5)
        held[1].accept()
        receiver.detach()
        returned = first.receiver(address).drain()
        assert bodies_of(returned) == bodies(3, 5)
        assert not any(each.message.header.get("delivery_count") for each in returned)


@pytest.mark.slow
def test_modification_in_flight_takes_effect_once_and_the_active_link_stays(cluster):
    with survivors(cluster, **{"x-single-active-consumer": True}) as (address, leader, (first, second)):
        active, standby = first.receiver(address, credit=5), second.receiver(address, credit=5)
        assert first.sender(address).send(b"job") == ACCEPTED
        active.receive().settle(modified(delivery_failed=True, message_annotations={Symbol("x-a"): 1}), settled=False)
        delivery = active.receive()
        active.wait(lambda: any(disposition.role is False for disposition in first.dispositions))
        cluster.signal(leader, signal.SIGSTOP)
        delivery.settle(modified(delivery_failed=True, message_annotations={Symbol("x-b"): 2}))
        first.sync()
        cluster.kill(leader)
        message = active.receive().message
        assert (message.header["delivery_count"], message.annotations["x-a"], message.annotations["x-b"]) == (2, 1, 2)
        assert standby.drain() == []
        for link, expected in (active, True), (standby, False):
            assert {flow.properties["rabbitmq:active"] for flow in link.flows if flow.properties} == {expected}


@pytest.mark.slow
def test_link_to_a_classic_queue_whose_only_node_is_down_is_detached(tmp_path):
    with Cluster(tmp_path, 3, {"cluster.replicas": 1}, shards=1) as cluster, survivors(cluster, "classic", replicas=1) as (address, leader, (first, _)):
        receiver = first.receiver(address, credit=1)
        cluster.kill(leader)
        assert receiver.wait_detached().condition == "amqp:illegal-state"


@pytest.mark.slow
def test_connection_ends_if_outcomes_in_mode_second_find_no_leader(tmp_path):
    with Cluster(tmp_path, 3, {"cluster.replicas": 1}, shards=1) as cluster, survivors(cluster, replicas=1) as (address, leader, (first, _)):
        assert first.sender(address).send_all(bodies(1, 2)) == [ACCEPTED] * 2
        deliveries = first.receiver(address, credit=2, rcv_settle_mode=SECOND).take(2)
        first.dispositions.clear()
        cluster.kill(leader)
        others = [cluster.nodes[node - 1] for node in cluster.all() if node != leader]
        eventually(lambda: all("warren_links 1" in node.metrics().splitlines() for node in others), TIMEOUT_S, "the links to the leader are down")
        for delivery in deliveries:
            delivery.settle(ACCEPTED, settled=False)
        with pytest.raises(Closed, match="connection:forced"):
            first.client.wait(lambda: first.dispositions)
        assert first.dispositions == []


@pytest.mark.slow
def test_outcome_in_mode_second_that_crosses_a_timeout_is_answered_with_released(cluster):
    with survivors(cluster) as (address, leader, (first, second)):
        frozen = next(node for node in cluster.all() if node != leader)
        assert first.sender(address).send(b"m") == ACCEPTED
        timeout = {Symbol("rabbitmq:consumer-timeout"): Uint(400)}
        delivery = first.receiver(address, credit=1, rcv_settle_mode=SECOND, properties=timeout).receive()
        other = second.receiver(address, credit=1)
        first.dispositions.clear()
        cluster.signal(frozen, signal.SIGSTOP)
        delivery.settle(ACCEPTED, settled=False)
        other.receive()
        cluster.signal(frozen, signal.SIGCONT)
        first.client.wait(lambda: any(frame.settled for frame in first.dispositions))
        assert first.dispositions[-1].state == RELEASED


@pytest.mark.slow
def test_outcome_in_mode_second_is_not_confirmed_after_a_new_leader_has_redelivered(cluster):
    # After a slow election, the node has been marked down and closes its connections without an answer.
    attempts = (answers_to_a_late_outcome(cluster) for _ in range(5))
    assert next(filter(None, attempts), None) == [RELEASED]


def answers_to_a_late_outcome(cluster):
    """Accepts a message on a frozen leader, and resumes that node after another consumer has the message."""
    with survivors(cluster) as (address, leader, (first, _)), Client(cluster.amqp(leader), timeout=TIMEOUT_S) as client:
        assert first.sender(address).send(b"m") == ACCEPTED
        late = client.session()
        delivery = late.receiver(address, credit=1, rcv_settle_mode=SECOND).receive()
        other = first.receiver(address, credit=1)
        cluster.signal(leader, signal.SIGSTOP)
        delivery.settle(ACCEPTED, settled=False)
        other.receive()
        cluster.signal(leader, signal.SIGCONT)
        client.wait(lambda: late.dispositions or client.terminated)
        return [frame.state for frame in late.dispositions]
