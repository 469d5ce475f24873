"""Damaged log entries of which no replica has a copy: only their messages are lost, and the shard keeps delivering and reclaiming."""

import itertools
import json
import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from amqp import Connection, ConnectionClosed
from chunks import DISK_BYTES, FAST_SCRUB, NO_SCRUB, SIZE, drain, fill, findings, flip, leader, metric
from launcher import Cluster
from programs import warrenctl
from small_disks import MIB, body, cluster_on_small_disks, data_dir, publish_confirmed
from targets import eventually

SMALL = 100

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def damage_entry(cluster, node, message):
    """Flips a bit in every copy of a message in the node's log."""
    places = [(path, at) for path in data_dir(cluster, node).glob("raft-log/*.segment") if (at := path.read_bytes().find(message)) >= 0]
    assert places
    for place in places:
        flip(*place)


def publish_singly(channel, queue, numbers):
    for number in numbers:
        publish_confirmed(channel, "", queue, [number], SMALL)


def take_all(cluster, node, queue):
    """Returns the number and the redelivered flag of each small message in a queue."""
    numbers = {body(number, SMALL): number for number in range(100)}

    def drain_queue():
        with Connection(cluster.amqp(node), timeout=60) as connection:
            return [(numbers[message.body], message.redelivered) for message in connection.channel().drain(queue)]

    try:
        return drain_queue()
    except ConnectionClosed as closed:
        # A node is healthy before it has replayed a shard, which closes the connections that wait for it.
        assert "recovered" in str(closed)
        return drain_queue()


def chunk_bytes(cluster):
    return sum(path.stat().st_size for path in data_dir(cluster, 1).glob("chunks/*/*.chunk"))


def raft_metric(cluster, name):
    return int(re.search(rf"^rabbitmq_raft_log_{name}\S* (\d+)", cluster.nodes[0].metrics(), re.MULTILINE)[1])


def test_single_node_starts_without_entries_that_it_has_yet_to_apply(tmp_path):
    with Cluster(tmp_path / "cluster", 1) as cluster:
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            channel.confirm_select()
            channel.queue_declare("q", durable=True)
            channel.queue_declare("s", durable=True, arguments={"x-queue-type": "stream"})
            publish_singly(channel, "q", range(10))
            # Without message 3, the acknowledgement of message 4 names the position of message 5.
            for _ in range(5):
                channel.ack(channel.get("q", no_ack=False).delivery_tag)
            publish_singly(channel, "q", [10])
            publish_singly(channel, "s", range(50, 55))
        cluster.kill(1)
        for number in (3, 50, 54):
            damage_entry(cluster, 1, body(number, SMALL))
        cluster.start(1)
        eventually(lambda: metric(cluster, 1, "log_entries_quarantined") == 3, 30, "the loss is reported")
        assert "quarantined damaged log entries" in findings(cluster, 1)["messages-set-aside"]
        notes = [json.loads(path.read_text()) for path in data_dir(cluster, 1).glob("chunks/set-aside/log-*.json")]
        assert sum(len(note["indexes"]) for note in notes) == 3
        eventually(lambda: metric(cluster, 1, "log_entries_damaged") == 0, 60, "the entries are purged")

        cluster.kill(1)
        cluster.start(1)
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            channel.confirm_select()
            publish_singly(channel, "q", [11])
            publish_singly(channel, "s", [55])
            channel.qos(10)
            channel.consume("s", arguments={"x-stream-offset": "first"})
            assert [message.body for message in channel.deliveries(4)] == [body(number, SMALL) for number in (51, 52, 53, 55)]
        assert take_all(cluster, 1, "q") == [(number, number < 11) for number in range(4, 12)]


@pytest.mark.timed
def test_restored_messages_displace_none_from_a_queue_with_a_length_limit(tmp_path):
    with Cluster(tmp_path / "cluster", 1) as cluster:
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            channel.confirm_select()
            channel.queue_declare("q", durable=True, arguments={"x-max-length": 3})
            publish_singly(channel, "q", [0])
            channel.get("q", no_ack=False)
            for number in range(1, 10):
                publish_singly(channel, "q", [number])
                channel.ack(channel.get("q", no_ack=False).delivery_tag)
            publish_singly(channel, "q", [10, 11])
        cluster.kill(1)
        damage_entry(cluster, 1, body(1, SMALL))
        cluster.start(1)
        assert [number for number, _ in take_all(cluster, 1, "q")] == [9, 10, 11]
        fill(cluster, "parked", numbers=[])
        warrenctl(cluster.nodes[0], "queue", "parked", "q", "--move-to", "parked", "--yes")
        assert [number for number, _ in take_all(cluster, 1, "parked")] == [0, *range(2, 9)]


