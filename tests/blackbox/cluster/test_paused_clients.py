"""The clients of a paused node stay connected, so they must miss nothing without being told."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest
from amqp import Channel, Connection
from launcher import Cluster
from targets import eventually

TIMEOUT = 60
REPLY_TO = "amq.rabbitmq.reply-to"
#: No test waits for this to pass.
LONG_GRACE = {"cluster.grace_period_ms": "300s"}


def channel(cluster: Cluster, node: int) -> Channel:
    opened = Connection(cluster.amqp(node), timeout=TIMEOUT).channel()
    opened.confirm_select()
    return opened


def await_silence(cluster: Cluster) -> None:
    eventually(lambda: any("marking node as silent" in node.log for node in cluster.nodes), TIMEOUT, "the node is silent")


def test_clients_of_a_paused_node_lose_nothing_unnoticed(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, LONG_GRACE, shards=3) as cluster:
        cluster.settle()
        server, consumer, caller, worker = (channel(cluster, node) for node in (1, 3, 3, 3))
        server.queue_declare("hello", durable=False)
        consumer.consume("hello", no_ack=True)
        server.queue_declare("requests", durable=False)
        caller.consume(REPLY_TO, no_ack=True)
        caller.publish_confirmed("", "requests", properties={"reply_to": REPLY_TO})
        address = server.get("requests").properties["reply_to"]
        # Each node leads some of them.
        jobs = [f"jobs-{number}" for number in range(6)]
        for queue in jobs:
            server.queue_declare(queue)
            worker.consume(queue)
        bodies = {b"%5000d" % number for number in range(200)}

        cluster.signal(3, signal.SIGSTOP)
        try:
            assert all(server.routed("", "hello", body) for body in bodies)
            await_silence(cluster)
            server.publish_confirmed("", address, b"reply")
            for queue in jobs:
                cleanup = server.connection.channel()
                cleanup.send("queue.delete", queue=queue, if_unused=True)
                assert "in use" in cleanup.expect_close(406).text
        finally:
            cluster.signal(3, signal.SIGCONT)

        caller.wait("basic.cancel")
        while bodies:
            bodies.discard(consumer.deliveries(1)[0].body)
        assert all(server.routed("", queue) for queue in jobs)
        worker.deliveries(len(jobs))


def test_takeover_deletes_only_the_declared_queue_and_closes_only_its_users(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, LONG_GRACE, shards=1) as cluster:
        owner, subscriber, bystander, other = (channel(cluster, node) for node in (3, 3, 3, 1))
        owner.queue_declare("exclusive", durable=False, exclusive=True)
        subscriber.queue_declare("auto-delete", durable=False, auto_delete=True)
        subscriber.consume("auto-delete")
        bystander.queue_declare("inbox", durable=False)
        assert all(other.routed("", queue, b"old") for queue in ("exclusive", "inbox"))

        cluster.signal(3, signal.SIGSTOP)
        try:
            assert other.queue_declare("exclusive", durable=False, exclusive=True).message_count == 0
            assert other.queue_declare("auto-delete", durable=False, auto_delete=True).consumer_count == 0
        finally:
            cluster.signal(3, signal.SIGCONT)

        for user in (owner, subscriber):
            assert "declared on another node" in user.connection.expect_close(320).text
        assert bystander.bodies("inbox") == [b"old"]
        lost = 'warren_queue_messages_discarded_total{reason="node_lost"} 1'
        eventually(lambda: lost in cluster.nodes[2].metrics(), TIMEOUT, "the returning node counts the lost message")


@pytest.mark.suite("scenarios")
def test_caller_is_cancelled_if_the_sending_node_drops_its_reply(tmp_path: Path) -> None:
    # The link must outlast the pause, because its loss would cancel the caller too.
    with Cluster(tmp_path, 3, {"cluster.round_trip_max_ms": 300}, shards=1) as cluster:
        server, caller = channel(cluster, 1), channel(cluster, 3)
        server.queue_declare("requests", durable=False)
        caller.consume(REPLY_TO, no_ack=True)
        caller.publish_confirmed("", "requests", properties={"reply_to": REPLY_TO})
        address = server.get("requests").properties["reply_to"]
        gone = address[:-1] + ("0" if address[-1] != "0" else "1")

        cluster.signal(3, signal.SIGSTOP)
        try:
            for _ in range(10):
                server.publish("", gone, bytes(12 << 20))
            server.publish("", address, b"reply")
            server.queue_declare("requests", durable=False, passive=True)
        finally:
            cluster.signal(3, signal.SIGCONT)

        caller.wait("basic.cancel")
        dropped = 'warren_queue_messages_discarded_total{reason="reply_dropped"} 11'
        eventually(lambda: dropped in cluster.nodes[2].metrics(), TIMEOUT, "the caller's node counts each reply once")
