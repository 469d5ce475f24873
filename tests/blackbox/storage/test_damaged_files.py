"""Each kind of file is truncated, deleted and flipped on one node of three. No confirmed message is lost, and the node recovers.

The nodes have small disks, which makes their logs small, so a few megabytes reach the chunk files.
"""

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from amqp import Connection
from launcher import Cluster
from programs import warrenctl
from small_disks import MIB, body, cluster_on_small_disks, data_dir, publish_confirmed
from targets import eventually
from test_damage import all_there, filled, identity, restored

DISK_BYTES = 256 * MIB
SIZE = 32 << 10
#: The messages that are published to a queue and a stream before each damage.
BATCH = 20
#: Enough messages for the log to be moved to chunk files.
BACKLOG = 10 * MIB // SIZE
DAMAGE_CHECKS = {"data-corrupt", "log-damaged", "messages-damaged", "messages-set-aside", "replicas-missing"}

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

#: The largest file that matches is damaged.
KINDS = {
    "segment": "raft-log/*.segment",
    "segment-index": "raft-log/*.index",
    "log-watermark": "raft-log/synced-mark",
    "chunk": "chunks/*/*.chunk",
    "table-file": "*.sst",
    "write-ahead-log": "*.log",
    "manifest": "MANIFEST-*",
    "current": "CURRENT",
    "options": "OPTIONS-*",
    "identity": "IDENTITY",
    "state-watermark": "state-synced-mark",
    "copy-marker": "seal",
    "node-name": "node-name",
    "reserve": "reserve",
}


def middle(file: Path) -> int:
    """Returns the middle of the written part, because some files are preallocated."""
    return len(file.read_bytes().rstrip(b"\0")) // 2


def flip(file: Path) -> None:
    at = middle(file)
    with open(file, "r+b") as opened:
        os.pwrite(opened.fileno(), bytes([os.pread(opened.fileno(), 1, at)[0] ^ 0x10]), at)


DAMAGES: dict[str, Callable[[Path], None]] = {
    "flip": flip,
    "truncate": lambda file: os.truncate(file, middle(file)),
    "delete": Path.unlink,
}


def publish(cluster: Cluster, numbers: range) -> None:
    with Connection(cluster.amqp(1), timeout=60) as connection:
        channel = connection.channel()
        channel.confirm_select()
        publish_confirmed(channel, "amq.fanout", "", numbers, SIZE)


def assert_all_messages(cluster: Cluster, node: int, count: int) -> None:
    """Reads the queue and the stream from their start, and leaves the messages in them."""
    for queue, arguments in (("q", {}), ("s", {"x-stream-offset": "first"})):
        with Connection(cluster.amqp(node), timeout=60) as connection:
            channel = connection.channel()
            channel.qos(count)
            channel.consume(queue, arguments=arguments)
            for number in range(count):
                assert channel.wait("basic.deliver", timeout=60).body == body(number, SIZE), f"message {number} of {queue}"


def has_recovered(cluster: Cluster) -> bool:
    findings = {finding["check"] for finding in cluster.api(1).get("doctor")["findings"]}
    are_redundant = all(node.healthy() and warrenctl(node, "check", "node-is-quorum-critical", status=None).returncode == 0 for node in cluster.nodes)
    return are_redundant and not findings & DAMAGE_CHECKS


def survives(tmp_path: Path, kind: str, damages: list[str]) -> None:
    with cluster_on_small_disks(tmp_path / "cluster", 3, DISK_BYTES) as cluster:
        cluster.settle()
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            for queue, queue_type in (("q", "classic"), ("s", "stream")):
                channel.queue_declare(queue, durable=True, arguments={"x-queue-type": queue_type})
                channel.queue_bind(queue, "amq.fanout", "")
        count = BACKLOG if kind == "chunk" else 0
        publish(cluster, range(count))
        for damage in damages:
            number = cluster.number_of(eventually(lambda: cluster.api(1).get("queues", "/", "q")["node"], 30, "the queue has a leader"))
            node, data = cluster.nodes[number - 1], data_dir(cluster, number)
            if kind == "table-file":
                # A start moves the write-ahead log to table files.
                node.stop()
                cluster.start(number)
            publish(cluster, range(count, count + BATCH))
            count += BATCH
            if kind == "chunk":
                eventually(lambda data=data: any(data.glob(KINDS[kind])), 60, "the node has chunk files")
            node.stop()
            DAMAGES[damage](max(data.glob(KINDS[kind]), key=lambda file: file.stat().st_size))
            cluster.start(number)
            assert_all_messages(cluster, number % 3 + 1, count)
            eventually(lambda: has_recovered(cluster), 120, f"the node recovers from: {damage}")
            shutil.rmtree(data / "damaged", ignore_errors=True)

        # The remaining nodes can commit only with the recovered one.
        cluster.kill(number % 3 + 1)
        eventually(node.healthy, 30, "the node serves without its peer")
        assert_all_messages(cluster, number, count)


def test_node_recovers_from_truncated_segment(tmp_path: Path) -> None:
    survives(tmp_path, "segment", ["truncate"])


@pytest.mark.timed
@pytest.mark.parametrize("kind", KINDS)
def test_node_recovers_from_any_damage_to_file(tmp_path: Path, kind: str) -> None:
    survives(tmp_path, kind, list(DAMAGES))


def test_corrupt_state_store_serves_while_peer_is_down_and_resyncs_with_replaced_binary(tmp_path: Path) -> None:
    with Cluster(tmp_path / "cluster") as cluster:
        node, before = cluster.nodes[2], identity(cluster, 3)
        filled(cluster)
        cluster.kill(2, 3)
        # A failed compaction leaves this file, which the tests of `storage-rocksdb` check.
        (data_dir(cluster, 3) / "state-damaged").write_text("block checksum mismatch\n")
        node.binary = Path(shutil.copy(node.binary, tmp_path / "warren"))
        cluster.start(3)
        eventually(lambda: "the cluster still needs this node" in node.log, 30, "the resync is postponed")
        eventually(cluster.nodes[0].healthy, 30, "the cluster has a quorum")
        assert not (data_dir(cluster, 3) / "damaged").exists()

        node.binary.unlink()
        node.binary.symlink_to("/bin/false")
        cluster.start(2)
        restored(cluster, 3, before)
        assert Path(f"/proc/{cluster.pid(3)}/comm").read_text() == "warren\n"
        all_there(cluster, 3)
