"""Soak tests on small disks: a backlog of ten times the memory watermark, fanout, a restart midway, then a drain.

The second test fills the disks to 70 %, so no node could hold its data twice. It adds streams and flipped bits.

WARREN_SOAK_SCALE multiplies the backlog, the watermark and the disks. The disks are in memory, and take about 3 GB at the default of 1.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import pytest

from amqp import Channel, Connection
from launcher import Cluster
from replicated import declare_by_name
from small_disks import MIB, body, cluster_on_small_disks, consume_exactly, data_dir, has_disk_alarm, idle_bytes_max, publish_confirmed, used_bytes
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
STREAMS = [f"stream{number}" for number in range(3)]
#: The messages that each queue and stream receives per round of the second test. A round takes about a hundredth of a disk.
PER_ROUND = max(DISK_BYTES // 100 // (len(DIRECT) + SHARDS + len(STREAMS)) // SIZE, 1)
#: Streams number their bodies from here, so that a search of the chunk files cannot find a queue's message instead.
FIRST_OF_STREAMS = 1 << 32

pytestmark = [pytest.mark.suite("soak"), pytest.mark.slow, pytest.mark.timeout(600 + 1200 * SCALE)]

#: The leader and term of the metadata group and of each queue's shard.
Terms = dict[str, tuple[str, int]]


def terms(cluster: Cluster) -> Terms:
    groups = {queue: cluster.api(1).get("queues", "quorum", "/", queue, "status") for queue in DIRECT + FANOUT}
    return {name: (group["leader"], group["term"]) for name, group in {**groups, "metadata": cluster.view(1)}.items()}


def has_caught_up(cluster: Cluster, leaders: Terms) -> bool:
    """Whether each shard is led by the same node as in `leaders`, and all its replicas have the committed entries."""
    for queue in DIRECT + FANOUT:
        leader = leaders[queue][0]
        status = cluster.api(cluster.number_of(leader)).get("queues", "quorum", "/", queue, "status")
        assert status["leader"] == leader, status
        assert all((replica["last_index"] or 0) >= status["commit_index"] for replica in status["replicas"]), status
    return True


def set_watermark(cluster: Cluster, node: int) -> None:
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
            declare_by_name(cluster.api(1), queue, {"x-queue-type": "quorum"})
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


def rounds(first: int, end: int) -> range:
    return range(first * PER_ROUND, end * PER_ROUND)


def stream_numbers(stream: str, numbers: range) -> range:
    first = FIRST_OF_STREAMS * (1 + STREAMS.index(stream))
    return range(first + numbers.start, first + numbers.stop)


def publish_to_queues(channel: Channel, numbers: range) -> None:
    for queue in DIRECT:
        publish_confirmed(channel, "", queue, numbers, SIZE)
    publish_confirmed(channel, "amq.fanout", "", numbers, SIZE)


def expect_deliveries(channel: Channel, queue: str, numbers: range, arguments: dict[str, str] | None = None) -> None:
    """Consumes and acknowledges the bodies with these numbers, and leaves later ones in the queue."""
    channel.qos(64)
    channel.consume(queue, arguments=arguments)
    for number in numbers:
        delivery = channel.wait("basic.deliver", timeout=60)
        is_intact = delivery.body == body(number, SIZE)
        assert is_intact, f"message {number} of {queue} is missing or wrong"
        channel.ack(delivery.delivery_tag)
    channel.close()


def flip_bit_in_stream(cluster: Cluster, node: int, stream: str) -> None:
    """Damages the node's copy of the first message of a stream."""
    message = body(stream_numbers(stream, rounds(0, 1))[0], SIZE)
    for path in data_dir(cluster, node).glob("chunks/*/*.chunk"):
        with contextlib.suppress(FileNotFoundError), open(path, "r+b") as file:
            contents = file.read()
            # A block's checksum may divide one of the two slices.
            at = max(contents.find(message[:32]), contents.find(message[32:64]))
            if at >= 0:
                os.pwrite(file.fileno(), bytes([contents[at] ^ 1]), at)
                return
    raise AssertionError(f"node {node} has no chunk file with the first message of {stream}")


def test_backlog_and_streams_survive_restart_and_flipped_bits_on_crowded_disks(tmp_path: Path) -> None:
    limits = {"limits.disk_free_bytes_min": DISK_BYTES // 25}
    with cluster_on_small_disks(tmp_path / "cluster", 3, DISK_BYTES, limits) as cluster, Connection(cluster.amqp(1), timeout=60) as connection:
        channel = connection.channel()
        channel.confirm_select()
        for queue in DIRECT + FANOUT + STREAMS:
            declare_by_name(cluster.api(1), queue, {"x-queue-type": "stream" if queue in STREAMS else "quorum"})
        for queue in FANOUT:
            channel.queue_bind(queue, "amq.fanout")
        for node in cluster.all():
            set_watermark(cluster, node)
        cluster.settle()
        at_start = terms(cluster)

        filled = 0
        while min(used_bytes(cluster, node) for node in cluster.all()) < 0.7 * DISK_BYTES:
            publish_to_queues(channel, rounds(filled, filled + 1))
            for stream in STREAMS:
                publish_confirmed(channel, "", stream, stream_numbers(stream, rounds(filled, filled + 1)), SIZE)
            filled += 1

        # The node returns to queues in which most messages are new, and has no room for both.
        cluster.kill(RESTARTED)
        replaced = filled * 3 // 4
        for queue in DIRECT + FANOUT:
            expect_deliveries(connection.channel(), queue, rounds(0, replaced))
        for number in range(filled, filled + replaced):
            publish_to_queues(channel, rounds(number, number + 1))
        for node, stream in zip(cluster.all(), STREAMS, strict=True):
            flip_bit_in_stream(cluster, node, stream)
        cluster.start(RESTARTED)
        set_watermark(cluster, RESTARTED)
        eventually(lambda: has_caught_up(cluster, at_start), 120 + 120 * SCALE, "the restarted node catches up and leads again")

        # Each node reads a stream from its own replica, and so finds its flipped bit.
        for node, stream in zip(cluster.all(), STREAMS, strict=True):
            with Connection(cluster.amqp(node), timeout=60) as reader:
                expect_deliveries(reader.channel(), stream, stream_numbers(stream, rounds(0, filled)), {"x-stream-offset": "first"})
            channel.queue_delete(stream)
        for queue in DIRECT + FANOUT:
            consume_exactly(connection.channel(), queue, rounds(replaced, filled + replaced), SIZE)
        limit = idle_bytes_max(DISK_BYTES)
        eventually(lambda: all(used_bytes(cluster, node) <= limit for node in cluster.all()), 60, "the space returns on every node")
        for node in cluster.nodes:
            assert "storage failed" not in node.log and "quarantining" not in node.log, node.name
        assert "disk alarm raised" not in cluster.nodes[RESTARTED - 1].log
