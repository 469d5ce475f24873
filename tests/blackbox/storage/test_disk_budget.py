"""The disk budget: the broker's own writes wait for room, and a disk without inodes counts as full."""

from __future__ import annotations

import contextlib
import itertools
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from amqp import Channel, Connection
from launcher import Cluster
from small_disks import MIB, body, cluster_on_small_disks, consume_exactly, data_dir, has_disk_alarm, idle_bytes_max, publish_confirmed, used_bytes
from targets import eventually

DISK_BYTES = 256 * MIB
SIZE = 128 << 10
#: The node with the least room is a peer of the one that does the work only in a cluster.
SIZES = [1, pytest.param(3, marks=pytest.mark.timed)]

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


def leave_above_watermark(cluster: Cluster, node: int, room: int) -> Path:
    """Fills a node's disk until `room` bytes are left above its watermark. Returns the file that does so."""
    watermark = cluster.api(node).get("nodes", cluster.nodes[node - 1].name)["disk_free_limit"]
    disk, filler = os.statvfs(data_dir(cluster, node)), data_dir(cluster, node) / "filler"
    with open(filler, "wb") as file:
        os.posix_fallocate(file.fileno(), 0, disk.f_bavail * disk.f_frsize - watermark - room)
    return filler


def use_up_inodes(directory: Path) -> None:
    with contextlib.suppress(OSError):
        for number in itertools.count():
            (directory / f"unrelated{number}").touch()


def length(channel: Channel, queue: str) -> int:
    return channel.exists(queue).message_count


def logged(cluster: Cluster, text: str) -> int:
    return sum(node.log.count(text) for node in cluster.nodes)


def test_disk_without_inodes_raises_the_alarm_and_the_node_still_starts(tmp_path: Path) -> None:
    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES, inodes=300) as cluster:
        data = data_dir(cluster, 1)
        with Connection(cluster.amqp(1), timeout=30) as connection:
            channel = connection.channel()
            channel.confirm_select()
            channel.queue_declare("q")
            publish_confirmed(channel, "", "q", range(4), SIZE)
        cluster.kill(1)
        use_up_inodes(data)
        cluster.start(1)
        eventually(lambda: has_disk_alarm(cluster, 1), 60, "the alarm is raised")
        eventually(lambda: logged(cluster, "too few inodes are free"), 60, "the cause is logged")
        with Connection(cluster.amqp(1), timeout=30) as connection:
            consume_exactly(connection.channel(), "q", range(4), SIZE)

        # Without a reserve to release, the node waits instead of exiting.
        cluster.kill(1)
        use_up_inodes(data)
        cluster.start_process(1)
        eventually(lambda: logged(cluster, "will start once enough disk space is free"), 30, "the node waits")
        for file in data.glob("unrelated*"):
            file.unlink()
        cluster.wait_ready(1)
        eventually(lambda: (data / "reserve-inodes").exists() and not has_disk_alarm(cluster, 1), 30, "the node recovers")
        assert not logged(cluster, "storage failed")