@pytest.mark.timed
def test_history_keeps_its_newest_messages_after_a_lost_entry(tmp_path):
    with Cluster(tmp_path / "cluster", 1) as cluster:
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            channel.confirm_select()
            channel.exchange_declare("news", "x-recent-history", durable=True, arguments={"x-recent-history-length": 3})
            for number in range(10):
                publish_confirmed(channel, "news", "", [number], SMALL)
        cluster.kill(1)
        damage_entry(cluster, 1, body(1, SMALL))
        cluster.start(1)
        eventually(lambda: metric(cluster, 1, "log_entries_quarantined") == 1, 30, "the loss is reported")
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            channel.queue_declare("late", durable=True)
            channel.queue_bind("late", "news")
        assert [number for number, _ in take_all(cluster, 1, "late")] == [7, 8, 9]


@pytest.mark.timed
def test_quiet_sole_replica_checkpoints_so_that_damage_undoes_no_acknowledgement(tmp_path):
    with Cluster(tmp_path / "cluster", 1) as cluster:
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            channel.confirm_select()
            channel.queue_declare("q", durable=True)
            publish_singly(channel, "q", range(10))
            for _ in range(5):
                channel.ack(channel.get("q", no_ack=False).delivery_tag)
            publish_singly(channel, "q", [10])
        written = raft_metric(cluster, "last_written_index")
        eventually(lambda: raft_metric(cluster, "snapshot_index") >= written, 90, "the shard has a checkpoint")
        cluster.kill(1)
        damage_entry(cluster, 1, body(3, SMALL))
        cluster.start(1)
        assert [number for number, _ in take_all(cluster, 1, "q")] == list(range(5, 11))
        assert metric(cluster, 1, "log_entries_quarantined") == 0


@pytest.mark.timed
def test_message_in_damaged_entry_that_opening_reads_is_quarantined(tmp_path):
    """openraft reads some applied entries when it opens a log. If that fails, it takes them all for purged."""
    count = 110
    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES, NO_SCRUB) as cluster:
        fill(cluster, "q", numbers=[0])
        fill(cluster, "q", numbers=range(1, count))
        eventually(lambda: metric(cluster, 1, "shard_log_purged_index") > 0, 30, "the shard has a checkpoint")
        cluster.stop(1)
        damage_entry(cluster, 1, body(0, SIZE))
        cluster.start(1)
        drain(cluster, 1, "q", range(1, count))


@pytest.mark.timed
def test_connections_on_other_nodes_are_closed_when_a_sole_replica_loses_an_entry(tmp_path):
    with Cluster(tmp_path / "cluster", 3) as cluster:
        cluster.settle()
        warrenctl(cluster.nodes[0], "ring", "set", "replicas", "1", "--yes")
        cluster.settle(1)
        fill(cluster, "q", numbers=[])
        holder = leader(cluster, "q")
        other = holder % 3 + 1
        with Connection(cluster.amqp(other), timeout=60) as connection:
            channel = connection.channel()
            channel.confirm_select()
            publish_singly(channel, "q", range(3))
            cluster.kill(holder)
            # The replica would wait for this batch, and ignore all later ones of the connection.
            damage_entry(cluster, holder, body(2, SMALL))
            cluster.start(holder)
            with pytest.raises(ConnectionClosed, match="recovered"):
                publish_singly(channel, "q", [3])
        assert [number for number, _ in take_all(cluster, other, "q")] == [0, 1]


