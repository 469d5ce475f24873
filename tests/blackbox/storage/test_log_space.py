"""Messages that the disk alarm cannot stop, because they are already in flight or in a leader's log."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Iterator

import pytest

from amqp import Channel, Connection
from launcher import Cluster
from replicated import declare_by_name
from small_disks import MIB, body, cluster_on_small_disks, consume_exactly, has_disk_alarm, leave_free, publish_confirmed
from targets import eventually

#: The logs of the first two nodes hold more than the third node's whole disk.
UNEQUAL_DISKS = [2048 * MIB, 2048 * MIB, 64 * MIB]
LIMITS = {"limits.disk_free_bytes_min": 4 * MIB}
#: Enough to reach all 12 shards, each of which stores a copy of every message.
QUEUES = [f"q{number}" for number in range(60)]

pytestmark = [pytest.mark.slow, pytest.mark.timed, pytest.mark.timeout(600)]


@contextlib.contextmanager
def fanout(cluster: Cluster) -> Iterator[Channel]:
    cluster.settle(cluster.size)
    with Connection(cluster.amqp(1), timeout=60) as connection:
        channel = connection.channel()
        channel.confirm_select()
        for queue in QUEUES:
            declare_by_name(cluster.api(1), queue)
            channel.queue_bind(queue, "amq.fanout")
        yield channel


def failed_nodes(cluster: Cluster) -> list[str]:
    return [node.name for node in cluster.nodes if "storage failed" in node.log]


def assert_deleting_restores_service(cluster: Cluster) -> None:
    assert not failed_nodes(cluster)
    for queue in QUEUES:
        cluster.api(1).delete("queues", "/", queue)
    eventually(lambda: failed_nodes(cluster) or not any(has_disk_alarm(cluster, node) for node in cluster.all()), 120, "all alarms clear")
    assert not failed_nodes(cluster)
    if cluster.size > 1:
        check = ("health", "checks", "node-is-quorum-critical")
        eventually(lambda: all(cluster.api(node).request("GET", *check)[0] == 200 for node in cluster.all()), 120, "all replicas have caught up")
    with fanout(cluster) as channel:
        publish_confirmed(channel, "amq.fanout", "", range(1), 1000)
    assert not failed_nodes(cluster)


def test_returning_replica_refuses_a_log_that_exceeds_its_disk(tmp_path: Path) -> None:
    numbers, size = range(28), MIB // 4
    with cluster_on_small_disks(tmp_path / "cluster", 3, UNEQUAL_DISKS, LIMITS) as cluster:
        small = cluster.nodes[2]
        with fanout(cluster) as channel:
            cluster.kill(3)
            for number in numbers:
                publish_confirmed(channel, "amq.fanout", "", range(number, number + 1), size)
            cluster.start_process(3)
            eventually(lambda: failed_nodes(cluster) or "no disk space to catch up" in small.log, 180, "the disk fills up")
            assert not failed_nodes(cluster)
            eventually(lambda: not has_disk_alarm(cluster, 3), 60, "publishers are not blocked")
            consume_exactly(channel, QUEUES[0], numbers, size)
        assert_deleting_restores_service(cluster)


def test_follower_refuses_entries_that_exceed_its_disk(tmp_path: Path) -> None:
    with cluster_on_small_disks(tmp_path / "cluster", 3, UNEQUAL_DISKS, LIMITS) as cluster:
        with fanout(cluster) as channel:
            leave_free(cluster, 3, 16 * MIB)
            # The copies for the eight shards that it follows exceed the free space, the reserve and the preallocated log together.
            channel.confirms([channel.publish("amq.fanout", "", body(0, 6 * MIB))], timeout=60)
            eventually(lambda: failed_nodes(cluster) or "no disk space for a shard's log" in cluster.nodes[2].log, 60, "the disk fills up")
        assert_deleting_restores_service(cluster)


@pytest.mark.parametrize("nodes", [1, 3])
def test_message_whose_copies_exceed_the_disk_is_nacked(tmp_path: Path, nodes: int) -> None:
    with cluster_on_small_disks(tmp_path / "cluster", nodes, 128 * MIB, LIMITS) as cluster:
        with fanout(cluster) as channel:
            for node in cluster.all():
                leave_free(cluster, node, 8 * MIB)
            tag = channel.publish("amq.fanout", "", body(0, 3 * MIB))
            assert channel.confirms([tag], timeout=60) == {tag: "nack"}
        assert_deleting_restores_service(cluster)
