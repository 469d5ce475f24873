"""A conditional deletion that a partition delays never removes a queue that is in use again."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from amqp import Channel, Connection
from helpers import missing
from launcher import Cluster
from targets import eventually

pytestmark = pytest.mark.suite("scenarios")

TIMEOUT = 40
#: The node behind the relay.
FAR = 3


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, 3, {"cluster.grace_period_ms": "300s"}, shards=3, far=True) as cluster:
        cluster.settle()
        yield cluster


def channel(cluster: Cluster, node: int) -> Channel:
    opened = Connection(cluster.amqp(node), timeout=TIMEOUT).channel()
    opened.confirm_select()
    return opened


def declare_on_far_node(cluster: Cluster, on: Channel, prefix: str, *, auto_delete: bool = False) -> str:
    def is_led_there(queue: str) -> bool:
        on.queue_declare(queue, auto_delete=auto_delete)
        return "far" in (cluster.api(FAR).get("queues", "/", queue)["node"] or "")

    return next(filter(is_led_there, (f"{prefix}-{number}" for number in range(100))))


def test_queue_that_is_used_again_survives_the_former_leader(cluster: Cluster) -> None:
    assert cluster.relay
    subscriber, deleter, witness, client = (channel(cluster, node) for node in (FAR, FAR, FAR, 1))
    temporary = declare_on_far_node(cluster, subscriber, "auto-delete", auto_delete=True)
    expiring = declare_on_far_node(cluster, subscriber, "expiring")
    unused = declare_on_far_node(cluster, subscriber, "if-unused")
    queues = [temporary, expiring, unused]
    subscriber.consume(temporary)
    subscriber.consume(expiring)
    assert cluster.api(FAR).request("PUT", "policies", "/", "expiry", body={"pattern": f"^{expiring}$", "definition": {"expires": 1}})[0] == 201

    # The leader's lease outlasts the start of the partition, so it still decides to delete all three.
    # Links between threads bypass the relay, so its seals may commit. The client then gets new queues.
    cluster.relay.drops = True
    subscriber.connection.drop()
    deleter.send("queue.delete", queue=unused, if_unused=True)
    assert cluster.api(1).request("DELETE", "policies", "/", "expiry")[0] == 204
    for queue in queues:
        # Redeclaring an existing auto-delete queue would wait for the end of the grace period.
        if queue != temporary or missing(client.connection.channel(), queue):
            client.queue_declare(queue, auto_delete=queue == temporary)
        client.queue_bind(queue, "amq.direct", queue)
        client.consume(queue)
        assert client.routed("amq.direct", queue)

    cluster.relay.drops = False
    # A node's proposals apply in order, so no deletion is pending after this one.
    witness.exchange_declare("healed", "fanout")
    assert [queue for queue in queues if not client.routed("amq.direct", queue)] == []
    client.deliveries(2 * len(queues))


def test_subscribers_leave_without_a_quorum_and_get_new_queues_later(cluster: Cluster) -> None:
    cancelling, closing, replicated = (channel(cluster, FAR) for _ in range(3))
    replicated.consume(declare_on_far_node(cluster, replicated, "replicated", auto_delete=True), "tag")
    for queue, subscriber in {"cancelled": cancelling, "closed": closing}.items():
        subscriber.queue_declare(queue, durable=False, auto_delete=True)
        subscriber.consume(queue, "tag")
        assert subscriber.routed("", queue, b"old")

    for node in (1, 2):
        cluster.signal(node, signal.SIGSTOP)
    try:
        replicated.send("basic.cancel", consumer_tag="tag")
        cancelling.send("basic.cancel", consumer_tag="tag")
        closing.close()
        cancelling.wait("basic.cancel-ok")
        replicated.wait("basic.cancel-ok")
    finally:
        for node in (1, 2):
            cluster.signal(node, signal.SIGCONT)

    eventually(lambda: cluster.api(FAR).request("GET", "health")[0] == 200, TIMEOUT, "the node serves again")
    client = channel(cluster, FAR)
    for queue in ("cancelled", "closed"):
        client.queue_declare(queue, durable=False, auto_delete=True)
        assert client.routed("", queue, b"new")
        assert client.bodies(queue) == [b"new"]
