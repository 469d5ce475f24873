"""A shard that loses a majority of its replicas: what the tools report, and how it is recovered."""

from __future__ import annotations

import contextlib
import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Cluster, lines_with, logged
from programs import warrenctl
from targets import eventually

REFUSED, UNAVAILABLE = 65, 69


def form(cluster: Cluster) -> tuple[int, list[int], int]:
    """Declares queue `q` with one message. Returns its leader, its followers and a node without a replica."""
    cluster.settle()
    eventually(lambda: all(member["voter"] for member in cluster.view(1)["members"]), TIMEOUT_S, "all nodes vote")
    cluster.api(1).put("queues", "/", "q", body={"durable": True})
    publish(cluster, 1, b"shared")
    eventually(lambda: (shard(cluster, 1)["state"], shard(cluster, 1)["lag"]) == ("running", 0), TIMEOUT_S, "all replicas have the message")
    placed = shard(cluster, 1)
    leader, replicas = cluster.number_of(placed["leader"]), [cluster.number_of(name) for name in placed["replicas"]]
    return leader, [node for node in replicas if node != leader], next(node for node in cluster.all() if node not in replicas)


def shard(cluster: Cluster, node: int) -> dict[str, Any]:
    return cluster.api(node).get("ring")["placements"][0]


def findings(cluster: Cluster, node: int) -> dict[str, dict[str, Any]]:
    return {finding["check"]: finding for finding in cluster.api(node).get("doctor")["findings"]}


def publish(cluster: Cluster, node: int, body: bytes) -> None:
    with Connection(cluster.amqp(node), timeout=TIMEOUT_S) as connection:
        channel = connection.channel()
        channel.confirm_select()
        assert channel.routed("", "q", body)


def bodies(cluster: Cluster, node: int) -> list[bytes]:
    with Connection(cluster.amqp(node), timeout=TIMEOUT_S) as connection:
        return connection.channel().bodies("q")


def assert_refused(cluster: Cluster, node: int, reason: str) -> None:
    for verb in ("recover", "retire"):
        result = warrenctl(cluster.nodes[node - 1], "ring", verb, "0", "--yes", status=REFUSED)
        assert reason in " ".join(result.stderr.split()), result
    assert "warrenctl ring re" not in json.dumps(findings(cluster, node))


def survives_loss_of(cluster: Cluster, survivor: int, other: int, expected: list[bytes]) -> None:
    """Waits for three replicas, kills the survivor of the recovery, and checks the queue's messages."""
    warrenctl(cluster.nodes[other - 1], "cluster", "await-ready", "--nodes", "5", "--timeout", "45")
    eventually(lambda: [member["state"] for member in shard(cluster, other)["members"]] == ["current"] * 3, TIMEOUT_S, "the shard has three replicas")
    cluster.kill(survivor)
    eventually(lambda: shard(cluster, other)["leader"], TIMEOUT_S, "another replica leads")
    publish(cluster, other, b"last")
    assert bodies(cluster, other) == [*expected, b"last"]


def test_shard_on_replaced_disks_is_reported_and_recovered(tmp_path: Path) -> None:
    with Cluster(tmp_path, 5, shards=1) as cluster, contextlib.ExitStack() as connections:
        leader, followers, other = form(cluster)
        survivor = cluster.nodes[leader - 1]
        consumer, bystander = (connections.enter_context(Connection(cluster.amqp(other), timeout=TIMEOUT_S)) for _ in range(2))
        assert consumer.channel().get("q", no_ack=False)
        assert_refused(cluster, other, f"has a leader, on {survivor.name}")

        cluster.kill(followers[0])
        eventually(lambda: "has only 2 of 3 replicas" in findings(cluster, other).get("replicas-missing", {}).get("summary", ""), TIMEOUT_S, "the doctor counts the replicas")
        cluster.kill(followers[1])
        logged(survivor, "shards lost quorum")
        eventually(lambda: "\nwarren_shard_groups_without_leader 1\n" in survivor.metrics(), TIMEOUT_S, "the metric shows the outage")
        # A pause of a node may have caused an earlier, short outage.
        recoveries = len(lines_with(survivor, "shards regained quorum"))
        assert_refused(cluster, other, "nodes that are down")

        for node in followers:
            shutil.rmtree(cluster.nodes[node - 1].folder / "data")
        cluster.start(*followers)
        finding = eventually(lambda: findings(cluster, other).get("shard-lost"), TIMEOUT_S, "the doctor reports the loss")
        assert survivor.name in finding["summary"] and "`warrenctl ring recover 0`" in finding["remedy"]
        logged(survivor, "lost a majority of their replicas for good")
        assert not lines_with(survivor, "shards regained quorum")[recoveries:]
        for node in (leader, other):
            assert (shard(cluster, node)["state"], shard(cluster, node)["leader"]) == ("no-quorum", None)
        for queue in (cluster.api(other).get("queues", "/", "q"), *cluster.api(other).get("queues")):
            assert queue["state"] == "down" and set(queue["online"]) <= {survivor.name}, queue
        assert "shard 0 has none" in warrenctl(survivor, "cluster", "await-ready", "--timeout", "1", status=UNAVAILABLE).stderr
        warrenctl(survivor, "check", "node-is-quorum-critical", status=UNAVAILABLE)

        result = warrenctl(cluster.nodes[other - 1], "ring", "recover", "0", "--yes", "--timeout", "45")
        assert f"replica on {survivor.name}" in " ".join(result.stdout.split()), result
        assert "recovered from a single replica" in consumer.expect_close(320).text
        bystander.channel().barrier()
        eventually(lambda: lines_with(survivor, "shards regained quorum")[recoveries:], TIMEOUT_S, "the recovery is logged")
        survives_loss_of(cluster, leader, other, [b"shared"])


