"""In-memory queues page their backlogs to disk, and block no publisher."""

from __future__ import annotations

import re
import signal
from pathlib import Path

import pytest

from amqp import Channel, Connection
from launcher import TIMEOUT_S, Node
from programs import warrenctl
from small_disks import MIB, cluster_on_small_disks, consume_exactly, publish_confirmed
from targets import HOST, eventually

SIZE = 32 << 10
#: Four times the watermark.
BACKLOG = range(128 * MIB // SIZE)
CONFIG = {"limits.memory_watermark": "32MiB"}


def open_channel(node: Node) -> Channel:
    channel = Connection((HOST, node.amqp), timeout=TIMEOUT_S).channel()
    channel.confirm_select()
    return channel


def paged_bytes(node: Node) -> int:
    return int(re.findall(r"^warren_paged_bytes (\d+)$", node.metrics(), re.MULTILINE)[0])


def page_files(node: Node) -> list[Path]:
    return list(node.folder.glob("**/pages/*"))


@pytest.mark.parametrize("exclusive", [False, True])
def test_backlog_beyond_the_watermark_is_confirmed_and_drains_in_order(tmp_path: Path, exclusive: bool) -> None:
    with Node(tmp_path, CONFIG) as node:
        channel = open_channel(node)
        channel.queue_declare("q", durable=False, exclusive=exclusive)
        publish_confirmed(channel, "", "q", range(16), SIZE)
        assert not page_files(node), "a short queue never touches the disk"
        publish_confirmed(channel, "", "q", BACKLOG[16:], SIZE)
        assert paged_bytes(node) > 96 * MIB
        consume_exactly(channel, "q", BACKLOG, SIZE)
        eventually(lambda: paged_bytes(node) == 0 and not page_files(node), TIMEOUT_S, "the page files are deleted")


def test_fanout_is_paged_once_for_all_its_queues(tmp_path: Path) -> None:
    messages, queues = range(24 * MIB // SIZE), [f"q{number}" for number in range(40)]
    with Node(tmp_path, {**CONFIG, "limits.paging_bytes_max": "128MiB"}) as node:
        channel = open_channel(node)
        for queue in queues:
            channel.queue_declare(queue, durable=False)
            channel.queue_bind(queue, "amq.fanout")
        publish_confirmed(channel, "amq.fanout", "", messages, SIZE)
        assert paged_bytes(node) > 0 and "failed to page" not in node.log
        for queue in queues[1:]:
            channel.queue_purge(queue)
        consume_exactly(channel, queues[0], messages, SIZE)
        eventually(lambda: paged_bytes(node) == 0 and not page_files(node), TIMEOUT_S, "the page files are deleted")


def test_many_short_queues_are_paged(tmp_path: Path) -> None:
    queues = [f"q{number}" for number in range(400)]
    with Node(tmp_path, CONFIG) as node:
        channel = open_channel(node)
        for queue in queues:
            channel.queue_declare(queue, durable=False)
            publish_confirmed(channel, "", queue, range(4), SIZE)
        assert paged_bytes(node) > 16 * MIB
        for queue in queues[::50]:
            consume_exactly(channel, queue, range(4), SIZE)


def test_start_after_a_crash_discards_the_page_files(tmp_path: Path) -> None:
    with Node(tmp_path, CONFIG) as node:
        channel = open_channel(node)
        channel.queue_declare("q", durable=False)
        publish_confirmed(channel, "", "q", range(40 * MIB // SIZE), SIZE)
        node.stop(signal.SIGKILL)
        assert page_files(node)
        node.start()
        node.wait_ready()
        assert not page_files(node)


def test_memory_alarm_applies_beyond_the_paging_limit(tmp_path: Path) -> None:
    with Node(tmp_path, {**CONFIG, "limits.paging_bytes_max": "16MiB"}) as node:
        channel = open_channel(node)
        channel.queue_declare("q", durable=False)
        connection = channel.connection
        for _ in BACKLOG:
            channel.publish("", "q", bytes(SIZE))
            connection.pump_for(TIMEOUT_S, lambda: bool(connection.inbox[0] or connection.inbox[channel.number]))
            connection.inbox[channel.number].clear()
            if connection.inbox[0]:
                break
        assert "memory" in connection.wait(0, "connection.blocked").reason
        assert 0 < paged_bytes(node) <= 16 * MIB
        assert "limits.paging_bytes_max" in node.log


def test_paging_leaves_room_for_streams_and_the_doctor_names_its_queue(tmp_path: Path) -> None:
    with cluster_on_small_disks(tmp_path / "cluster", 1, 256 * MIB, {"limits.memory_watermark": "64MiB"}) as cluster:
        node = cluster.nodes[0]
        channel = open_channel(node)
        channel.queue_declare("forgotten", durable=False)
        channel.queue_declare("s", arguments={"x-queue-type": "stream"})
        while "failed to page" not in node.log:
            publish_confirmed(channel, "", "forgotten", range(16), SIZE)
        publish_confirmed(channel, "", "s", range(12 * MIB // SIZE), SIZE)
        node.api().put("nodes", node.name, "watermarks", body={"disk_free": {"bytes": 1 << 40}})
        report = " ".join(warrenctl(node, "doctor", status=None).stdout.split())
        assert "Largest queues: 'forgotten'" in report and "set_disk_free_limit 50000000" in report
