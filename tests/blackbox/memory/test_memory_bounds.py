"""The memory watermark bounds the process, and caches do not block publishers."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Any, Iterator

import pytest

import wire
from amqp import Channel, Connection
from launcher import Cluster
from targets import eventually

MIB = 1 << 20
WATERMARK = 24 * MIB
TIMEOUT_S = 60


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Cluster]:
    """A fresh single node, so that its resident size does not depend on other tests."""
    with Cluster(tmp_path / "own", 1, {"limits.paging_bytes_max": 0}) as cluster:
        cluster.api(1).put("nodes", "node1", "watermarks", body={"memory": {"bytes": WATERMARK}})
        yield cluster


def open_channel(node: Cluster) -> Channel:
    return Connection(node.amqp(1), timeout=TIMEOUT_S).channel()


def status(node: Cluster) -> dict[str, Any]:
    return node.api(1).get("nodes", "node1")


def publish(ch: Channel, queue: str, count: int, size: int) -> None:
    """Publishes in one write, and waits for the confirms. Fails if the connection is blocked."""
    first = ch.published + 1
    ch.connection.send_raw(ch.publish_bytes("", queue, b"x" * size) * count)
    ch.published += count
    assert set(ch.confirms(range(first, first + count)).values()) == {"ack"}
    assert not ch.connection.inbox[0]


def backlog(node: Cluster, queue: str, mebibytes: int, size: int) -> int:
    """Fills a durable queue and returns its length."""
    ch = open_channel(node)
    ch.queue_declare(queue)
    ch.confirm_select()
    for _ in range(mebibytes // 4):
        publish(ch, queue, 4 * MIB // size, size)
    return ch.published


def settled(read: Any) -> Any:
    """Returns a value once it has been the same, and not zero, for ten polls."""
    seen: list[Any] = []

    def is_stable() -> bool:
        seen.append(read())
        return bool(seen[-1]) and seen[-10:] == [seen[-1]] * 10

    eventually(is_stable, TIMEOUT_S, "the value settles")
    return seen[-1]


def test_few_unacked_messages_do_not_keep_acked_ones_in_memory(node: Cluster) -> None:
    publisher, consumer = open_channel(node), open_channel(node)
    publisher.queue_declare("q", durable=False)
    publisher.confirm_select()
    consumer.consume("q")
    before = node.rss(1)
    for _ in range(100):
        publish(publisher, "q", 128, 8192)
        for event in consumer.deliveries(128):
            if event.delivery_tag % 32:
                consumer.ack(event.delivery_tag)
    assert node.rss(1) - before < WATERMARK


def test_consumers_on_a_stalled_connection_do_not_load_the_backlog(node: Cluster) -> None:
    size = 32 << 10
    count = backlog(node, "q", 192, size)
    ch = open_channel(node)
    # Without a fixed size, the kernel may grow the receive buffer to 32 MiB.
    ch.connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, MIB)
    consumes = (wire.method_frame(ch.number, "basic.consume", queue="q", consumer_tag=f"c{n}", nowait=True) for n in range(200))
    ch.connection.send_raw(b"".join(consumes))
    sent = settled(lambda: node.api(1).get("queues", "/", "q")["messages_unacknowledged"]) * size
    # The credit windows add up to 39 MiB and may grow by 16 MiB. Each consumer can exceed its window by one message.
    windows, socket_buffers = 55 * MIB + 200 * size, 16 * MIB
    assert sent < windows + socket_buffers
    assert status(node)["queued_bytes"] > sent // 2
    assert len(ch.deliveries(count)) == count
    eventually(lambda: status(node)["queued_bytes"] < MIB, TIMEOUT_S, "the buffers are released")


def test_dead_letters_wait_on_disk_while_their_target_has_no_memory(node: Cluster) -> None:
    count = backlog(node, "source", 64, 64 << 10)
    ch = open_channel(node)
    ch.queue_declare("target", durable=False)
    definition = {"max-length": 0, "dead-letter-exchange": "", "dead-letter-routing-key": "target"}
    node.api(1).put("policies", "/", "drop", body={"pattern": "^source$", "definition": definition})
    eventually(lambda: status(node)["mem_alarm"], TIMEOUT_S, "the target raises the alarm")
    assert settled(lambda: status(node)["queued_bytes"]) < WATERMARK + 4 * MIB
    purged: list[int] = []

    def all_arrived() -> bool:
        purged.append(ch.queue_purge("target").message_count)
        return sum(purged) >= count

    eventually(all_arrived, TIMEOUT_S, "all dead letters arrive")


@pytest.mark.parametrize("target_node", [1, 2])
def test_dead_letters_reach_consumers_during_a_memory_alarm(tmp_path: Path, target_node: int) -> None:
    """The waiting dead letters can be what holds the alarm, so they must not wait for its end."""
    with Cluster(tmp_path / "own", size=target_node) as cluster:
        count, size = 64, 64 << 10
        publisher, consumer = open_channel(cluster), Connection(cluster.amqp(target_node), timeout=TIMEOUT_S).channel()
        publisher.queue_declare("source", arguments={"x-queue-leader-locator": "client-local"})
        publisher.confirm_select()
        publish(publisher, "source", count, size)
        consumer.queue_declare("target", durable=False)
        api = cluster.api(1)
        api.put("nodes", f"node{target_node}", "watermarks", body={"memory": {"bytes": 0}})
        # A connection is blocked only if it publishes after its node has learned of the alarm.
        eventually(lambda: "blocking publishers until" in cluster.nodes[0].log, TIMEOUT_S, "the alarm reaches node 1")
        publisher.publish("", "source", b"")
        publisher.connection.wait(0, "connection.blocked")
        definition = {"max-length": 0, "dead-letter-exchange": "", "dead-letter-routing-key": "target"}
        api.put("policies", "/", "drop", body={"pattern": "^source$", "definition": definition})
        assert settled(lambda: api.get("queues", "/", "target")["messages"]) * size < MIB
        consumer.consume("target", no_ack=True)
        assert len(consumer.deliveries(count)) == count


def test_cached_messages_do_not_block_publishers(node: Cluster) -> None:
    publisher, consumer = open_channel(node), open_channel(node)
    publisher.confirm_select()
    consumer.qos(1)
    queues = [f"q{number}" for number in range(8)]
    for queue in queues:
        publisher.queue_declare(queue)
        consumer.consume(queue)
    for queue in queues:
        for _ in range(6):
            publish(publisher, queue, 16, 64 << 10)

    def cached() -> int:
        return sum(node.api(1).get("queues", "/", queue)["memory"] for queue in queues)

    eventually(lambda: cached() < WATERMARK, TIMEOUT_S, "the caches are evicted")
    for _ in range(len(queues) * 6 * 16):
        consumer.ack(consumer.deliveries(1)[0].delivery_tag)


def metric(cluster: Cluster, number: int, name: str) -> int:
    lines = cluster.nodes[number].metrics().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{name} "))


def test_deduplication_keys_are_evicted_and_block_no_publisher(tmp_path: Path) -> None:
    watermark, keys = 16 * MIB, 40_000
    with Cluster(tmp_path / "own", size=3) as cluster:
        for number in (1, 2, 3):
            cluster.api(1).put("nodes", f"node{number}", "watermarks", body={"memory": {"bytes": watermark}})
        ch = open_channel(cluster)
        ch.queue_declare("q", arguments={"x-message-deduplication": True, "x-cache-ttl": 3_600_000})
        ch.confirm_select()
        frames = ch.publish_bytes("", "q", b"body", headers={"x-deduplication-header": "########"})

        def send(numbers: range) -> None:
            first = ch.published + 1
            ch.connection.send_raw(b"".join(frames.replace(b"########", b"%08d" % n) for n in numbers))
            ch.published += len(numbers)
            assert set(ch.confirms(range(first, ch.published + 1)).values()) == {"ack"}

        for first in range(0, keys, 2000):
            send(range(first, first + 2000))
            ch.queue_purge("q")

        def of_all(name: str) -> list[int]:
            return [metric(cluster, number, name) for number in range(3)]

        eventually(lambda: max(of_all("warren_queued_bytes")) < MIB, 20, "keys do not count towards the alarm")

        def replicas_have_followed() -> bool:
            follower, other, leader = sorted(of_all("warren_key_bytes"))
            return watermark // 4 < 2 * follower == 2 * other == leader <= watermark // 2

        eventually(replicas_have_followed, TIMEOUT_S, "the keys fit into half of the watermark")
        assert 0 < sum(of_all("warren_keys_evicted_total")) < keys // 2
        send(range(keys - 10, keys))
        send(range(3))
        assert len(ch.bodies("q")) == 3
