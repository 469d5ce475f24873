"""Balanced placement on real nodes: even shares, zones, weights, pins, replica counts and shard growth."""

from __future__ import annotations

import shutil
from collections import Counter

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Cluster, logged
from programs import warrenctl
from replicated import declare_by_name
from targets import eventually


def settled_ring(cluster, shards):
    """Waits until the cluster has this many shards, all running and none moving, and returns the ring."""

    def ring():
        found = cluster.api(1).get("ring")
        is_running = all(shard["state"] == "running" for shard in found["placements"])
        return found if found["shards"] == shards and is_running and not found["moves"] else None

    return eventually(ring, TIMEOUT_S, f"{shards} shards have settled")


def shares(ring):
    return {member["name"]: (member["shards_owned"], member["shards_placed"]) for member in ring["members"]}


def test_joining_node_gets_even_share_of_old_and_new_shards(tmp_path):
    with Cluster(tmp_path, 3, shards=6) as cluster:
        assert set(shares(settled_ring(cluster, 6)).values()) == {(2, 6)}
        with Connection(cluster.amqp(1), timeout=TIMEOUT_S) as connection:
            channel = connection.channel()
            channel.confirm_select()

            def declare_and_publish(prefix):
                for number in range(20):
                    declare_by_name(cluster.api(1), f"{prefix}{number}")
                    assert channel.routed("", f"{prefix}{number}", b"m")

            declare_and_publish("old")
            cluster.add("node4")
            declare_and_publish("during")
            ring = settled_ring(cluster, 8)
            assert set(shares(ring).values()) == {(2, 6)}
            assert [shard["leader"] for shard in ring["placements"][:6]].count("node4") == 1
            declare_and_publish("new")
            assert max(cluster.api(1).get("queues", "quorum", "/", f"new{number}", "status")["shard"] for number in range(20)) >= 6
            for prefix in ("old", "during", "new"):
                assert [channel.bodies(f"{prefix}{number}") for number in range(20)] == [[b"m"]] * 20


def test_zones_and_weights_shape_placement(tmp_path):
    zones = {"node1": "a", "node2": "b", "node3": "c", "node4": "c"}
    cluster = Cluster(tmp_path, 4, {"cluster.shards_per_node": 0}, shards=6)
    for node in cluster.nodes:
        node.config |= {"node.zone": zones[node.name], "node.weight": 3 if node.name == "node1" else 1}
    with cluster:
        expected = {"node1": (3, 6), "node2": (1, 6), "node3": (1, 3), "node4": (1, 3)}
        eventually(lambda: shares(cluster.api(1).get("ring")) == expected, TIMEOUT_S, "shares follow weights and zones")
        ring = settled_ring(cluster, 6)
        assert {member["name"]: member["zone"] for member in ring["members"]} == zones
        assert all(sorted(zones[name] for name in shard["replicas"]) == ["a", "b", "c"] for shard in ring["placements"])


def test_pin_survives_restart_and_rebalance_until_unpinned(tmp_path):
    with Cluster(tmp_path, 3, shards=3) as cluster:
        before = settled_ring(cluster, 3)["owners"]
        pinned = next(node for node in cluster.nodes[1:] if node.name != before[0])
        warrenctl(cluster.nodes[0], "ring", "pin", "0", pinned.name)
        assert settled_ring(cluster, 3)["owners"] == [pinned.name, *before[1:]]
        cluster.kill(cluster.number_of(pinned.name))
        cluster.start(cluster.number_of(pinned.name))
        warrenctl(cluster.nodes[0], "ring", "rebalance")
        shard = settled_ring(cluster, 3)["placements"][0]
        assert (shard["leader"], shard["pinned_to"]) == (pinned.name, pinned.name)
        warrenctl(cluster.nodes[0], "ring", "unpin", "0")
        assert settled_ring(cluster, 3)["owners"] == before
        for arguments in (("pin", "3", "node1"), ("pin", "0", "nobody"), ("set", "replicas", "2", "--yes"), ("set", "shards", "2", "--yes")):
            warrenctl(cluster.nodes[0], "ring", *arguments, status=65)