@pytest.mark.timed
def test_closing_connection_sends_no_ack_to_a_replica_that_has_lost_an_entry(tmp_path):
    with cluster_on_small_disks(tmp_path / "cluster", 3, DISK_BYTES, {"limits.unroutable_wait_ms": 30_000}) as cluster:
        cluster.settle()
        warrenctl(cluster.nodes[0], "ring", "set", "replicas", "1", "--yes")
        cluster.settle(1)
        fill(cluster, "q", numbers=[])
        holder = leader(cluster, "q")
        other = holder % 3 + 1
        with Connection(cluster.amqp(other), timeout=60) as connection:
            channel = connection.channel()
            channel.confirm_select()
            publish_singly(channel, "q", range(4))
        with Connection(cluster.amqp(other), timeout=60) as connection:
            channel = connection.channel()
            tags = [channel.get("q", no_ack=False).delivery_tag for _ in range(2)]
            cluster.kill(holder)
            # Without message 0, this names the position of message 2. The client then reads nothing,
            # so it does not respond to connection.close.
            channel.ack(tags[1])
            damage_entry(cluster, holder, body(0, SMALL))
            cluster.start(holder)
            assert [number for number, _ in take_all(cluster, other, "q")] == [1, 2, 3]


@pytest.mark.timed
def test_move_removes_no_message_from_a_replica_that_has_lost_an_entry(tmp_path):
    with Cluster(tmp_path / "cluster", 3) as cluster, ThreadPoolExecutor(1) as pool:
        cluster.settle()
        warrenctl(cluster.nodes[0], "ring", "set", "replicas", "1", "--yes")
        cluster.settle(1)
        holders, numbers = {}, itertools.count()
        while len(holders) < 2:
            name = f"q{next(numbers)}"
            fill(cluster, name, numbers=[])
            holders.setdefault(leader(cluster, name), name)
        (holder, source), (paused, target) = holders.items()
        other = 6 - holder - paused
        with Connection(cluster.amqp(other), timeout=60) as connection:
            channel = connection.channel()
            channel.confirm_select()
            publish_singly(channel, source, range(4))
        # The move has read two messages, and waits for its target while the source's node fails.
        os.kill(cluster.pid(paused), signal.SIGSTOP)
        move = pool.submit(warrenctl, cluster.nodes[other - 1], "message", "move", source, target, "--count", "2", status=None)
        with pytest.raises(TimeoutError):
            move.result(timeout=0.5)
        cluster.kill(holder)
        os.kill(cluster.pid(paused), signal.SIGCONT)
        damage_entry(cluster, holder, body(0, SMALL))
        cluster.start(holder)
        move.result()
        found = [number for queue in (target, source) for number, _ in take_all(cluster, other, queue)]
        assert set(found) >= {1, 2, 3}


@pytest.mark.timed
@pytest.mark.parametrize("is_cached", [True, False])
def test_unacked_message_in_damaged_entry_does_not_keep_the_log(tmp_path, is_cached):
    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES, FAST_SCRUB if is_cached else NO_SCRUB) as cluster:
        # Enough for a checkpoint, but too few to leave the log. The restart empties the caches.
        fill(cluster, "q", numbers=[0])
        fill(cluster, "q", numbers=range(1, 110))
        eventually(lambda: metric(cluster, 1, "shard_log_purged_index") > 0, 30, "the shard has a checkpoint")
        cluster.stop(1)
        cluster.start(1)
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            # A queue without consumers drops the records that it has in memory.
            if is_cached:
                channel.qos(1)
                channel.consume("q")
                channel.wait("basic.deliver")
            else:
                channel.get("q", no_ack=False)
                eventually(lambda: cluster.api(1).get("queues", "/", "q")["memory"] < SIZE, 30, "the record leaves the cache")
            damage_entry(cluster, 1, body(0, SIZE))
            beyond_limit, count = 24 * MIB // SIZE, 36 * MIB // SIZE
            fill(cluster, "q", numbers=range(110, beyond_limit))
            if is_cached:
                eventually(lambda: "stored messages are damaged" in cluster.nodes[0].log and metric(cluster, 1, "message_sources_damaged") == 0, 60, "the message is repaired")
            else:
                eventually(lambda: metric(cluster, 1, "messages_quarantined") == 1, 60, "the message is quarantined")
            # Messages leave the log at a checkpoint, which needs further entries.
            fill(cluster, "q", numbers=range(beyond_limit, count))
            eventually(lambda: chunk_bytes(cluster) > 12 * MIB and metric(cluster, 1, "message_sources_damaged") == 0, 60, "the messages leave the log")
        assert "stored messages are damaged" in cluster.nodes[0].log
        drain(cluster, 1, "q", range(0 if is_cached else 1, count))
        eventually(lambda: metric(cluster, 1, "messages_quarantined") == (0 if is_cached else 1), 30, "only a lost message is reported")
