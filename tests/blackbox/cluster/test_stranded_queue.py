"""A30: a durable queue that nobody can serve, in a cluster that goes on.

No durable queue has a single home. But of five nodes, two of a queue's three can be down while the others agree on everything else.
"""


import pytest

from amqp import Connection
from helpers import missing
from launcher import Cluster
from replicated import bodies, declare_by_name, fill

pytestmark = pytest.mark.slow

#: Far less than the 10 s that a request waits for a leader who may yet come.
AT_ONCE_S = 3
#: Nodes are marked down after 3 s, and a publish waits 5 s for a leader.
NACKED_S = 13


def homes(cluster, queue):
    """The numbers of the nodes that have a queue, its leader first."""
    listed = cluster.api(1).get("queues", "/", queue)
    return [cluster.number_of(name) for name in sorted(listed["members"], key=lambda name: name != listed["leader"])]


def declare_on(cluster, channel, nodes, prefix, arguments=None):
    """A new queue that has replicas on these nodes, and is led by one of them."""
    for number in range(200):
        queue = f"{prefix}{number}"
        channel.queue_declare(queue, arguments=arguments)
        there = homes(cluster, queue)
        if there[0] in nodes and set(nodes) <= set(there):
            return queue
    raise AssertionError(f"no queue came to {nodes}")


def test_a30_most_replicas_of_a_queue_are_down(tmp_path):
    with Cluster(tmp_path / "cluster", 5) as cluster:
        cluster.settle()
        setup = Connection(cluster.amqp(1)).channel()
        setup.confirm_select()
        declare_by_name(cluster.api(1), "kept")
        down = homes(cluster, "kept")[:2]
        deleted = declare_on(cluster, setup, down, "deleted")
        quorum = declare_on(cluster, setup, down, "quorum", {"x-queue-type": "quorum"})
        empty = declare_on(cluster, setup, down, "empty")
        for queue in ("kept", deleted, quorum):
            fill(setup, queue, 1, 100)
        here = next(node for node in cluster.all() if node not in homes(cluster, "kept"))

        def channel():
            return Connection(cluster.amqp(here), timeout=NACKED_S).channel()

        def holding(queue):
            consumer = channel()
            consumer.qos(1)
            return consumer, consumer.consume(queue), consumer.deliveries(1)

        cancelled, tag, held = holding("kept")
        waiting, _, got = holding(quorum)
        given = channel()
        given_tag = given.consume(empty, no_ack=True)
        cluster.kill(*down)
        assert cancelled.wait("basic.cancel", timeout=NACKED_S).consumer_tag == tag
        assert given.wait("basic.cancel", timeout=NACKED_S).consumer_tag == given_tag

        ch = channel()
        ch.exchange_declare("x1", "direct")
        ch.queue_bind("kept", "x1", "k")
        assert "kept" in {queue["name"] for queue in cluster.api(here).get("queues", "/")}
        different = channel()
        different.send("queue.declare", queue="kept", durable=True, arguments={"x-max-length": 1})
        different.expect_close(406, "queue.declare")
        publisher = channel()
        publisher.confirm_select()
        numbers = [publisher.publish(exchange, key, b"refused", mandatory=True) for exchange, key in (("", "kept"), ("x1", "k"))]
        asked = [("queue.declare", {"passive": True}), ("queue.declare", {"durable": True}), ("basic.consume", {}), ("basic.get", {})]
        for method, arguments in asked:
            asker = channel()
            asker.send(method, queue="kept", **arguments)
            assert "home node of the durable queue is down" in asker.expect_close(404, method, timeout=AT_ONCE_S).text
        ch.queue_delete(deleted)
        assert set(publisher.confirms(numbers, timeout=NACKED_S).values()) == {"nack"}

        cluster.start(*down)
        while len(got) < 100:
            waiting.ack(got[-1].delivery_tag)
            got += waiting.deliveries(1)
        assert [event.body for event in got] == bodies(1, 100)
        # What the cancelled consumer held is its own still.
        cancelled.ack(held[0].delivery_tag)
        cancelled.qos(0)
        cancelled.consume("kept")
        assert [event.body for event in held + cancelled.deliveries(99)] == bodies(1, 100)
        for node in cluster.all():
            there = Connection(cluster.amqp(node)).channel()
            counted = there.exists("kept")
            assert (counted.message_count, counted.consumer_count) == (0, 1)
            assert missing(there, deleted), f"{deleted} is back on node {node}"
