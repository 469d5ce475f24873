"""A silent node keeps its in-memory queues and its clients for the grace period."""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from amqp import Channel, Connection
from launcher import Cluster, listen
from stream_client import OK, StreamClient
from targets import HOST, eventually

TIMEOUT = 40
#: No test waits for this to pass.
LONG_GRACE = {"cluster.grace_period_ms": "300s"}


def channel(cluster: Cluster, node: int) -> Channel:
    opened = Connection(cluster.amqp(node), timeout=TIMEOUT).channel()
    opened.confirm_select()
    return opened


def subscribe(on: Channel, queue: str, **options: object) -> None:
    on.queue_declare(queue, **options)
    on.queue_bind(queue, "amq.fanout")


def await_log(cluster: Cluster, text: str) -> None:
    eventually(lambda: any(text in node.log for node in cluster.nodes), TIMEOUT, text)


@contextlib.contextmanager
def paused(cluster: Cluster, node: int) -> Iterator[None]:
    cluster.signal(node, signal.SIGSTOP)
    try:
        yield
    finally:
        cluster.signal(node, signal.SIGCONT)


def test_paused_node_keeps_its_queues_and_clients_and_gets_each_message_once(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, LONG_GRACE, shards=3) as cluster:
        cluster.settle()
        owner, busy, idle, publisher, sender = (channel(cluster, node) for node in (3, 3, 1, 1, 2))
        subscribe(owner, "inbox", exclusive=True)
        subscribe(publisher, "archive")
        owner.queue_declare("direct", durable=False)
        temporary = [f"temporary-{number}" for number in range(6)]
        for queue in temporary:
            sender.queue_declare(queue, durable=queue != temporary[0], auto_delete=True)
            owner.consume(queue)
        tasks = [f"tasks-{number}" for number in range(6)]
        for queue in tasks:
            busy.queue_declare(queue)
            assert sender.routed("", queue)
            busy.consume(queue)
        last = busy.deliveries(len(tasks))[-1]
        for queue in tasks:
            idle.consume(queue)
        # Together they exceed the publisher's window.
        bodies = [b"%d" % number * 30_000 for number in range(40)]

        with paused(cluster, 3):
            waiting = sender.publish("", "direct", b"only copy")
            assert all(publisher.routed("amq.fanout", "", body) for body in bodies)
            publisher.connection.close()
            assert all(task.redelivered for task in idle.deliveries(len(tasks)))
            await_log(cluster, "marking node as silent")
            busy.ack(last.delivery_tag, multiple=True)
            assert sender.quiet(0.1, "basic.ack", "basic.nack") == []

        assert sender.confirms([waiting]) == {waiting: "ack"}
        assert owner.bodies("direct") == [b"only copy"]
        eventually(lambda: owner.exists("inbox").message_count >= len(bodies), TIMEOUT, "the messages arrive")
        assert owner.bodies("inbox") == bodies
        assert all(sender.routed("", queue) for queue in temporary)
        owner.deliveries(len(temporary))
        eventually(lambda: all(sender.exists(queue).consumer_count == 2 for queue in tasks), TIMEOUT, "the consumers reattach")
        idle.close()
        assert len(busy.deliveries(len(tasks))) == len(tasks), "the late ack has removed nothing"


@pytest.mark.suite("scenarios")
def test_declare_and_confirm_wait_until_queues_and_connections_go_together(tmp_path: Path) -> None:
    # Longer than the timeout of a request to a queue.
    with Cluster(tmp_path, 3, {"cluster.grace_period_ms": "13s"}, shards=1) as cluster:
        owner, sender, other = (channel(cluster, node) for node in (3, 1, 2))
        owner.queue_declare("inbox", durable=False)
        assert sender.routed("", "inbox")
        with paused(cluster, 3):
            waiting = sender.publish("", "inbox")
            assert other.queue_declare("inbox", durable=False).message_count == 0
            await_log(cluster, "silent for the grace period")
            assert sender.confirms([waiting]) == {waiting: "nack"}
        owner.connection.expect_close(320)


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize("cause", ["restart", "overflow"])
def test_grace_period_ends_early(tmp_path: Path, cause: str) -> None:
    with Cluster(tmp_path, 3, {**LONG_GRACE, "limits.memory_watermark": "48MiB"}, shards=1) as cluster:
        owner, other = channel(cluster, 3), channel(cluster, 1)
        subscribe(owner, "inbox", durable=False)
        subscribe(other, "latest", durable=False, arguments={"x-max-length": 1})
        cluster.kill(3)
        if cause == "restart":
            await_log(cluster, "marking node as silent")
            cluster.start(3)
        else:
            assert all(other.routed("amq.fanout", "", bytes(500_000)) for _ in range(200))
            await_log(cluster, "too many messages wait")
            assert "memory alarm" not in cluster.nodes[0].log
        eventually(lambda: "inbox" not in {queue["name"] for queue in cluster.api(1).get("queues")}, TIMEOUT, "the queue is deleted")