@pytest.mark.timed
def test_recovery_survives_a_crash_and_the_return_of_newer_replicas(tmp_path: Path) -> None:
    with Cluster(tmp_path, 5, shards=1) as cluster:
        leader, (survivor, follower), other = form(cluster)
        cluster.kill(survivor)
        publish(cluster, leader, b"missed")
        cluster.kill(leader, follower)
        cluster.start(survivor)
        for node in (leader, follower):
            forget = ("cluster", "forget", cluster.nodes[node - 1].name, "--force", "--yes")
            eventually(lambda command=forget: warrenctl(cluster.nodes[other - 1], *command), TIMEOUT_S, "the node is forgotten")

        status, plan = cluster.api(other).request("POST", "ring", "shards", "0", "recovery", timeout=TIMEOUT_S)
        assert (status, plan.get("survivor"), plan.get("complete")) == (200, cluster.nodes[survivor - 1].name, False), plan
        cluster.kill(survivor)
        cluster.start(survivor)
        eventually(lambda: shard(cluster, other)["leader"], TIMEOUT_S, "the survivor leads")
        publish(cluster, other, b"recovered")

        # The two form a majority of the old membership, and have the longer log.
        cluster.start(leader, follower)
        for node in (leader, follower):
            publish(cluster, node, b"returned")
        finding = eventually(lambda: findings(cluster, other).get("data-quarantined"), TIMEOUT_S, "the doctor reports the quarantine")
        assert "`warren export " in finding["remedy"]
        for node in (leader, follower):
            quarantine, export = cluster.nodes[node - 1].folder / "data/damaged", tmp_path / f"export{node}"
            assert "may have newer messages" in (quarantine / "reason.txt").read_text()
            cluster.nodes[node - 1].run("export", export, "--data-dir", quarantine)
            assert len((export / "messages.jsonl").read_text().splitlines()) == 2
            shutil.rmtree(quarantine)
        eventually(lambda: "data-quarantined" not in findings(cluster, other), TIMEOUT_S, "the finding is gone")
        # A leader that moves to a returned node could interrupt the import.
        warrenctl(cluster.nodes[other - 1], "cluster", "await-ready", "--nodes", "5", "--timeout", "45")
        cluster.settle()
        warrenctl(cluster.nodes[other - 1], "message", "import", export / "messages.jsonl", "--skip", "1")
        survives_loss_of(cluster, survivor, other, [b"shared", b"recovered", b"returned", b"returned", b"missed"])


@pytest.mark.timed
def test_shard_with_two_replicas_is_recovered_whole_and_survives_a_forced_cluster(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, shards=1) as cluster:
        cluster.settle()
        cluster.api(1).post("cluster", "drain", "node3")
        cluster.settle(replicas=2)
        cluster.api(1).put("queues", "/", "q", body={"durable": True})
        cluster.api(1).put("queues", "/", "s", body={"durable": True, "arguments": {"x-queue-type": "stream"}})
        publish(cluster, 1, b"shared")
        with Connection(cluster.amqp(3), timeout=TIMEOUT_S) as reader:
            channel = reader.channel()
            channel.qos(1)
            channel.consume("s")
            cluster.kill(2)
            shutil.rmtree(cluster.nodes[1].folder / "data")
            cluster.start(2)
            result = warrenctl(cluster.nodes[2], "ring", "recover", "0", "--yes", "--timeout", "45")
            assert "has every confirmed message" in result.stdout, result
            assert "recovered from a single replica" in reader.expect_close(320).text
        publish(cluster, 1, b"recovered")

        cluster.kill(1, 2, 3)
        founder = cluster.nodes[1]
        founder.run("force-new-cluster", "--yes")
        cluster.start(2)
        eventually(lambda: shard(cluster, 2)["leader"], TIMEOUT_S, "the founder leads")
        assert bodies(cluster, 2) == [b"shared", b"recovered"]
