"""Arguments that a release stored without effect stay without effect during and after an upgrade."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from amqp import Connection
from launcher import Cluster
from programs import WARREN, warrenctl
from targets import eventually

RELEASE = "af6a8a1"
EXCHANGE = {"x-hash-on": "order", "x-delayed-exchange": True, "x-alternate-exchange": "amq.fanout", "x-message-deduplication": True}
QUEUE = {"x-message-deduplication": True, "x-deduplication-header": "order"}


def spread(cluster: Cluster, node: int, exchange: str, arguments: dict[str, object]) -> list[int]:
    """Declares a hash exchange with two queues, and returns how many of 20 messages are ready in each."""
    with Connection(cluster.amqp(node)) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.exchange_declare(exchange, "x-consistent-hash", arguments=arguments)
        for queue in "ab":
            channel.queue_declare(queue, arguments=QUEUE)
            channel.queue_bind(queue, exchange, "1")
        channel.confirms([channel.publish(exchange, f"key{number}", headers={"order": 1, "x-delay": 3_600_000}) for number in range(20)], timeout=60)
        return [channel.queue_purge(queue).message_count for queue in "ab"]


def test_stored_objects_behave_as_before(tmp_path: Path) -> None:
    server = Path(os.environ.get("WARREN_RELEASED", "")) / RELEASE
    if not server.is_file():
        pytest.skip(f"there is no server of {RELEASE}: run through `cargo xtask test released`")
    cluster = Cluster(tmp_path, shards=3)
    for member in cluster.nodes:
        member.binary = server
    with cluster:
        cluster.settle()
        before = spread(cluster, 1, "old", EXCHANGE)
        assert sum(before) == 20 and all(before)
        for upgraded in cluster.all():
            # A killed node replays the declarations from its log.
            cluster.kill(upgraded)
            cluster.nodes[upgraded - 1].binary = WARREN
            cluster.start(upgraded)
            cluster.settle()
            for node in cluster.all():
                assert spread(cluster, node, "old", EXCHANGE) == before
                assert sorted(spread(cluster, node, "new", {"x-hash-on": "order"})) == [0, 20]
            eventually(lambda: warrenctl(cluster.nodes[0], "routing", "diff"), 30, "the routing tables are identical")
        ignored = [finding["summary"].split("'")[1] for finding in cluster.api(1).get("doctor")["findings"] if finding["check"] == "argument-ignored"]
        assert sorted(ignored) == sorted([*EXCHANGE, "x-deduplication-header"])
