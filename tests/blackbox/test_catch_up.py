"""Bulk data causes no election: a node catches up on a backlog under load, and very large messages are replicated.

WARREN_CATCH_UP_MIB sets the size of the backlog, and WARREN_LARGE_MESSAGE_MIB that of the messages.
"""

from __future__ import annotations

import os
import random
import time
from pathlib import Path
from typing import Any

import pytest

from amqp import Channel, Connection
from own import OwnCluster, own_cluster
from targets import eventually

MIB = 1 << 20
BACKLOG_MIB = int(os.environ.get("WARREN_CATCH_UP_MIB", "600"))
LARGE_MESSAGE_MIB = int(os.environ.get("WARREN_LARGE_MESSAGE_MIB", "128"))
BODY = random.Random(1).randbytes(256 << 10)
#: The resident memory of a node must stay below this, whatever the size of the backlog.
RESIDENT_BYTES_MAX = 768 * MIB

pytestmark = [pytest.mark.timed, pytest.mark.timeout(300 + BACKLOG_MIB // 2)]


def status(cluster: OwnCluster, node: int, queue: str) -> dict[str, Any]:
    return cluster.api(node).get("queues", "quorum", "/", queue, "status")


def terms(cluster: OwnCluster, node: int, queues: list[str]) -> list[tuple[str, int]]:
    """Returns the leader and term of the metadata group and of each queue's shard."""
    groups = [cluster.view(node), *(status(cluster, node, queue) for queue in queues)]
    return [(group["leader"], group["term"]) for group in groups]


def publish(channel: Channel, queues: list[str], body: bytes) -> None:
    tags = [channel.publish("", queue, body, properties={"delivery_mode": 2}) for queue in queues]
    assert set(channel.confirms(tags, timeout=60).values()) == {"ack"}


def peak_resident_bytes(pid: int) -> int:
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(fields["VmHWM"].split()[0]) << 10


def declare(cluster: OwnCluster, queues: list[str]) -> None:
    for queue in queues:
        cluster.api(1).put("queues", "/", queue, body={"durable": True, "arguments": {"x-queue-type": "quorum"}})
    cluster.settle()


def test_catching_up_under_load_causes_no_election(tmp_path: Path) -> None:
    with own_cluster(tmp_path) as cluster:
        declare(cluster, ["backlog"])
        leader = cluster.number_of(status(cluster, 1, "backlog")["leader"])
        lagging = next(node for node in cluster.all() if node not in (leader, cluster.leader(1)))
        before = terms(cluster, leader, ["backlog"])
        with Connection(cluster.amqp(leader), timeout=60) as connection:
            channel = connection.channel()
            channel.confirm_select()
            cluster.kill(lagging)
            for _ in range(BACKLOG_MIB // 4):
                publish(channel, ["backlog"] * 16, BODY)
            committed = status(cluster, leader, "backlog")["commit_index"]
            cluster.start_process(lagging)
            deadline = time.monotonic() + 60 + BACKLOG_MIB / 10
            while min(replica["last_index"] or 0 for replica in status(cluster, leader, "backlog")["replicas"]) <= committed:
                assert time.monotonic() < deadline, "the node has not caught up"
                publish(channel, ["backlog"] * 16, BODY[:4096])
        assert terms(cluster, leader, ["backlog"]) == before
        for node in cluster.all():
            assert peak_resident_bytes(cluster.pid(node)) < RESIDENT_BYTES_MAX, f"node {node}"


def test_large_messages_cause_no_election(tmp_path: Path) -> None:
    queues = [f"large{number}" for number in range(4)]
    with own_cluster(tmp_path, limits={"message_bytes_max": LARGE_MESSAGE_MIB * MIB}) as cluster:
        declare(cluster, queues)
        before = terms(cluster, 1, queues)
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            channel.confirm_select()
            for queue in queues:
                publish(channel, [queue], BODY * (4 * LARGE_MESSAGE_MIB))

        def is_replicated(queue: str) -> bool:
            shard = status(cluster, cluster.number_of(status(cluster, 1, queue)["leader"]), queue)
            return all((replica["last_index"] or 0) >= shard["commit_index"] for replica in shard["replicas"])

        eventually(lambda: all(map(is_replicated, queues)), 60, "every replica has the messages")
        assert terms(cluster, 1, queues) == before
