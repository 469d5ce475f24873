"""A30 as near as Warren comes to it: a durable queue that nobody can serve, in a cluster that goes on.

No durable queue has a single home. But of five nodes, two of a queue's three can be down while the others agree on everything else.
"""

import time

import pytest

from amqp import Connection
from helpers import missing
from own import own_cluster
from replicated import bodies, fill
from targets import eventually

pytestmark = pytest.mark.slow

#: A request waits 10 s for a leader, since most shards without one are electing it.
REFUSED_S = 13


def homes(cluster, queue):
    """The numbers of the nodes that have a queue, its leader first."""
    listed = cluster.api(1).get("queues", "/", queue)
    return [cluster.number_of(name) for name in sorted(listed["members"], key=lambda name: name != listed["leader"])]


def test_a30_most_replicas_of_a_queue_are_down(tmp_path):
    with own_cluster(tmp_path / "cluster", 5) as cluster:
        cluster.settle()
        setup = Connection(cluster.amqp(1)).channel()
        setup.confirm_select()
        quorum = {"x-queue-type": "quorum"}
        setup.queue_declare("kept", arguments=quorum)
        down = homes(cluster, "kept")[:2]
        for number in range(200):
            deleted = f"deleted{number}"
            setup.queue_declare(deleted, arguments=quorum)
            if set(down) <= set(homes(cluster, deleted)):
                break
        for queue in ("kept", deleted):
            fill(setup, queue, 1, 100)
        here = next(node for node in cluster.all() if node not in down)

        def channel():
            return Connection(cluster.amqp(here), timeout=REFUSED_S).channel()

        consumer = channel()
        consumer.qos(1)
        consumer.consume("kept")
        held = consumer.deliveries(1)[0]
        cluster.kill(*down)
        eventually(lambda: sum(member["up"] for member in cluster.view(here)["members"]) == 3, 10, "two nodes are down")

        ch = channel()
        ch.exchange_declare("x1", "direct")
        ch.queue_bind("kept", "x1", "k")
        assert "kept" in {queue["name"] for queue in cluster.api(here).get("queues", "/")}
        different = channel()
        different.send("queue.declare", queue="kept", durable=True, arguments={**quorum, "x-max-length": 1})
        different.expect_close(406, "queue.declare")
        asked = [(channel(), "queue.declare", {"passive": True}), (channel(), "queue.declare", {"durable": True, "arguments": quorum})]
        asked += [(channel(), method, {}) for method in ("basic.consume", "basic.get")]
        publisher, deleter, started = channel(), channel(), time.monotonic()
        for asker, method, arguments in asked:
            asker.send(method, queue="kept", **arguments)
        deleter.send("queue.delete", queue=deleted)
        publisher.confirm_select()
        numbers = [publisher.publish(exchange, key, b"refused", mandatory=True) for exchange, key in (("", "kept"), ("x1", "k"))]
        assert set(publisher.confirms(numbers, timeout=REFUSED_S).values()) == {"nack"}
        for asker, method, _ in asked:
            assert "home node of the durable queue is down" in asker.expect_close(404, method).text
        deleter.wait("queue.delete-ok")
        assert time.monotonic() - started < REFUSED_S

        cluster.start(*down)
        # The consumer has waited for its queue.
        got = [held]
        while len(got) < 100:
            consumer.ack(got[-1].delivery_tag)
            got += consumer.deliveries(1)
        assert [event.body for event in got] == bodies(1, 100)
        for node in cluster.all():
            there = Connection(cluster.amqp(node)).channel()
            assert there.exists("kept").message_count == 0
            assert missing(there, deleted), f"{deleted} is back on node {node}"
