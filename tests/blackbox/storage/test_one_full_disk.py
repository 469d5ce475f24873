"""A full disk blocks only the shards that have no majority with room."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from amqp import Channel, Connection
from launcher import TIMEOUT_S, Cluster
from programs import warrenctl
from small_disks import MIB, cluster_on_small_disks, consume_exactly, data_dir, has_disk_alarm, leave_free, publish_confirmed, used_bytes
from targets import ApiError, eventually

SIZE = 64 << 10
DISKS = [1024 * MIB, 1024 * MIB, 256 * MIB]
#: These nodes start with a disk alarm.
FULL = {"limits.disk_free_bytes_min": "1000TB"}

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def open_channel(cluster: Cluster, node: int) -> Channel:
    channel = Connection(cluster.amqp(node), timeout=TIMEOUT_S).channel()
    channel.confirm_select()
    return channel


def leaders(cluster: Cluster) -> set[str]:
    return set(cluster.api(1).get("ring")["owners"])


def doctor(cluster: Cluster) -> str:
    return " ".join(warrenctl(cluster.nodes[1], "doctor", status=None).stdout.split())


def publish_over_http(cluster: Cluster, queue: str) -> int:
    message = {"routing_key": queue, "payload": "http", "payload_encoding": "string", "properties": {}}
    return cluster.api(1).request("POST", "exchanges", "/", "amq.default", "publish", body=message)[0]


def await_blocking(cluster: Cluster, is_blocking: bool) -> None:
    gauge = f"\nwarren_publishers_blocked {int(is_blocking)}\n"
    eventually(lambda: all(gauge in node.metrics() for node in cluster.nodes), TIMEOUT_S, gauge)


def test_full_node_hands_over_and_catches_up_when_it_has_room(tmp_path: Path) -> None:
    backlog = range(40 * MIB // SIZE)
    with cluster_on_small_disks(tmp_path / "cluster", 3, DISKS) as cluster:
        cluster.settle()
        channel = open_channel(cluster, 3)
        channel.queue_declare("q")
        channel.queue_declare("s", arguments={"x-queue-type": "stream"})
        leave_free(cluster, 3, 20 * MIB)
        eventually(lambda: has_disk_alarm(cluster, 3) and leaders(cluster) == {"node1", "node2"}, TIMEOUT_S, "the node hands its shards over")
        used = used_bytes(cluster, 3)
        publish_confirmed(channel, "", "q", backlog, SIZE)
        publish_confirmed(channel, "", "s", range(16), SIZE)
        assert not channel.connection.inbox[0], "the full node's client was not blocked"
        assert used_bytes(cluster, 3) < used + 8 * MIB
        report = doctor(cluster)
        assert "node3 has a disk alarm" in report and "Publishers continue" in report

        (data_dir(cluster, 3) / "filler").unlink()
        eventually(lambda: "node3" in leaders(cluster), TIMEOUT_S, "the node leads again")
        cluster.kill(1)
        consume_exactly(channel, "q", backlog, SIZE)


def test_ring_expects_no_leadership_to_move_to_a_full_node(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    cluster.nodes[2].config |= FULL
    with cluster:
        eventually(lambda: leaders(cluster) == {"node1", "node2"}, TIMEOUT_S, "the node hands its shards over")
        cluster.settle()


def test_full_node_serves_the_quorum_after_another_node_is_lost(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, shards=1)
    cluster.nodes[2].config |= FULL
    with cluster:
        await_blocking(cluster, False)
        channel = open_channel(cluster, 2)
        channel.queue_declare("q")
        publish_confirmed(channel, "", "q", range(32), SIZE)
        cluster.kill(1)
        eventually(lambda: "\nwarren_publishers_blocked 1\n" in cluster.nodes[1].metrics(), TIMEOUT_S, "publishers are blocked")
        eventually(lambda: cluster.api(2).request("DELETE", "queues", "/", "q", "contents")[0] == 204, TIMEOUT_S, "the shard commits a purge")


def test_only_publishers_to_the_full_nodes_shards_are_blocked(tmp_path: Path) -> None:
    with cluster_on_small_disks(tmp_path / "cluster", 3, DISKS, {"cluster.replicas": 1}) as cluster:
        cluster.settle(replicas=1)
        blocked, other = open_channel(cluster, 1), open_channel(cluster, 1)
        for node in 2, 3:
            open_channel(cluster, node).queue_declare(f"on{node}", arguments={"x-queue-leader-locator": "client-local"})
            assert cluster.api(1).get("queues", "/", f"on{node}")["node"] == f"node{node}"
        leave_free(cluster, 3, 20 * MIB)
        await_blocking(cluster, True)
        tag = blocked.publish("", "on3", b"waits")
        assert "disk" in blocked.connection.wait(0, "connection.blocked").reason
        publish_confirmed(other, "", "on2", range(16), SIZE)
        assert other.get("on3") is None
        assert publish_over_http(cluster, "on2") == 200
        with pytest.raises(ApiError, match="publishers are blocked"):
            publish_over_http(cluster, "on3")
        (data_dir(cluster, 3) / "filler").unlink()
        assert blocked.confirms([tag], timeout=TIMEOUT_S) == {tag: "ack"}
        blocked.connection.wait(0, "connection.unblocked")


@pytest.mark.suite("scenarios")
def test_exhausted_disk_holds_back_no_dead_letter_of_other_shards(tmp_path: Path) -> None:
    with cluster_on_small_disks(tmp_path / "cluster", 3, DISKS, {"cluster.replicas": 1}) as cluster:
        cluster.settle(replicas=1)
        channel, local = open_channel(cluster, 2), {"x-queue-leader-locator": "client-local"}
        channel.queue_declare("dead", arguments=local)
        channel.queue_declare("q", arguments={**local, "x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
        leave_free(cluster, 3, 2 * MIB)
        eventually(lambda: "dead letters for durable queues wait" in cluster.nodes[2].log, TIMEOUT_S, "the disk is exhausted")
        await_blocking(cluster, True)
        assert channel.routed("", "q")
        eventually(lambda: channel.exists("dead").message_count == 1, TIMEOUT_S, "the dead letter arrives")


def test_alarm_lasts_while_a_replica_has_no_room_to_catch_up(tmp_path: Path) -> None:
    with cluster_on_small_disks(tmp_path / "cluster", 3, DISKS) as cluster:
        cluster.settle()
        channel, full = open_channel(cluster, 2), cluster.nodes[2]
        channel.queue_declare("q")
        leave_free(cluster, 3, 20 * MIB)
        eventually(lambda: has_disk_alarm(cluster, 3), TIMEOUT_S, "the alarm is raised")
        publish_confirmed(channel, "", "q", range(48 * MIB // SIZE), SIZE)
        eventually(lambda: "no disk space to catch up" in full.log, TIMEOUT_S, "the replica refuses a snapshot")
        # This leaves room above the limit, but not for the backlog.
        filler = data_dir(cluster, 3) / "filler"
        os.truncate(filler, filler.stat().st_size - 56 * MIB)
        eventually(lambda: "its replicas need room to catch up" in doctor(cluster), TIMEOUT_S, "the doctor explains the alarm")
        assert "set_disk_free_limit" not in doctor(cluster)
        cluster.kill(1)
        eventually(lambda: "\nwarren_publishers_blocked 1\n" in cluster.nodes[1].metrics(), TIMEOUT_S, "publishers are blocked")


@pytest.mark.suite("scenarios")
def test_status_reports_a_quorum_that_waits_for_disk_space(tmp_path: Path) -> None:
    with cluster_on_small_disks(tmp_path / "cluster", 3, [1024 * MIB, 1024 * MIB, 96 * MIB]) as cluster:
        cluster.settle()
        cluster.kill(3)
        channel = open_channel(cluster, 2)
        channel.queue_declare("q")
        publish_confirmed(channel, "", "q", range(128 * MIB // SIZE), SIZE)
        cluster.start(3)
        eventually(lambda: "no disk space to catch up" in cluster.nodes[2].log, TIMEOUT_S, "the replica refuses a snapshot")
        cluster.kill(1)

        def status() -> str:
            return " ".join(warrenctl(cluster.nodes[1], "cluster", "status", status=None).stdout.split())

        eventually(lambda: "needs a replica that has no disk space" in status(), TIMEOUT_S, "the status names the cause")
        eventually(lambda: "\nwarren_publishers_blocked 1\n" in cluster.nodes[1].metrics(), TIMEOUT_S, "publishers are blocked")
        channel.publish("", "q", b"waits")
        assert "disk" in channel.connection.wait(0, "connection.blocked").reason
