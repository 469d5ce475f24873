"""A non-durable queue lives on the node where it is declared, unless a locator says otherwise."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from amqp import Connection
from launcher import Cluster
from replicated import BALANCED, leader
from targets import eventually

NAMES = [f"q{number}" for number in range(12)]


def test_non_durable_queue_is_on_the_declaring_node(nodes: Any) -> None:
    for name in NAMES:
        nodes.channel(2).queue_declare(name, durable=False)
        nodes.api(3).put("queues", nodes.vhost, f"{name}.http", body={"durable": False})
    assert {leader(nodes, name) for name in NAMES} == {nodes.number(2)}
    assert {leader(nodes, f"{name}.http") for name in NAMES} == {nodes.number(3)}


def test_subscriber_keeps_its_queues_when_other_nodes_stop(tmp_path: Path) -> None:
    with Cluster(tmp_path / "own") as cluster, Connection(cluster.amqp(1), timeout=30) as connection:
        api, ch = cluster.api(1), connection.channel()
        for name in NAMES:
            ch.queue_declare(name, durable=False, auto_delete=True)
            ch.queue_bind(name, "amq.fanout")
            ch.consume(name, name, no_ack=True)
            ch.queue_declare(f"{name}.spread", durable=False, arguments=BALANCED)
        assert {api.get("queues", "/", f"{name}.spread")["node"] for name in NAMES} == {"node1", "node2", "node3"}

        def publish_without(node: int) -> None:
            def is_marked_down() -> bool:
                return not next(member for member in api.get("ring")["members"] if member["name"] == f"node{node}")["up"]

            eventually(is_marked_down, 30, f"node {node} is marked down")
            ch.publish("amq.fanout", "", b"news")
            assert sorted(event.consumer_tag for event in ch.deliveries(len(NAMES))) == sorted(NAMES)

        cluster.nodes[1].stop()
        publish_without(2)
        cluster.start(2)
        cluster.kill(3)
        publish_without(3)
