"""A soak test on small disks: a backlog of ten times the memory watermark, fanout, a restart midway, then a drain.

WARREN_SOAK_SCALE multiplies the backlog, the watermark and the disks. The disks are in memory, and take about 3 GB at the default of 1.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from amqp import Channel, Connection
from own import OwnCluster
from small_disks import MIB, cluster_on_small_disks, consume_exactly, has_disk_alarm, idle_bytes_max, publish_confirmed, used_bytes
from targets import eventually

SCALE = float(os.environ.get("WARREN_SOAK_SCALE", "1"))
BACKLOG_BYTES = int(640 * MIB * SCALE)
#: A lower watermark would block publishers immediately.
WATERMARK_BYTES = max(BACKLOG_BYTES // 10, 16 * MIB)
DISK_BYTES = 3 * BACKLOG_BYTES // 2 + 256 * MIB
SIZE = 32 << 10
SHARDS = 12
DIRECT = [f"direct{number}" for number in range(6)]
FANOUT = [f"fanout{number}" for number in range(48)]
#: The messages that each queue receives per third of the backlog. Half of the bytes on disk are fanout, which every shard stores once.
PER_DIRECT = max(BACKLOG_BYTES // 6 // len(DIRECT) // SIZE, 1)
PER_FANOUT = max(BACKLOG_BYTES // 6 // SHARDS // SIZE, 1)
RESTARTED = 3

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600 + 1200 * SCALE)]

#: The leader and term of the metadata group and of each queue's shard.
Terms = dict[str, tuple[str, int]]


def terms(cluster: OwnCluster) -> Terms:
    groups = {queue: cluster.api(1).get("queues", "quorum", "/", queue, "status") for queue in DIRECT + FANOUT}
    return {name: (group["leader"], group["term"]) for name, group in {**groups, "metadata": cluster.view(1)}.items()}


def has_caught_up(cluster: OwnCluster, leaders: Terms) -> bool:
    """Whether each shard is led by the same node as in `leaders`, and all its replicas have the committed entries."""
    for queue in DIRECT + FANOUT:
        leader = leaders[queue][0]
        status = cluster.api(cluster.number_of(leader)).get("queues", "quorum", "/", queue, "status")
        assert status["leader"] == leader, status
        assert all((replica["last_index"] or 0) >= status["commit_index"] for replica in status["replicas"]), status
    return True


def set_watermark(cluster: OwnCluster, node: int) -> None:
    cluster.api(node).put("nodes", f"node{node}", "watermarks", body={"memory": {"bytes": WATERMARK_BYTES}})


def publish_third(channel: Channel, third: int) -> None:
    for queue in DIRECT:
        publish_confirmed(channel, "", queue, range(third * PER_DIRECT, (third + 1) * PER_DIRECT), SIZE)
    publish_confirmed(channel, "amq.fanout", "", range(third * PER_FANOUT, (third + 1) * PER_FANOUT), SIZE)


def test_backlog_survives_restart_and_returns_its_space(tmp_path: Path) -> None:
    with cluster_on_small_disks(tmp_path / "cluster", 3, DISK_BYTES) as cluster, Connection(cluster.amqp(1), timeout=60) as connection:
        channel = connection.channel()
        channel.confirm_select()
        for queue in DIRECT + FANOUT:
            channel.queue_declare(queue, arguments={"x-queue-type": "quorum"})
        for queue in FANOUT:
            channel.queue_bind(queue, "amq.fanout")
        for node in cluster.all():
            set_watermark(cluster, node)
        cluster.settle()
        at_start = terms(cluster)

        publish_third(channel, 0)
        before_restart = terms(cluster)
        cluster.kill(RESTARTED)
        publish_third(channel, 1)
        cluster.start(RESTARTED)
        set_watermark(cluster, RESTARTED)
        publish_third(channel, 2)
        eventually(lambda: has_caught_up(cluster, at_start), 120 + 120 * SCALE, "the restarted node catches up and leads again")
        after_restart = terms(cluster)
        for node in cluster.all():
            eventually(lambda: not has_disk_alarm(cluster, node), 60, f"node {node} has room for the backlog")

        # The restarted node serves its share from the data that it caught up with.
        with Connection(cluster.amqp(2), timeout=60) as consumer:
            for queue in DIRECT + FANOUT:
                consume_exactly(consumer.channel(), queue, range(3 * (PER_DIRECT if queue in DIRECT else PER_FANOUT)), SIZE)
        limit = idle_bytes_max(DISK_BYTES)
        eventually(lambda: all(used_bytes(cluster, node) <= limit for node in cluster.all()), 60, "the space returns on every node")
        for node in cluster.nodes:
            assert "storage failed" not in node.log, node.name

        assert before_restart == at_start, "an election before the restart"
        unaffected = {name: term for name, term in at_start.items() if term[0] != f"node{RESTARTED}"}
        assert {name: after_restart[name] for name in unaffected} == unaffected, "an election in a group that the restarted node did not lead"
        assert terms(cluster) == after_restart, "an election after the restart"
