"""The preStop hook and the probes of the Kubernetes manifest, on real nodes."""

from __future__ import annotations

import contextlib
import http.client
import os
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

import pytest
import yaml
from launcher import TIMEOUT_S, Cluster, Node
from programs import warrenctl
from targets import HOST, REPOSITORY, eventually

UNAVAILABLE = 69
MANIFEST = yaml.safe_load_all((REPOSITORY / "cluster-config/kubernetes/warren.yaml").read_text())
(CONTAINER,) = next(item for item in MANIFEST if item["kind"] == "StatefulSet")["spec"]["template"]["spec"]["containers"]
PROGRAM, *HOOK = CONTAINER["lifecycle"]["preStop"]["exec"]["command"]

pytestmark = pytest.mark.waiting


def run_hook(node: Node) -> Node:
    assert PROGRAM == "warrenctl" and "the node can be stopped" in warrenctl(node, *HOOK).stderr
    return node


def assert_must_keep_running(node: Node) -> None:
    warrenctl(node, "check", "node-is-quorum-critical", status=UNAVAILABLE)
    error = warrenctl(node, "cluster", "prepare-stop", "--timeout", "0", status=UNAVAILABLE).stderr
    assert "timed out" in error and "quorum" in error


def probe(node: Node, name: str) -> int:
    with contextlib.closing(http.client.HTTPConnection(HOST, node.http, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", CONTAINER[name]["httpGet"]["path"])
        return connection.getresponse().status


def publish(node: Node, count: int = 1, size: int = 1, replicas: int = 3, queue: str = "orders") -> None:
    with node.connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum", "x-quorum-initial-group-size": replicas})
        for _ in range(count):
            channel.basic_publish("", queue, os.urandom(size), mandatory=True)


def test_lagging_node_is_not_ready_and_delays_next_stop(tmp_path: Path) -> None:
    with ThreadPoolExecutor() as pool, Cluster(tmp_path, shards=1) as cluster:
        cluster.settle()
        first, second, lagging = cluster.nodes
        run_hook(lagging).stop()
        publish(first, count=40, size=2 << 20)
        # Below its disk watermark, a returning replica does not store a large backlog.
        lagging.config["limits.disk_free_bytes_min"] = "1000TB"
        lagging.start()
        lagging.wait_ready()
        assert [probe(lagging, name) for name in ("startupProbe", "livenessProbe", "readinessProbe")] == [200, 200, 503]
        assert_must_keep_running(first)
        hook = pool.submit(run_hook, second)
        assert_must_keep_running(first)
        assert not hook.done() and probe(lagging, "readinessProbe") == 503

        lagging.api().put("nodes", lagging.name, "watermarks", body={"disk_free": {"bytes": 1}})
        hook.result(TIMEOUT_S).stop()
        eventually(lambda: probe(lagging, "readinessProbe") == 200, TIMEOUT_S, "the node is ready")
        publish(first)


def test_simultaneous_stops_take_turns_unless_all_nodes_stop(tmp_path: Path) -> None:
    with ThreadPoolExecutor() as pool, Cluster(tmp_path, shards=2) as cluster:
        cluster.settle()
        survivor, *evicted = cluster.nodes
        hooks = [pool.submit(run_hook, node) for node in evicted]
        turns = as_completed(hooks, 2 * TIMEOUT_S)
        first = next(turns).result()
        warrenctl(survivor, "check", "node-is-quorum-critical", status=UNAVAILABLE)
        first.stop()
        publish(survivor)
        assert sum(hook.done() for hook in hooks) == 1
        first.start()
        next(turns).result().stop()
        publish(survivor)

        # A hook that has timed out no longer counts as waiting.
        assert_must_keep_running(first)
        assert_must_keep_running(survivor)
        list(pool.map(lambda node: run_hook(node).stop(), [first, survivor], timeout=TIMEOUT_S))


@pytest.mark.parametrize("size", [1, pytest.param(2, marks=pytest.mark.suite("scenarios")), pytest.param(3, marks=pytest.mark.suite("scenarios"))])
def test_hook_does_not_wait_for_redundancy_that_cannot_exist(tmp_path: Path, size: int) -> None:
    with Cluster(tmp_path, size, shards=1) as cluster:
        cluster.settle(size)
        publish(cluster.nodes[0], replicas=1)
        for node in cluster.nodes:
            eventually(lambda node=node: probe(node, "readinessProbe") == 200, TIMEOUT_S, "the node is ready")
            run_hook(node).api().delete("cluster", "stop-turn")


@pytest.mark.suite("scenarios")
def test_full_restart_during_blocked_drain_leaves_a_ready_node(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2, {"cluster.replicas": 1}, shards=2) as cluster:
        cluster.settle(replicas=1)
        staying, drained = cluster.nodes
        for queue in range(8):
            publish(staying, count=15, size=2 << 20, replicas=1, queue=f"orders-{queue}")
        staying.stop()
        # Below its disk watermark, a node does not store the backlog of a new replica.
        staying.config["limits.disk_free_bytes_min"] = "1000TB"
        staying.start()
        staying.wait_ready()
        warrenctl(staying, "cluster", "drain", drained.name, "--yes")
        for step in (Node.stop, Node.start):
            for node in cluster.nodes:
                step(node)
        staying.wait_ready()
        eventually(lambda: probe(staying, "readinessProbe") == 200, TIMEOUT_S, "the node is ready")
        assert staying.api().get("ring")["moves"]


@pytest.mark.suite("scenarios")
def test_unused_turn_expires(tmp_path: Path) -> None:
    with Cluster(tmp_path, shards=1) as cluster:
        cluster.settle()
        run_hook(cluster.nodes[0])
        assert_must_keep_running(cluster.nodes[1])
        run_hook(cluster.nodes[1])


@pytest.mark.suite("scenarios")
def test_rollout_under_load_fails_no_publish(tmp_path: Path) -> None:
    def roll(nodes: list[Node]) -> None:
        for node in nodes:
            run_hook(node).stop()
            node.start()
        eventually(lambda: all(probe(node, "readinessProbe") == 200 for node in nodes), TIMEOUT_S, "the nodes are ready")

    with ThreadPoolExecutor() as pool, Cluster(tmp_path, shards=2) as cluster:
        cluster.settle()
        publish(cluster.nodes[0])
        rollout = pool.submit(roll, cluster.nodes[1:] * 2)
        while not rollout.done():
            publish(cluster.nodes[0], count=500, size=1000)
        rollout.result()
