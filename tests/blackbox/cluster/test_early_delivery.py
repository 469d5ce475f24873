"""A classic queue delivers publishes without confirms before their commit, and a failover then loses no confirmed message."""

from __future__ import annotations

from pathlib import Path

import pytest
from amqp import Channel, Connection
from faulty_disks import cluster_with_faulty_disks
from launcher import Cluster
from replicated import bodies, fill
from targets import eventually

pytestmark = [pytest.mark.suite("scenarios"), pytest.mark.timeout(300)]


def channel(cluster: Cluster, node: int) -> Channel:
    return Connection(cluster.amqp(node), timeout=60).channel()


def set_stalled(cluster: Cluster, is_stalled: bool) -> None:
    for node in cluster.nodes:
        if is_stalled:
            (node.folder / "stalled").touch()
        else:
            (node.folder / "stalled").unlink()


def warm_up(publisher: Channel, consumer: Channel, queue: str) -> None:
    """Lets the queue log that it is in use, and then that it delivers early."""
    confirming = publisher.connection.channel()
    confirming.confirm_select()
    for on in (confirming, publisher, confirming):
        on.publish("", queue, b"warm-up")
        consumer.deliveries(1)


def test_only_unconfirmed_publishes_to_classic_queues_pass_stalled_disks(tmp_path: Path) -> None:
    with cluster_with_faulty_disks(tmp_path) as cluster:
        cluster.settle()
        consumer, plain, confirming = channel(cluster, 2), channel(cluster, 3), channel(cluster, 3)
        confirming.confirm_select()
        channel(cluster, 1).queue_declare("classic")
        plain.queue_declare("quorum", arguments={"x-queue-type": "quorum"})
        for queue in ("classic", "quorum"):
            consumer.consume(queue, no_ack=True)
            warm_up(plain, consumer, queue)

        set_stalled(cluster, True)
        plain.publish("", "quorum", b"quorum")
        plain.publish("", "classic", b"early")
        assert [event.body for event in consumer.deliveries(1, timeout=10)] == [b"early"]
        confirming.publish("", "classic", b"confirmed")
        assert not consumer.quiet()
        set_stalled(cluster, False)
        assert {event.body for event in consumer.deliveries(2)} == {b"quorum", b"confirmed"}


def test_late_acknowledgements_of_lost_deliveries_remove_no_confirmed_message(tmp_path: Path) -> None:
    with cluster_with_faulty_disks(tmp_path) as cluster:
        cluster.settle()
        channel(cluster, 1).queue_declare("q")
        leader = cluster.number_of(eventually(lambda: cluster.api(1).get("queues", "/", "q").get("leader"), 60))
        consumer, publisher = channel(cluster, leader % 3 + 1), channel(cluster, leader % 3 + 1)
        tag = consumer.consume("q")
        warm_up(publisher, consumer, "q")

        # A leader has only four entries in flight, so no follower gets the later ones.
        set_stalled(cluster, True)
        for body in bodies(1, 10):
            publisher.publish("", "q", b"early " + body)
            [last] = consumer.deliveries(1, timeout=10)
            assert not last.redelivered and not consumer.quiet(0.02)
        consumer.cancel(tag)
        cluster.kill(leader)
        set_stalled(cluster, False)

        publisher.confirm_select()
        fill(publisher, "q", 1, 20)
        consumer.ack(last.delivery_tag, multiple=True)
        left = consumer.drain("q")
        repeats, confirmed = left[:-20], left[-20:]
        assert [event.body for event in confirmed] == bodies(1, 20)
        assert repeats and repeats[-1].body == last.body
        assert all(event.redelivered for event in repeats)