@pytest.mark.parametrize("nodes", SIZES)
@pytest.mark.parametrize("resource", ["disk", "memory"])
def test_bind_waits_until_its_history_fits(tmp_path: Path, resource: str, nodes: int) -> None:
    history = range(12 * MIB // SIZE)
    with cluster_on_small_disks(tmp_path / "cluster", nodes, DISK_BYTES) as cluster:
        tight = cluster.leader(1) % nodes + 1
        watermarks = ("nodes", cluster.nodes[tight - 1].name, "watermarks")
        with Connection(cluster.amqp(tight), timeout=30) as connection, Connection(cluster.amqp(tight), timeout=30) as binder:
            channel, binding = connection.channel(), binder.channel()
            channel.confirm_select()
            for exchange, numbers in (("long", history), ("short", range(1))):
                channel.exchange_declare(exchange, "x-recent-history", arguments={"x-recent-history-length": 1000})
                publish_confirmed(channel, exchange, "", numbers, SIZE)
            for queue in ("first", "waiting", "small"):
                channel.queue_declare(queue, durable=resource == "disk")
            # The history reaches this queue through another exchange.
            channel.queue_bind("waiting", "amq.fanout")
            channel.queue_bind("first", "long")
            if resource == "disk":
                filler = leave_above_watermark(cluster, tight, 20 * MIB)
            else:
                cluster.api(tight).put(*watermarks, body={"memory": {"bytes": 22 * MIB}})

            binding.send("exchange.bind", destination="amq.fanout", source="long")
            eventually(lambda: logged(cluster, "bindings wait for room"), 30, "the replay is deferred")
            channel.queue_bind("small", "short")
            assert (length(channel, "waiting"), length(channel, "small")) == (0, 1)

            if resource == "disk":
                filler.unlink()
            else:
                channel.queue_delete("first")
            eventually(lambda: length(channel, "waiting") == len(history), 30, "the replay continues")
            binder.drop()
            consume_exactly(channel, "waiting", history, SIZE)
        assert not logged(cluster, "memory alarm raised" if resource == "memory" else "storage failed")


@pytest.mark.timed
@pytest.mark.parametrize("nodes", [1, 3])
def test_dead_letters_that_multiply_data_wait_for_disk_space(tmp_path: Path, nodes: int) -> None:
    # The sources share a body on each shard, but each dead letter is a copy of its own.
    sources, numbers = [f"source{number}" for number in range(100)], range(10)
    with cluster_on_small_disks(tmp_path / "cluster", nodes, 2 * DISK_BYTES) as cluster, Connection(cluster.amqp(1), timeout=60) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare("dead")
        for queue in sources:
            channel.queue_declare(queue, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
            channel.queue_bind(queue, "amq.fanout")
        publish_confirmed(channel, "amq.fanout", "", numbers, 2 * SIZE)
        fillers = [leave_above_watermark(cluster, node, 0) for node in cluster.all()]
        cluster.api(1).put("policies", "/", "expire", body={"pattern": "^source", "definition": {"max-length": 0}})
        eventually(lambda: logged(cluster, "wait for disk space") or logged(cluster, "storage failed"), 60, "the disk fills up")

        # Consuming frees the space for the rest.
        channel.qos(16)
        channel.consume("dead")
        for _ in range(len(sources) * len(numbers)):
            channel.ack(channel.wait("basic.deliver", timeout=90).delivery_tag)
        for filler in fillers:
            filler.unlink()
        assert not logged(cluster, "storage failed")


@pytest.mark.timed
def test_many_streams_raise_no_alarm_and_return_their_space(tmp_path: Path) -> None:
    streams = [f"stream{number}" for number in range(2000)]
    with cluster_on_small_disks(tmp_path / "cluster", 1, 2 * DISK_BYTES) as cluster, Connection(cluster.amqp(1), timeout=120) as connection:
        definitions = [{"name": name, "vhost": "/", "durable": True, "auto_delete": False, "arguments": {"x-queue-type": "stream"}} for name in streams]
        cluster.api(1).post("definitions", body={"queues": definitions})
        channel = connection.channel()
        channel.confirm_select()
        refused_rounds = 0
        while refused_rounds < 15:
            tags = [channel.publish("", name, os.urandom(3000)) for name in streams]
            refused_rounds += "nack" in channel.confirms(tags, timeout=60).values()
            assert not [text for text in ("disk alarm raised", "releasing the reserve", "storage failed") if logged(cluster, text)]
        for name in streams:
            channel.queue_delete(name)
        eventually(lambda: used_bytes(cluster, 1) <= idle_bytes_max(2 * DISK_BYTES), 90, "the space returns")
        channel.queue_declare("new", arguments={"x-queue-type": "stream"})
        assert channel.publish_confirmed("", "new", body(0, SIZE)).outcome == "ack"


@pytest.mark.timed
def test_trimmed_routing_history_returns_its_space(tmp_path: Path) -> None:
    kept, size = 64 * MIB, 32 << 10
    with cluster_on_small_disks(tmp_path / "cluster", 1, 2 * DISK_BYTES) as cluster, Connection(cluster.amqp(1), timeout=60) as connection:
        channel = connection.channel()
        for number in range(3 * kept // (2 * size)):
            channel.exchange_declare("churn", "direct", arguments={"padding": body(number, size // 2).hex()})
            channel.exchange_delete("churn")
        eventually(lambda: sum(file.stat().st_size for file in data_dir(cluster, 1).glob("*.sst")) <= kept * 3 // 2, 90, "the space returns")
        assert not logged(cluster, "disk alarm raised")


def test_burst_of_large_declares_does_not_outrun_compactions(tmp_path: Path) -> None:
    size, clients = 64 << 10, 4
    paddings = [body(number, size // 2).hex() for number in range(64)]

    def churn(name: str) -> None:
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            for padding in itertools.islice(itertools.cycle(paddings), DISK_BYTES // size // clients):
                channel.exchange_declare(name, "direct", arguments={"padding": padding})
                channel.exchange_delete(name)

    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES) as cluster, ThreadPoolExecutor(clients) as pool:
        list(pool.map(churn, [f"churn{number}" for number in range(clients)]))
        eventually(lambda: not has_disk_alarm(cluster, 1), 90, "the space returns")
        assert not logged(cluster, "storage write failed")


def test_large_declares_and_their_snapshot_fit_small_disks(tmp_path: Path) -> None:
    size = 64 << 10
    with cluster_on_small_disks(tmp_path / "cluster", 3, DISK_BYTES) as cluster:
        cluster.kill(3)
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            for number in range(100 * MIB // size):
                channel.exchange_declare("churn", "direct", arguments={"padding": body(number, size // 2).hex()})
                channel.exchange_delete("churn")
        cluster.start(3)
        oldest = [cluster.api(node).request("GET", "routing", "history", query="limit=1")[1]["oldest_id"] for node in (1, 3)]
        assert oldest[0] == oldest[1] > 1
        # Without the colon, this would also match the report of an alarm on another node.
        assert "disk alarm raised:" not in cluster.nodes[2].log
        eventually(lambda: not any(has_disk_alarm(cluster, node) for node in (1, 2, 3)), 90, "the space returns")
