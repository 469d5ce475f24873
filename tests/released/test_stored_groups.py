"""Queues that a release stored with `x-group-by`, which it ignored, work during and after an upgrade."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from amqp import Connection, refused
from groups import BY_HEADER, GroupedQueue
from launcher import TIMEOUT_S, Cluster
from programs import WARREN, warrenctl
from targets import ApiError, eventually

RELEASE = "af6a8a1"
QUEUES = {"valid": BY_HEADER, "invalid": {"x-group-by": "account"}, "number": {"x-group-by": 7}, "priority": BY_HEADER | {"x-max-priority": 5}}
STREAM = BY_HEADER | {"x-queue-type": "stream"}
BODIES = ["a1", "a2", "b1"]


def deliverable(cluster: Cluster, node: int) -> dict[str, list[str]]:
    """Declares the queues again, as their application would, and returns what each delivers without an acknowledgement."""
    with Connection(cluster.amqp(node), timeout=TIMEOUT_S) as connection:
        for name, arguments in (QUEUES | {"stream": STREAM}).items():
            connection.channel().queue_declare(name, arguments=arguments)
        return {name: GroupedQueue(connection, name=name).get_all() for name in QUEUES}


def check_refusals(cluster: Cluster) -> None:
    with Connection(cluster.amqp(1), timeout=TIMEOUT_S) as connection:
        refused(connection, 406, "queue.declare", queue="new", durable=True, arguments=BY_HEADER)
    with pytest.raises(ApiError):
        cluster.api(1).put("policies", "/", "new", body={"pattern": "^new$", "definition": {"group-by": "routing-key"}})
    for command in "groups", "await-settled":
        assert "newer release" in warrenctl(cluster.nodes[0], "queue", command, "valid", status=69).stderr


def test_valid_argument_takes_effect_after_the_upgrade(tmp_path: Path) -> None:
    server = Path(os.environ.get("WARREN_RELEASED", "")) / RELEASE
    if not server.is_file():
        pytest.skip(f"there is no server of {RELEASE}: run through `cargo xtask test released`")
    cluster, ungrouped = Cluster(tmp_path, shards=3), dict.fromkeys(QUEUES, BODIES)
    for member in cluster.nodes:
        member.binary = server
    with cluster:
        cluster.settle()
        assert not any(deliverable(cluster, 1).values())
        with Connection(cluster.amqp(1), timeout=TIMEOUT_S) as connection:
            for name in QUEUES:
                GroupedQueue(connection, name=name).send(*BODIES)
        for upgraded in cluster.all():
            for node in cluster.all():
                assert deliverable(cluster, node) == ungrouped
            # A killed node replays the declarations from its log.
            cluster.kill(upgraded)
            cluster.nodes[upgraded - 1].binary = WARREN
            cluster.start(upgraded)
            cluster.settle()
            if upgraded == 1:
                check_refusals(cluster)
            eventually(lambda: warrenctl(cluster.nodes[0], "routing", "diff"), 30, "the routing tables are identical")
        eventually(lambda: "groups_blocked" in cluster.api(1).get("queues", "/", "valid"), TIMEOUT_S, "the queue is grouped")
        assert deliverable(cluster, 1) == ungrouped | {"valid": ["a1", "b1"]}
