"""A replica that needs a snapshot, on disks that cannot hold a backlog twice.

The disks are small, which makes the logs small, so a few megabytes reach the chunk files.
"""

from __future__ import annotations

import contextlib
import re
from pathlib import Path
from typing import Iterator

import pytest

from amqp import Channel, Connection
from launcher import Cluster, Config
from small_disks import MIB, cluster_on_small_disks, consume_exactly, data_dir, has_disk_alarm, leave_free, publish_confirmed
from targets import eventually

DISK_BYTES = 256 * MIB
SIZE = 64 << 10
#: The number of messages in a MiB.
PER_MIB = MIB // SIZE

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


class Outage:
    """A cluster with the queue `q`, whose preferred leader `away` goes down and returns. Clients use the node `other`."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        cluster.settle()
        cluster.api(1).put("queues", "/", "q", body={"durable": True})
        self.away = cluster.number_of(eventually(lambda: self.leader(1), 30, "the queue has a leader"))
        self.other = self.away % 3 + 1

    def leader(self, node: int) -> str:
        return self.cluster.api(node).get("queues", "/", "q")["leader"]

    @contextlib.contextmanager
    def channel(self) -> Iterator[Channel]:
        with Connection(self.cluster.amqp(self.other), timeout=60) as connection:
            channel = connection.channel()
            channel.confirm_select()
            yield channel

    def publish(self, numbers: range) -> None:
        with self.channel() as channel:
            publish_confirmed(channel, "", "q", numbers, SIZE)

    def consume(self, numbers: range) -> None:
        with self.channel() as channel:
            consume_exactly(channel, "q", numbers, SIZE)

    def begin(self) -> None:
        self.cluster.kill(self.away)
        survivors = [node for node in self.cluster.nodes if node is not self.cluster.nodes[self.away - 1]]
        eventually(lambda: all(re.search("^warren_links 1$", node.metrics(), re.MULTILINE) for node in survivors), 30, "the links to the node are down")

    def limit_room(self, room: int) -> None:
        """Leaves the node that is away `room` bytes above its watermark."""
        watermark = self.cluster.api(self.other).get("nodes", f"node{self.other}")["disk_free_limit"]
        leave_free(self.cluster, self.away, watermark + room)

    def wait_until_caught_up(self) -> None:
        """Waits until the node leads again, so that consumers read its copy of the messages."""
        eventually(lambda: self.leader(self.other) == f"node{self.away}", 90, "the node leads the queue again")
        assert self.received_bytes() > 0, "no snapshot was needed"
        assert "storage failed" not in self.log()

    def received_bytes(self) -> int:
        """Returns the size of the chunks that came with the snapshot or after it."""
        return chunk_bytes(self.cluster, self.away, "1-*")

    def log(self) -> str:
        return self.cluster.nodes[self.away - 1].log


@contextlib.contextmanager
def outage_on_small_disks(folder: Path, config: Config | None = None) -> Iterator[Outage]:
    with cluster_on_small_disks(folder / "cluster", 3, DISK_BYTES, config) as cluster:
        yield Outage(cluster)


def chunk_bytes(cluster: Cluster, node: int, name: str = "*") -> int:
    total = 0
    for path in data_dir(cluster, node).glob(f"chunks/*/{name}.chunk"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_size
    return total


def test_returning_replica_frees_consumed_messages_and_copies_only_new_ones(tmp_path: Path) -> None:
    consumed, kept, end = 24 * PER_MIB, 32 * PER_MIB, 56 * PER_MIB
    with outage_on_small_disks(tmp_path) as outage:
        outage.publish(range(kept))
        outage.begin()
        with outage.channel() as channel:
            channel.qos(64)
            channel.consume("q")
            for _ in range(consumed):
                channel.ack(channel.wait("basic.deliver", timeout=60).delivery_tag)
            # The leader can change when the node is marked down, and a close would then requeue the last messages.
            api = outage.cluster.api(outage.other)
            eventually(lambda: api.get("queues", "/", "q")["messages"] == kept - consumed, 30, "the acknowledgements have arrived")
        outage.publish(range(kept, end))
        outage.limit_room(16 * MIB)
        outage.cluster.start(outage.away)
        outage.wait_until_caught_up()
        assert outage.received_bytes() < (end - consumed) * SIZE - 2 * MIB
        assert "disk alarm raised" not in outage.log()
        outage.consume(range(consumed, end))


@pytest.mark.timed
def test_replica_without_room_stays_behind_and_blocks_no_publisher(tmp_path: Path) -> None:
    backlog = range(48 * PER_MIB)
    with outage_on_small_disks(tmp_path) as outage:
        outage.begin()
        outage.publish(backlog)
        outage.limit_room(32 * MIB)
        outage.cluster.start(outage.away)
        eventually(lambda: "no disk space to catch up" in outage.log(), 60, "the node reports the shortage")
        assert outage.received_bytes() == 0 and not has_disk_alarm(outage.cluster, outage.away)
        outage.publish(range(len(backlog), len(backlog) + 1))
        (data_dir(outage.cluster, outage.away) / "filler").unlink()
        outage.wait_until_caught_up()
        outage.consume(range(len(backlog) + 1))


@pytest.mark.timed
def test_replica_that_the_quorum_needs_catches_up_below_the_watermark(tmp_path: Path) -> None:
    backlog = range(32 * PER_MIB)
    with outage_on_small_disks(tmp_path) as outage:
        outage.begin()
        outage.publish(backlog)
        outage.limit_room(16 * MIB)
        outage.cluster.start(outage.away)
        outage.cluster.kill(outage.other % 3 + 1)
        outage.wait_until_caught_up()
        outage.consume(backlog)
        eventually(lambda: not has_disk_alarm(outage.cluster, outage.away), 60, "the alarm clears")


@pytest.mark.timed
def test_sender_reclaims_space_during_slow_transfer(tmp_path: Path) -> None:
    backlog = range(40 * PER_MIB)
    with outage_on_small_disks(tmp_path, {"limits.snapshot_bytes_per_second": MIB}) as outage:
        outage.begin()
        outage.publish(backlog)
        sender = outage.cluster.number_of(outage.leader(outage.other))
        outage.cluster.start(outage.away)
        eventually(lambda: outage.received_bytes() > 0, 30, "the transfer begins")
        # The backlog passes through the queue four times, which is more than the disk could keep.
        outage.consume(backlog)
        for _ in range(4):
            outage.publish(backlog)
            outage.consume(backlog)
        assert "disk alarm raised" not in outage.cluster.nodes[sender - 1].log
        outage.publish(range(8 * PER_MIB))
        eventually(lambda: outage.leader(outage.other) == f"node{outage.away}", 120, "the node leads the queue again")
        outage.consume(range(8 * PER_MIB))
        eventually(lambda: all(chunk_bytes(outage.cluster, node) == 0 for node in outage.cluster.all()), 60, "all chunks are deleted")
