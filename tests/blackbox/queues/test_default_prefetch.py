"""Tests of the prefetch count that applies to consumers without a limit."""

from __future__ import annotations

from pathlib import Path

import pytest

from amqp import Connection
from launcher import Cluster
from replicated import fill

COUNT = 2010


@pytest.mark.parametrize(("limits", "capped"), [({}, 2000), ({"limits.quorum_default_prefetch": 0}, COUNT)])
def test_only_quorum_queues_cap_consumers_that_acknowledge(tmp_path: Path, limits: dict[str, int], capped: int) -> None:
    with Cluster(tmp_path, 1, limits) as cluster, Connection(cluster.amqp(1), timeout=30) as connection:
        for kind, no_ack, expected in [("quorum", False, capped), ("quorum", True, COUNT), ("classic", False, COUNT)]:
            channel, queue = connection.channel(), f"{kind}-{no_ack}"
            channel.confirm_select()
            channel.queue_declare(queue, arguments={"x-queue-type": kind})
            fill(channel, queue, 1, COUNT)
            channel.consume(queue, no_ack=no_ack)
            channel.deliveries(expected)
            assert channel.exists(queue).message_count == COUNT - expected
