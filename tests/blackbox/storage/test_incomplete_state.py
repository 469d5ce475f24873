"""A node whose state store has lost files resyncs from its peers, or refuses to start if it has none."""

import os
import struct
from collections.abc import Callable
from pathlib import Path

import pytest

from amqp import Connection
from launcher import Cluster, Node
from programs import warrenctl
from targets import eventually
from test_damage import all_there, filled, identity, restored

RUNS = 3
QUEUES_PER_RUN = 4


def newest(data: Path, pattern: str) -> Path:
    return max(data.glob(pattern))


def truncate(file: Path) -> None:
    os.truncate(file, file.stat().st_size * 85 // 100)


def delete_all(data: Path, *patterns: str) -> None:
    for pattern in patterns:
        for file in data.glob(pattern):
            file.unlink()


def truncate_manifest_and_delete_watermark(data: Path) -> None:
    """Leaves only the checksum of the stored routing table to notice the loss."""
    truncate(newest(data, "MANIFEST-*"))
    delete_all(data, "state-synced-mark")


DAMAGES: dict[str, Callable[[Path], None]] = {
    "truncated-manifest": lambda data: truncate(newest(data, "MANIFEST-*")),
    "no-manifest": lambda data: delete_all(data, "MANIFEST-*"),
    "no-current": lambda data: delete_all(data, "CURRENT"),
    "truncated-table-file": lambda data: truncate(newest(data, "*.sst")),
    "no-write-ahead-log": lambda data: delete_all(data, "*.log"),
    "no-state-store": lambda data: delete_all(data, "MANIFEST-*", "CURRENT", "*.sst", "*.log", "state-synced-mark"),
    "no-raft-logs": lambda data: delete_all(data, "raft-log/*"),
    "truncated-manifest-without-watermark": truncate_manifest_and_delete_watermark,
}


def bind_across_restarts(cluster: Cluster, number: int) -> list[str]:
    """Binds queues to amq.fanout in several runs of a node, so that they are in different files. Leaves the node stopped."""
    queues = []
    for run in range(RUNS):
        if run:
            cluster.start(number)
        with Connection(cluster.amqp(number), timeout=30) as connection:
            channel = connection.channel()
            for queue in (f"q{run}.{index}" for index in range(QUEUES_PER_RUN)):
                channel.queue_declare(queue)
                channel.queue_bind(queue, "amq.fanout", "")
                queues.append(queue)
        cluster.nodes[number - 1].stop()
    return queues


def damage_shard_votes(data: Path) -> None:
    """Flips a bit in every stored vote of the first shard. The format of a frame is that of `storage-log`."""
    item = struct.pack("<BQH", 4, 1, 4) + b"vote"
    for segment in data.glob("raft-log/*.segment"):
        stored = bytearray(segment.read_bytes())
        at = 48
        while stored[at : at + 4] == b"\xd7Wf\xa3":
            table_bytes, body_bytes = struct.unpack_from("<I4xQ", stored, at + 24)
            body = at + 40 + table_bytes
            if item in stored[at:body]:
                stored[body + record_offset(stored[at + 40 : body], item) + 12] ^= 1
            at = body + body_bytes
        segment.write_bytes(stored)


def record_offset(table: bytearray, item: bytes) -> int:
    """Returns the offset in a frame's body of the last record whose table item starts with `item`."""
    at = offset = found = 0
    while at < len(table):
        found = offset if table.startswith(item, at) else found
        kind, at = table[at], at + 9
        if kind in (1, 6):
            (count,) = struct.unpack_from("<I", table, at + 8)
            offset, at = offset + sum(struct.unpack_from(f"<{count}I", table, at + 12)), at + 12 + 4 * count
        elif kind == 4:
            at += 2 + struct.unpack_from("<H", table, at)[0]
            offset, at = offset + struct.unpack_from("<I", table, at)[0], at + 4
        else:
            at += 16 if kind == 5 else 8
    return found


def checks_found(node: Node) -> set[str]:
    return {finding["check"] for finding in node.api().get("doctor")["findings"]}


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["truncated-manifest", *(pytest.param(name, marks=pytest.mark.timed) for name in list(DAMAGES)[1:])])
def test_node_with_incomplete_files_resyncs_and_routes_to_all_queues(tmp_path: Path, damage: str) -> None:
    with Cluster(tmp_path / "cluster") as cluster:
        peer, node, _ = cluster.nodes
        data, before = node.folder / "data", identity(cluster, 2)
        cluster.settle()
        queues = bind_across_restarts(cluster, 2)
        DAMAGES[damage](data)
        cluster.start(2)
        assert "quarantining unusable data" in node.log
        restored(cluster, 2, before)
        with Connection(cluster.amqp(2), timeout=30) as connection:
            channel = connection.channel()
            channel.confirm_select()
            assert channel.publish_confirmed("amq.fanout", "", b"m").outcome == "ack"
            assert {queue: channel.bodies(queue) for queue in queues} == {queue: [b"m"] for queue in queues}

        assert "corrupt" in (data / "damaged" / "reason.txt").read_text()
        eventually(lambda: "data-quarantined" in checks_found(peer), 60, "the peer reports the quarantine")
        assert "\nwarren_data_quarantined 1\n" in node.metrics()
        (data / "damaged").rename(tmp_path / "damaged")
        eventually(lambda: "data-quarantined" not in checks_found(peer), 60, "the finding is gone")


@pytest.mark.slow
def test_single_node_with_truncated_manifest_refuses_to_start_and_keeps_its_files(tmp_path: Path) -> None:
    with Cluster(tmp_path / "cluster", 1) as cluster:
        (node,) = cluster.nodes
        data = node.folder / "data"
        bind_across_restarts(cluster, 1)
        table_files = set(data.glob("*.sst"))
        DAMAGES["truncated-manifest"](data)
        for attempt in (1, 2):
            node.start()
            assert node.process.wait(30) == 69
            assert node.log.count("refusing to start with incomplete data") == attempt
        assert set(data.glob("*.sst")) == table_files


@pytest.mark.slow
@pytest.mark.timed
def test_node_that_cannot_start_keeps_its_files_while_a_peer_is_down(tmp_path: Path) -> None:
    with Cluster(tmp_path / "cluster") as cluster:
        node = cluster.nodes[2]
        data, before = node.folder / "data", identity(cluster, 3)
        filled(cluster)
        cluster.kill(2, 3)
        DAMAGES["no-current"](data)
        node.start()
        eventually(lambda: "keeping the data in place" in node.log, 30, "the node waits")
        assert not (data / "damaged").exists()
        cluster.start(2)
        restored(cluster, 3, before)
        all_there(cluster, 3)


@pytest.mark.slow
@pytest.mark.timed
def test_first_node_of_grown_cluster_resyncs_although_it_lists_no_peer(tmp_path: Path) -> None:
    with Cluster(tmp_path / "cluster", 1) as cluster:
        # With lesser names, these nodes must ask the emptied node to dial them.
        for name in ("joiner1", "joiner2"):
            cluster.add(name)
        cluster.settle()
        filled(cluster)
        before = identity(cluster, 1)
        warrenctl(cluster.nodes[0], "cluster", "await-ready", "--nodes", "3")
        cluster.kill(1)
        # Only a node that runs knows its peers, and it starts with a damaged vote of a shard.
        damage_shard_votes(cluster.nodes[0].folder / "data")
        cluster.start_process(1)
        restored(cluster, 1, before)
        all_there(cluster, 1)
