"""A network that drops the batches of UDP segmentation offload does not stop replication."""

import os
from pathlib import Path

import pytest
from amqp import Connection
from launcher import Cluster, lines_with


@pytest.mark.parametrize("offload", [True, False])
def test_messages_are_replicated_although_batches_are_dropped(tmp_path: Path, offload: bool) -> None:
    with Cluster(tmp_path, 2, {"cluster.segmentation_offload": offload}, shards=2, far=True) as cluster:
        assert cluster.relay
        cluster.settle(replicas=2)
        with Connection(cluster.amqp(1), timeout=30) as connection:
            channel = connection.channel()
            channel.queue_declare("orders", durable=True)
            channel.confirm_select()
            cluster.relay.drop_batches()
            bodies = [os.urandom(200_000) for _ in range(10)]
            outcomes = channel.confirms([channel.publish("", "orders", body) for body in bodies])
            assert list(outcomes.values()) == ["ack"] * len(bodies)
            assert [channel.get("orders").body for _ in bodies] == bodies
        warnings = lines_with(cluster.nodes[0], "WARN", "drops batches", "cluster.segmentation_offload")
        assert len(warnings) == (1 if offload else 0)
