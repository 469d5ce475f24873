"""The setting that keeps non-durable exchanges across a restart, and the warning without it."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from amqp import Connection
from launcher import Cluster, Node
from links import until
from targets import HOST

SETTING = "cluster.keep_non_durable_exchanges"


def declare(node: Node) -> None:
    with Connection((HOST, node.amqp), timeout=30) as connection:
        channel = connection.channel()
        for exchange, queue, durable in ("shop", "billing", True), ("news", "screen", False):
            channel.exchange_declare(exchange, "fanout", durable=False)
            channel.queue_declare(queue, durable=durable)
            channel.queue_bind(queue, exchange)


def bound_exchanges(node: Node) -> list[str]:
    return [binding["source"] for binding in node.api().get("bindings") if binding["source"]]


def warnings(node: Node) -> list[str]:
    return [finding["exchange"] for finding in node.api().get("doctor")["findings"] if finding["check"] == "exchange-not-durable"]


def test_setting_applies_to_the_restart_that_changes_it(tmp_path: Path) -> None:
    with Node(tmp_path) as node:
        declare(node)
        assert warnings(node) == ["shop"]
    for keeps, expected in (True, ["shop"]), (False, []):
        node.config[SETTING] = keeps
        with node:
            assert (bound_exchanges(node), warnings(node)) == (expected, [])


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGKILL])
def test_setting_of_the_last_node_to_start_keeps_the_exchanges(tmp_path: Path, stop: signal.Signals) -> None:
    cluster = Cluster(tmp_path, 3, {"cluster.grace_period_ms": 0}, shards=1)
    cluster.nodes[2].config[SETTING] = True
    with cluster:
        declare(cluster.nodes[0])
        until(lambda: not warnings(cluster.nodes[0]))
        for node in reversed(cluster.nodes):
            node.stop(stop)
        for group in cluster.nodes[:2], cluster.nodes[2:]:
            for node in group:
                node.start()
            for node in group:
                node.wait_ready()
                assert bound_exchanges(node) == ["shop"]
