"""Faults of a node's surroundings: a damaged state store and a low limit on open files."""

from __future__ import annotations

import contextlib
import resource
import signal
import urllib.request
from pathlib import Path
from typing import Iterator

import pytest

from amqp import Connection, ConnectionClosed
from launcher import Cluster, Node
from small_disks import publish_confirmed
from targets import HOST, ApiError, eventually
from test_damage import QUEUE, identity, restored

QUORUM_CRITICAL = ("health", "checks", "node-is-quorum-critical")
CONNECTION_LIMIT = ("health", "checks", "below-node-connection-limit")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes with only two shards, which resync quickly."""
    with Cluster(tmp_path / "cluster", shards=2) as cluster:
        cluster.settle()
        yield cluster


def failure_of(node: Node, *path: str) -> str:
    """Returns the body of a failed check, or an empty string if the check passes."""
    try:
        node.api().get(*path)
    except ApiError as error:
        assert error.status == 503, error
        return error.body.decode()
    return ""


def checkpointed_index(node: Node) -> float:
    with urllib.request.urlopen(f"http://{HOST}:{node.http}/metrics", timeout=10) as response:
        lines = response.read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("rabbitmq_raft_log_snapshot_index"))


def state_files(node: Node) -> list[Path]:
    """Returns RocksDB's data files and their sync watermark."""
    patterns = ["*.log", "*.sst", "*.blob", "MANIFEST-*", "CURRENT", "state-synced-mark"]
    return [path for pattern in patterns for path in (node.folder / "data").glob(pattern)]


@pytest.mark.slow
def test_flipped_bit_in_write_ahead_log_leads_to_resync(cluster: Cluster) -> None:
    number, bodies = 3, [b"%d" % index for index in range(10)]
    with Connection(cluster.amqp(1), timeout=30) as connection:
        channel = connection.channel()
        channel.queue_declare(QUEUE)
        channel.confirm_select()
        for body in bodies:
            assert channel.publish_confirmed("", QUEUE, body, properties={"delivery_mode": 2}).outcome == "ack"
    node, before = cluster.nodes[number - 1], identity(cluster, number)
    node.stop()
    wal = max((node.folder / "data").glob("*.log"))
    data = bytearray(wal.read_bytes())
    data[-20] ^= 0x10
    wal.write_bytes(data)
    lost_and_found = node.folder / "data" / "lost+found"
    lost_and_found.mkdir()
    cluster.start(number)
    assert "the write-ahead log is readable only up to" in node.log
    restored(cluster, number, before)
    assert lost_and_found.exists()
    cluster.settle()
    with Connection(cluster.amqp(number), timeout=30) as connection:
        assert connection.channel().bodies(QUEUE) == bodies


@pytest.mark.slow
def test_replica_that_fails_to_open_is_reported_until_resync(cluster: Cluster) -> None:
    peer, _, node = cluster.nodes
    before = identity(cluster, 3)
    with Connection(cluster.amqp(1), timeout=30) as connection:
        channel = connection.channel()
        channel.queue_declare(QUEUE)
        channel.confirm_select()
        old_state = {path: path.read_bytes() for path in state_files(node)}
        # The log is purged after a checkpoint, so the second proves that it has been purged.
        for _ in range(2):
            index = checkpointed_index(node)
            for _ in range(80):
                assert channel.publish_confirmed("", QUEUE, bytes(16 << 10), properties={"delivery_mode": 2}).outcome == "ack"
            channel.queue_purge(QUEUE)
            eventually(lambda: checkpointed_index(node) > index, 30, "a checkpoint is taken")
    node.stop(signal.SIGKILL)
    for path in state_files(node):
        path.unlink()
    for path, data in old_state.items():
        path.write_bytes(data)
    # An earlier quarantine postpones the resync.
    blocker = node.folder / "data" / "damaged"
    blocker.mkdir()
    node.start()
    eventually(lambda: "failed to open the local shard replica" in node.log, 30, "the replica fails to open")
    eventually(lambda: "failed to open shard" in failure_of(node, "health"), 30, "the node is unhealthy")
    assert failure_of(node, "health", "checks", "is-in-service")
    eventually(lambda: not failure_of(node, *QUORUM_CRITICAL), 30, "the damaged node may be stopped")
    assert QUEUE in failure_of(peer, *QUORUM_CRITICAL)
    blocker.rmdir()
    restored(cluster, 3, before)
    eventually(lambda: not failure_of(peer, *QUORUM_CRITICAL), 60, "the replica has caught up")


def test_clients_cannot_use_descriptors_of_storage(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "cluster", 1)
    node = cluster.nodes[0]
    node.within = ["prlimit", "--nofile=128:256"]
    with cluster, contextlib.ExitStack() as stack:
        assert resource.prlimit(cluster.pid(1), resource.RLIMIT_NOFILE) == (256, 256)
        assert node.api().get("nodes", node.name)["sockets_total"] == 112
        first = stack.enter_context(Connection(cluster.amqp(1)))

        def flood(address: tuple[str, int]) -> list[Connection]:
            sockets = [Connection(address, handshake=False) for _ in range(300)]
            for socket in sockets:
                stack.callback(socket.drop)
            return sockets

        sockets = flood(cluster.amqp(1))
        # The node closes the last socket well before its handshake timeout.
        sockets[-1].wait_eof(5)
        with pytest.raises((ConnectionClosed, ConnectionError)):
            Connection(cluster.amqp(1))
        assert "connection limit" in failure_of(node, *CONNECTION_LIMIT)
        sockets += flood((HOST, node.http))
        # The first HTTP client is evicted for a later one, well before its header timeout.
        sockets[300].wait_eof(15)
        refusals = [line for line in node.log.splitlines() if "refusing connections" in line and " repeated=" not in line]
        assert 1 <= len(refusals) <= 23, "ten lines for each protocol, and few more while the test runs"

        # This needs new log segments.
        channel = first.channel()
        channel.queue_declare(QUEUE)
        channel.confirm_select()
        publish_confirmed(channel, "", QUEUE, range(70), 1 << 20)
        for socket in sockets:
            socket.drop()
        eventually(lambda: not failure_of(node, *CONNECTION_LIMIT), 10, "the sockets are released")
        Connection(cluster.amqp(1)).close()
        assert "Too many open files" not in node.log
