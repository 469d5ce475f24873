"""Orderly stops and leader transfers duplicate no dead letter."""

from __future__ import annotations

import signal
from collections import Counter
from collections.abc import Callable
from itertools import islice
from pathlib import Path

import pika
import pytest

from launcher import Cluster, Node
from replicated import declare_by_name
from targets import eventually

pytestmark = [pytest.mark.suite("scenarios"), pytest.mark.timeout(300)]

TIMEOUT_S = 60
MESSAGES = 3000
# Several queues, so that dead letters cross shards and nodes.
SOURCES = [f"wait.{number}" for number in range(6)]


def fill(node: Node) -> None:
    """Publishes messages that expire into the queue `dead` at a steady rate, for 30 s."""
    with node.connect() as connection:
        channel = connection.channel()
        declare_by_name(node.api(), "dead")
        for source in SOURCES:
            declare_by_name(node.api(), source, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
        channel.tx_select()
        for number in range(MESSAGES):
            channel.basic_publish("", SOURCES[number % len(SOURCES)], b"%d" % number, pika.BasicProperties(expiration=str(number * 10)))
        channel.tx_commit()


def stop_in_turn(cluster: Cluster) -> None:
    for number in cluster.all():
        cluster.nodes[number - 1].stop()
        cluster.start(number)
        cluster.settle(cluster.size)


def stop_together(cluster: Cluster) -> None:
    for node in cluster.nodes:
        assert node.process
        node.process.send_signal(signal.SIGTERM)
    stop_one_after_another(cluster)


def stop_one_after_another(cluster: Cluster) -> None:
    for node in cluster.nodes:
        node.stop()
    cluster.up()


@pytest.mark.parametrize("size, operation", [(1, stop_in_turn), (3, stop_in_turn), (3, stop_together), (3, stop_one_after_another)])
def test_planned_restart_duplicates_no_dead_letter(tmp_path: Path, size: int, operation: Callable[[Cluster], None]) -> None:
    def messages(queue: str) -> int:
        return int(cluster.api(1).get("queues", "/", queue).get("messages", 0))

    with Cluster(tmp_path, size, shards=6) as cluster:
        cluster.settle(size)
        fill(cluster.nodes[0])
        eventually(lambda: messages("dead"), TIMEOUT_S, "dead letters flow")
        operation(cluster)
        cluster.settle(size)
        eventually(lambda: messages("dead") >= MESSAGES, TIMEOUT_S, "all dead letters have arrived")
        with cluster.nodes[0].connect() as connection:
            channel = connection.channel()
            count = channel.queue_declare("dead", passive=True).method.message_count
            copies = Counter(body for _, _, body in islice(channel.consume("dead", auto_ack=True, inactivity_timeout=TIMEOUT_S), count))
        assert (len(copies), copies.total()) == (MESSAGES, MESSAGES)
