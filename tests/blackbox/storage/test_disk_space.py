"""Disk space with a backlog: fanout, the disk alarm, the reserve, and the return of space."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import pytest

from amqp import Connection, Deadline
from small_disks import MIB, body, cluster_on_small_disks, consume_exactly, data_dir, has_disk_alarm, idle_bytes_max, publish_confirmed, used_bytes
from targets import eventually

DISK_BYTES = 256 * MIB
SIZE = 128 << 10
SHARDS = 12

pytestmark = pytest.mark.slow


def fill_disk(file: Path) -> None:
    """Allocates all free space at once, as another program on the volume might."""
    with open(file, "wb") as filler, contextlib.suppress(OSError):
        disk = os.statvfs(file)
        os.posix_fallocate(filler.fileno(), 0, disk.f_bavail * disk.f_frsize)


def test_backlog_fills_disk_and_space_returns(tmp_path: Path) -> None:
    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES) as cluster:
        # One copy per queue would take 720 MiB.
        queues, fanned_out = [f"fan{number}" for number in range(120)], range(6 * MIB // SIZE)
        with Connection(cluster.amqp(1), timeout=30) as connection:
            channel = connection.channel()
            channel.confirm_select()
            channel.queue_declare("backlog")
            for queue in queues:
                channel.queue_declare(queue)
                channel.queue_bind(queue, "amq.fanout")
            publish_confirmed(channel, "amq.fanout", "", fanned_out, SIZE)
        assert used_bytes(cluster, 1) < 2 * SHARDS * len(fanned_out) * SIZE + idle_bytes_max(DISK_BYTES)

        # A publisher runs into the alarm, not into a full disk.
        publisher = Connection(cluster.amqp(1), timeout=30)
        channel = publisher.channel()
        channel.confirm_select()
        for number in range(DISK_BYTES // SIZE):
            try:
                assert channel.publish_confirmed("", "backlog", body(number, SIZE), timeout=2).outcome == "ack"
            except Deadline:
                break
        assert has_disk_alarm(cluster, 1), cluster.nodes[0].log
        publisher.drop()
        assert "storage failed" not in cluster.nodes[0].log

        # With no byte free, the node still starts, delivers, purges and deletes.
        cluster.kill(1)
        fill_disk(data_dir(cluster, 1) / "filler")
        assert used_bytes(cluster, 1) == DISK_BYTES
        cluster.start(1)
        eventually(lambda: has_disk_alarm(cluster, 1), 10, "the alarm is raised")
        with Connection(cluster.amqp(1), timeout=30) as connection:
            channel = connection.channel()
            consume_exactly(channel, queues[0], fanned_out, SIZE)
            assert channel.get("backlog").body == body(0, SIZE)
            assert channel.queue_purge("backlog").message_count >= number - 1
            for queue in queues:
                channel.queue_delete(queue)

        eventually(lambda: not has_disk_alarm(cluster, 1), 60, "the alarm clears")
        (data_dir(cluster, 1) / "filler").unlink()
        eventually(lambda: used_bytes(cluster, 1) <= idle_bytes_max(DISK_BYTES), 60, "the space returns")
        eventually((data_dir(cluster, 1) / "reserve").exists, 10, "the reserve is restored")
        with Connection(cluster.amqp(1), timeout=30) as connection:
            channel = connection.channel()
            channel.confirm_select()
            publish_confirmed(channel, "", "backlog", range(1), SIZE)
        assert "storage failed" not in cluster.nodes[0].log