@pytest.mark.suite("scenarios")
def test_group_member_on_a_paused_node_loses_its_turn_and_joins_again(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 3, LONG_GRACE, shards=1)
    ports = [listen(node, "stream.listen") for node in cluster.nodes]
    with cluster:
        cluster.settle()
        first, second = StreamClient((HOST, ports[2])), StreamClient((HOST, ports[0]))
        assert second.create("events") == OK
        for member in (first, second):
            assert member.subscribe("events", properties={"single-active-consumer": "true", "name": "group"}) == OK

        def becomes_active(member: StreamClient) -> bool:
            update = member.consumer_update()
            member.answer_update(update[0])
            return update[1]

        assert becomes_active(first)
        with paused(cluster, 3):
            assert becomes_active(second)
        assert not becomes_active(first)
        second.drop()
        assert becomes_active(first)


@pytest.mark.suite("scenarios")
def test_restarted_majority_serves_and_keeps_the_exchange_of_a_paused_node(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, LONG_GRACE, shards=1) as cluster:
        cluster.settle()
        owner = channel(cluster, 3)
        owner.exchange_declare("news", "fanout", durable=False)
        for queue in ("inbox", "archive"):
            owner.queue_declare(queue, durable=queue == "archive")
            owner.queue_bind(queue, "news")
        with paused(cluster, 3):
            for node in (1, 2):
                cluster.kill(node)
            with ThreadPoolExecutor() as pool:
                list(pool.map(cluster.start, (1, 2)))
            assert channel(cluster, 1).routed("news", "", b"first")
        owner.consume("inbox")
        assert owner.deliveries(1)[0].body == b"first"


@pytest.mark.suite("scenarios")
def test_confirm_does_not_wait_for_the_link_to_a_paused_subscriber(tmp_path: Path) -> None:
    # With this round-trip time, a link times out after 4.5 s.
    with Cluster(tmp_path, 3, {**LONG_GRACE, "cluster.round_trip_max_ms": "300"}, shards=1) as cluster:
        owner, publisher = channel(cluster, 3), channel(cluster, 1)
        subscribe(owner, "inbox", durable=False, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        subscribe(publisher, "archive", durable=False)
        lost_links = cluster.nodes[0].log.count('" is down')
        with paused(cluster, 3):
            assert publisher.routed("amq.fanout", "")
            assert cluster.nodes[0].log.count('" is down') == lost_links
        assert publisher.exists("inbox").message_count == 1
        excess = publisher.publish("amq.fanout", "")
        assert publisher.confirms([excess]) == {excess: "nack"}


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGKILL])
def test_queues_that_end_with_a_node_cause_no_nack(tmp_path: Path, stop: signal.Signals) -> None:
    with Cluster(tmp_path, 3, {"cluster.grace_period_ms": "4s"}, shards=3) as cluster:
        cluster.settle()
        publisher, other, owner = (channel(cluster, node) for node in (1, 2, 3))
        subscribe(publisher, "archive")
        subscribe(owner, "inbox", exclusive=True)
        for number, (on, durable) in enumerate([(publisher, False), (other, False), (owner, False), (owner, True)]):
            subscribe(on, f"temporary-{number}", durable=durable, auto_delete=True)
            owner.consume(f"temporary-{number}")

        def only_archive_is_left() -> bool:
            return [queue["name"] for queue in cluster.api(1).get("queues")] == ["archive"]

        published = 0
        with ThreadPoolExecutor() as pool:
            deleted = pool.submit(eventually, only_archive_is_left, TIMEOUT, "the queues are deleted")
            cluster.signal(3, stop)
            while not deleted.done():
                assert publisher.routed("amq.fanout", "")
                published += 1
            deleted.result()
        assert publisher.exists("archive").message_count == published
