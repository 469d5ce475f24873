"""In-memory queues page their backlogs to disk, and block no publisher."""

from __future__ import annotations

import re
import signal
from pathlib import Path

import pytest

from amqp import Channel, Connection
from launcher import TIMEOUT_S, Node
from small_disks import MIB, consume_exactly, publish_confirmed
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