def test_replica_counts_by_default_argument_and_policy(tmp_path):
    with Cluster(tmp_path, 3, {"cluster.replicas": 1}, shards=1) as cluster:
        api = cluster.api(1)

        def counts():
            return Counter(len(shard["replicas"]) for shard in api.get("ring")["placements"])

        def members(queue):
            return api.get("queues", "/", queue)["members"]

        settled_ring(cluster, 1)
        assert counts() == {1: 1}
        warrenctl(cluster.nodes[0], "ring", "set", "replicas", "3", "--yes")
        warrenctl(cluster.nodes[0], "ring", "set", "shards", "2", "--yes")
        settled_ring(cluster, 2)
        assert counts() == {3: 2}

        api.put("policies", "/", "single", body={"pattern": "^by-policy$", "apply-to": "queues", "definition": {"target-group-size": 1}})
        quorum = {"x-queue-type": "quorum"}
        queues = {"by-argument": {**quorum, "x-quorum-initial-group-size": 1}, "by-policy": quorum, "default": quorum}
        with Connection(cluster.amqp(1), timeout=TIMEOUT_S) as connection:
            channel = connection.channel()
            channel.confirm_select()
            for queue, arguments in queues.items():
                channel.queue_declare(queue, arguments=arguments)
                assert channel.routed("", queue, b"m")
            settled_ring(cluster, 5)
            assert [len(members(queue)) for queue in queues] == [1, 1, 3]

            (holder,) = members("by-argument")
            api.post("cluster", "drain", holder)
            settled_ring(cluster, 5)
            assert members("by-argument") != [holder]
            assert [channel.bodies(queue) for queue in queues] == [[b"m"]] * 3


def test_leader_transfer_waits_for_the_first_placement(tmp_path):
    # A new cluster is healthy a moment before it has placed its shards. A `with` block would wait for that.
    cluster = Cluster(tmp_path, 3, shards=2)
    try:
        cluster.up()
        api = cluster.api(1)
        api.put("queues", "/", "q", body={"durable": True})
        status, response = api.request("PUT", "queues", "quorum", "/", "q", "leader", body={"node": "node2"}, timeout=TIMEOUT_S)
        assert (status, response.get("leader")) == (200, "node2"), response
    finally:
        cluster.down()


@pytest.mark.parametrize("disk", ["lost", "returns"])
def test_retiring_a_lost_shard_restores_health_and_keeps_other_queues(tmp_path, disk):
    with Cluster(tmp_path, 3, {"cluster.replicas": 1}, shards=3) as cluster:
        shard = str(settled_ring(cluster, 3)["owners"].index("node3"))
        queues, first = [f"q{number}" for number in range(20)], cluster.nodes[0]
        with Connection(cluster.amqp(1), timeout=TIMEOUT_S) as connection:
            channel = connection.channel()
            channel.confirm_select()
            for queue in queues:
                declare_by_name(cluster.api(1), queue)
                assert channel.routed("", queue, b"old")
            lost = [queue for queue in queues if cluster.api(1).get("queues", "/", queue)["members"] == ["node3"]]
            assert 0 < len(lost) < len(queues)
            assert "has a leader" in warrenctl(first, "ring", "retire", shard, "--yes", status=65).stderr

            cluster.kill(3)
            if disk == "lost":
                shutil.rmtree(cluster.nodes[2].folder / "data")
                cluster.start(3)
            warrenctl(first, "cluster", "health", status=69)
            warrenctl(first, "definitions", "export", str(tmp_path / "definitions.json"))
            warrenctl(first, "ring", "retire", shard, "--yes")
            if disk == "returns":
                cluster.start(3)
                logged(cluster.nodes[2], "shard was retired")
            assert {each["shard"] for each in settled_ring(cluster, 3)["placements"]} == {0, 1, 2, 3} - {int(shard)}
            warrenctl(first, "definitions", "import", str(tmp_path / "definitions.json"))
            eventually(lambda: warrenctl(first, "cluster", "health"), TIMEOUT_S, "the cluster is healthy")
            for queue in queues:
                assert channel.routed("", queue, b"new")
                assert channel.bodies(queue) == ([b"new"] if queue in lost else [b"old", b"new"])
