"""The stored data of streams: catching up, damaged files, a nearly full disk, and backups.

The nodes have small disks, which makes their logs small, so a few megabytes reach the chunk files.
"""

import os
import re
import shutil

import pytest

from amqp import Connection
from launcher import Cluster
from small_disks import MIB, body, cluster_on_small_disks, data_dir, has_disk_alarm, publish_confirmed
from targets import eventually

DISK_BYTES = 256 * MIB
SIZE = 8 << 10
STREAM = {"durable": True, "arguments": {"x-queue-type": "stream"}}
WRITTEN, PURGED = "rabbitmq_raft_log_last_written_index", "warren_shard_log_purged_index"
FIRST_ENTRIES_MAX = 10

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def publish(cluster, node, numbers):
    with Connection(cluster.amqp(node), timeout=60) as connection:
        channel = connection.channel()
        channel.confirm_select()
        publish_confirmed(channel, "", "s", numbers, SIZE)


def replay(cluster, node, numbers):
    """Asserts that the stream starts with these messages, each at the offset of its number."""
    with Connection(cluster.amqp(node), timeout=60) as connection:
        channel = connection.channel()
        channel.qos(64)
        channel.consume("s", arguments={"x-stream-offset": "first"})
        for number in numbers:
            delivery = channel.wait("basic.deliver", timeout=60)
            assert (delivery.headers["x-stream-offset"], delivery.body == body(number, SIZE)) == (number, True)
            channel.ack(delivery.delivery_tag)


def chunk_sizes(cluster, node, generation):
    return {path: path.stat().st_size for path in data_dir(cluster, node).glob(f"chunks/*/{generation}-*.chunk")}


def metric(cluster, node, name):
    return int(re.search(rf"^{name} (\d+)", cluster.nodes[node - 1].metrics(), re.MULTILINE)[1])


def leader(cluster, node):
    return cluster.api(node).get("queues", "/", "s")["leader"]


def member(cluster, node, name):
    return next(member for member in cluster.view(node)["members"] if member["name"] == name)


def test_returning_replica_keeps_its_chunks_and_a_torn_one_is_restored(tmp_path):
    before, missed = 10 * MIB // SIZE, 32 * MIB // SIZE
    with cluster_on_small_disks(tmp_path / "cluster", 3, DISK_BYTES) as cluster:
        cluster.settle()
        cluster.api(1).put("queues", "/", "s", body=STREAM)
        name = eventually(lambda: leader(cluster, 1), 30, "the stream has a leader")
        node = cluster.number_of(name)
        other = node % 3 + 1
        earlier = metric(cluster, node, WRITTEN)
        publish(cluster, other, range(before))
        # The metric is a sum over all shards, each of which starts with a few entries.
        last_index = metric(cluster, node, WRITTEN) - earlier + FIRST_ENTRIES_MAX

        cluster.kill(node)
        kept = min(chunk_sizes(cluster, node, 0), key=lambda path: path.stat().st_mtime_ns)
        survivors = [n for n in cluster.all() if n != node]
        eventually(lambda: all(metric(cluster, n, "warren_links") == 1 for n in survivors), 30, "the links to the node are down")
        publish(cluster, other, range(before, before + missed))
        eventually(lambda: all(metric(cluster, n, PURGED) > last_index for n in survivors), 60, "the entries that the node needs are purged")
        cluster.start(node)
        eventually(lambda: leader(cluster, other) == name, 120, "the node leads the stream again")
        replay(cluster, other, range(before + missed))
        assert chunk_sizes(cluster, node, 1), "no snapshot was needed"
        assert kept.exists()
        assert sum(chunk_sizes(cluster, node, 1).values()) < (before + missed) * SIZE - 3 * MIB

        identity = member(cluster, other, name)["node"]
        os.truncate(kept, kept.stat().st_size // 2)
        replay(cluster, other, range(before + missed))
        # A replay reads its own node's replica, and only its first batch comes from the leader.
        replay(cluster, node, range(before + missed))
        eventually(lambda: not kept.exists(), 60, "the chunk is replaced")
        assert member(cluster, other, name)["node"] == identity
        assert "quarantining unusable data" not in cluster.nodes[node - 1].log


def test_stream_is_refused_before_the_disk_alarm_and_queues_continue(tmp_path):
    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES) as cluster, Connection(cluster.amqp(1), timeout=60) as connection:
        cluster.api(1).put("queues", "/", "s", body=STREAM)
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare("q")
        # Leave the stream a few megabytes beyond the margin of 32 MiB.
        watermark = cluster.api(1).get("nodes", "node1")["disk_free_limit"]
        disk, filler = os.statvfs(data_dir(cluster, 1)), data_dir(cluster, 1) / "filler"
        with open(filler, "wb") as file:
            os.posix_fallocate(file.fileno(), 0, disk.f_bavail * disk.f_frsize - watermark - max(watermark, 32 * MIB) - 4 * MIB)

        def is_accepted(queue):
            return channel.publish_confirmed("", queue, bytes(64 << 10), timeout=60).outcome == "ack"

        accepted = next(count for count in range(DISK_BYTES >> 16) if not is_accepted("s"))
        assert is_accepted("q") and not has_disk_alarm(cluster, 1)
        assert channel.queue_declare("s", passive=True).message_count == accepted
        filler.unlink()
        eventually(lambda: is_accepted("s"), 30, "the stream accepts publishes again")


def test_backups_restore_the_definition_and_the_offsets(tmp_path):
    arguments = {"x-queue-type": "stream", "x-max-age": "7D", "x-stream-max-segment-size-bytes": 20_000}
    with Cluster(tmp_path / "cluster", 1) as cluster:
        api, data = cluster.api(1), cluster.nodes[0].folder / "data"
        api.put("queues", "/", "s", body={"durable": True, "arguments": arguments})
        publish(cluster, 1, range(10))
        definitions = api.get("definitions")
        cluster.stop(1)
        shutil.copytree(data, tmp_path / "backup", ignore=shutil.ignore_patterns("*.sock", "reserve"))
        cluster.start(1)

        api.delete("queues", "/", "s")
        api.post("definitions", body=definitions)
        queue = api.get("queues", "/", "s")
        assert (queue["type"], queue["arguments"]) == ("stream", arguments)

        cluster.stop(1)
        shutil.rmtree(data)
        shutil.copytree(tmp_path / "backup", data)
        cluster.start(1)
        publish(cluster, 1, range(10, 12))
        replay(cluster, 1, range(12))


def test_replay_is_served_by_the_local_replica(tmp_path):
    numbers = range(16 * MIB // SIZE)
    with cluster_on_small_disks(tmp_path / "cluster", 3, DISK_BYTES) as cluster:
        cluster.settle()
        cluster.api(1).put("queues", "/", "s", body=STREAM)
        node = cluster.number_of(eventually(lambda: leader(cluster, 1), 30, "the stream has a leader"))
        follower = node % 3 + 1
        publish(cluster, node, numbers)
        applied = "rabbitmq_raft_log_last_applied_index"
        eventually(lambda: metric(cluster, follower, applied) >= metric(cluster, node, applied), 60, "the follower has caught up")

        def received_bytes():
            links = re.findall(r"^warren_link_datagrams_received_bytes_total\S* (\d+)", cluster.nodes[follower - 1].metrics(), re.MULTILINE)
            return sum(map(int, links))

        before = received_bytes()
        replay(cluster, follower, numbers)
        assert 0 < received_bytes() - before < 4 * MIB
