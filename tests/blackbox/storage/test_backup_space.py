"""Backups within the disk budget: a stalled backup fills no node's disk, and a restore waits for room."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from backups import await_exit, await_line, confirming, create, restore, started
from launcher import Node
from programs import warrenctl
from small_disks import MIB, cluster_on_small_disks, consume_exactly, data_dir, has_disk_alarm, idle_bytes_max, leave_free, publish_confirmed, small_disk, used_bytes
from targets import eventually

DISK_BYTES = 256 * MIB
SIZE = MIB // 4

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.mark.suite("scenarios")
def test_stalled_backup_does_not_fill_the_disk(tmp_path: Path) -> None:
    backlog, backup = range(48 * MIB // SIZE), tmp_path / "backup"
    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES, {"limits.snapshot_bytes_per_second": 8 * MIB}) as cluster, confirming(cluster.nodes[0]) as channel:
        channel.queue_declare("q")
        publish_confirmed(channel, "", "q", backlog, SIZE)
        with started(cluster.nodes, "backup", "create", backup) as process:
            await_line(process, "copying")
            process.send_signal(signal.SIGSTOP)
            consume_exactly(channel, "q", backlog, SIZE)
            for _ in range(2 * DISK_BYTES // (32 * SIZE)):
                publish_confirmed(channel, "", "q", range(32), SIZE)
                consume_exactly(channel, "q", range(32), SIZE)
            eventually(lambda: used_bytes(cluster, 1) <= idle_bytes_max(DISK_BYTES), 120, "the space returns")
        assert "storage failed" not in cluster.nodes[0].log
    assert "manifest.json is missing" in warrenctl(None, "backup", "verify", backup, status=65).stderr


@pytest.mark.suite("scenarios")
def test_restore_larger_than_the_disk_waits_for_consumers(tmp_path: Path) -> None:
    backlog, backup = range(DISK_BYTES // SIZE), tmp_path / "backup"
    with Node(tmp_path / "source") as source, confirming(source) as channel:
        channel.queue_declare("q")
        publish_confirmed(channel, "", "q", backlog, SIZE)
        create(source, backup)
    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES) as cluster, started(cluster.nodes, "backup", "restore", backup, "--append", "--yes") as process:
        await_line(process, "waiting for")
        with confirming(cluster.nodes[0]) as channel:
            consume_exactly(channel, "q", backlog, SIZE)
        await_exit(process)
        assert "storage failed" not in cluster.nodes[0].log


@pytest.mark.suite("scenarios")
def test_restore_that_does_not_fit_blocks_no_other_queue(tmp_path: Path) -> None:
    backlog, backup = range(160 * MIB // SIZE), tmp_path / "backup"
    with Node(tmp_path / "source") as source, confirming(source) as channel:
        channel.queue_declare("q")
        publish_confirmed(channel, "", "q", backlog, SIZE)
        create(source, backup)
    with cluster_on_small_disks(tmp_path / "cluster", 1, 2 * DISK_BYTES) as cluster, confirming(cluster.nodes[0]) as channel:
        channel.queue_declare("other")
        leave_free(cluster, 1, 128 * MIB)
        with started(cluster.nodes, "backup", "restore", backup, "--yes") as process:
            await_line(process, "waiting for")
            assert not has_disk_alarm(cluster, 1)
            publish_confirmed(channel, "", "other", range(16), SIZE)
            (data_dir(cluster, 1) / "filler").unlink()
            await_exit(process)
        consume_exactly(channel, "q", backlog, SIZE)


def test_backup_that_does_not_fit_leaves_no_files(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", MIB) as disk, Node(tmp_path / "node") as node, confirming(node) as channel:
        channel.queue_declare("q")
        publish_confirmed(channel, "", "q", range(8), SIZE)
        assert "No space left" in warrenctl(node, "backup", "create", disk / "backup", status=74).stderr
        assert not list((disk / "backup").iterdir())
        restore(node, disk / "backup", status=65)
