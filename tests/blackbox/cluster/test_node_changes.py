"""Shrinking a cluster, and nodes that return with another address, no data or new certificates."""

from __future__ import annotations

import shutil
import signal
import time

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Cluster, Node, lines_with, logged
from own import Authority
from ports import free_ports
from programs import warrenctl
from replicated import bodies, declare_by_name, fill
from targets import HOST, ApiError, eventually

QUEUES = [f"q{number}" for number in range(6)]

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


def publish(cluster: Cluster, number: int, first: int, last: int) -> None:
    with Connection(cluster.amqp(number), timeout=TIMEOUT_S) as connection:
        channel = connection.channel()
        channel.confirm_select()
        for queue in QUEUES:
            declare_by_name(cluster.api(number), queue)
            fill(channel, queue, first, last)


def assert_contents(cluster: Cluster, number: int, last: int) -> None:
    with Connection(cluster.amqp(number), timeout=TIMEOUT_S) as connection:
        channel = connection.channel()
        assert {queue: channel.bodies(queue) for queue in QUEUES} == dict.fromkeys(QUEUES, bodies(1, last))


def health_failure(node: Node) -> bytes:
    try:
        node.api().get("health")
    except ApiError as error:
        return error.body
    return b""


def test_cluster_shrinks_to_one_node_without_outage(tmp_path):
    with Cluster(tmp_path, 2, shards=2) as cluster:
        cluster.settle(2)
        publish(cluster, 1, 1, 5)
        leaving = cluster.leader(1)
        staying = 3 - leaving
        node, name = cluster.nodes[staying - 1], cluster.nodes[leaving - 1].name
        warrenctl(node, "cluster", "drain", name, "--wait", "--yes", "--force")
        cluster.kill(leaving)
        publish(cluster, staying, 6, 10)
        warrenctl(node, "cluster", "forget", name, "--yes")
        cluster.kill(staying)
        cluster.start(staying)
        assert_contents(cluster, staying, 10)


@pytest.mark.timed
def test_sole_voter_that_stopped_before_its_drained_peer_is_told_how_to_continue(tmp_path):
    with Cluster(tmp_path, 2, shards=2) as cluster:
        cluster.settle(2)
        publish(cluster, 1, 1, 5)
        node = cluster.nodes[0]
        warrenctl(node, "cluster", "drain", "node2", "--wait", "--yes", "--force")
        cluster.kill(1, 2)
        node.start()
        eventually(lambda: "force-new-cluster" in warrenctl(node, "doctor", status=None).stdout, TIMEOUT_S, "the doctor names the remedy")
        node.stop()
        node.run("force-new-cluster", "--yes")
        cluster.start(1)
        assert_contents(cluster, 1, 5)


def test_drain_of_stopped_node_does_not_finish_while_it_has_the_only_replica(tmp_path):
    with Cluster(tmp_path, 3, {"cluster.replicas": 1}, shards=3) as cluster:
        cluster.settle(1)
        cluster.nodes[2].stop()
        eventually(lambda: [m["name"] for m in cluster.view(1)["members"] if not m["up"]] == ["node3"], TIMEOUT_S, "the node is marked down")
        result = warrenctl(cluster.nodes[0], "cluster", "drain", "node3", "--wait", "--yes", "--timeout", "1", status=None)
        assert result.returncode != 0 and "may still need it" in " ".join(result.stderr.split()), result
        cluster.nodes[2].start()
        warrenctl(cluster.nodes[0], "cluster", "drain", "node3", "--wait", "--yes", "--timeout", "45")


def test_lowest_named_node_rejoins_from_new_address(tmp_path):
    with Cluster(tmp_path, 3, shards=2) as cluster:
        cluster.settle()
        node = cluster.nodes[0]
        node.stop()
        (port,) = free_ports(1)
        node.config["cluster.listen"], node.announced = f"{HOST}:{port}", port
        cluster.configure(node)
        cluster.start(1)
        eventually(lambda: f"{HOST}:{port}" in [m["address"] for m in cluster.view(3)["members"]], TIMEOUT_S, "the new address is recorded")
        publish(cluster, 1, 1, 1)


@pytest.mark.suite("scenarios")
def test_killed_node_remembers_the_new_addresses_of_its_peers(tmp_path):
    """The peers cannot find the last node at its new address, and its configuration has their old ones."""
    with Cluster(tmp_path, 3, shards=2) as cluster:
        for number, node in enumerate(cluster.nodes, 1):
            cluster.settle()
            node.stop(signal.SIGKILL)
            (port,) = free_ports(1)
            node.config["cluster.listen"], node.announced = f"{HOST}:{port}", port
            cluster.configure(node)
            cluster.start(number)
            eventually(
                lambda port=port: f"{HOST}:{port}" in [member["address"] for member in cluster.view(3)["members"]],
                TIMEOUT_S,
                "the new address is recorded",
            )
        publish(cluster, 3, 1, 1)


def test_replacement_that_forms_second_cluster_is_fenced(tmp_path):
    with Cluster(tmp_path, 3, shards=2) as cluster:
        cluster.settle()
        publish(cluster, 1, 1, 5)
        node = cluster.nodes[0]
        # The others are stopped, so that the replacement bootstraps before they can reach it.
        cluster.kill(1, 2, 3)
        shutil.rmtree(node.folder / "data")
        cluster.configure(node, {})
        cluster.start(1)
        cluster.start(2, 3)
        logged(node, "ERROR", "this node is fenced", "second cluster")
        eventually(lambda: node.log.count("node started") == 3, TIMEOUT_S, "the node has restarted")
        eventually(lambda: b"second cluster" in health_failure(node), TIMEOUT_S, "its health check gives the reason")
        publish(cluster, 2, 6, 10)

        node.stop()
        shutil.rmtree(node.folder / "data")
        cluster.configure(node)
        cluster.start(1)
        assert_contents(cluster, 1, 10)


@pytest.mark.parametrize("removal", ["forget", pytest.param("force-new-cluster", marks=pytest.mark.timed)])
def test_replacement_of_removed_node_that_forms_second_cluster_is_fenced(tmp_path, removal):
    with Cluster(tmp_path, 3, shards=2) as cluster:
        cluster.settle()
        node, survivor = cluster.nodes[:2]
        node.stop()
        if removal == "forget":
            warrenctl(survivor, "cluster", "forget", node.name, "--yes")
        cluster.kill(2, 3)
        if removal == "force-new-cluster":
            survivor.run(removal, "--yes")
        shutil.rmtree(node.folder / "data")
        cluster.configure(node, {})
        cluster.start(1)
        cluster.start(*((2, 3) if removal == "forget" else (2,)))
        eventually(lambda: b"second cluster" in health_failure(node), TIMEOUT_S, "the replacement is fenced")


@pytest.mark.timed
@pytest.mark.parametrize("joined", [[], ["node6"]], ids=["replacements only", "with another node"])
def test_second_cluster_of_several_nodes_is_fenced_only_if_all_are_replacements(tmp_path, joined):
    with Cluster(tmp_path, 5, shards=2) as cluster:
        cluster.settle()
        cluster.kill(*cluster.all())
        first, second = cluster.nodes[:2]
        cluster.peers = {first.name: first.quic, second.name: second.quic}
        for node in (first, second):
            shutil.rmtree(node.folder / "data")
            cluster.configure(node)
        cluster.start(1, 2)
        for name in joined:
            cluster.add(name)
        cluster.start(3, 4, 5)
        if joined:
            # The former cluster dials every second, so the nodes have been claimed many times by then.
            time.sleep(5)
            assert not any("fenced" in node.log for node in cluster.nodes)
            publish(cluster, 1, 1, 1)
        else:
            for node in (first, second):
                eventually(lambda node=node: b"second cluster" in health_failure(node), TIMEOUT_S, f"{node.name} is fenced")


@pytest.mark.timed
def test_rebuilt_cluster_is_not_fenced_by_remnant_of_former_cluster(tmp_path):
    with Cluster(tmp_path, 3, shards=2) as cluster:
        cluster.settle()
        cluster.kill(1, 2, 3)
        first, second, remnant = cluster.nodes
        for node in (first, second):
            shutil.rmtree(node.folder / "data")
            cluster.configure(node, {first.name: first.quic, second.name: second.quic})
        cluster.start(1, 2)
        remnant.start()
        for node in (first, second):
            logged(node, "refused link from", "node3", "belongs to cluster")
            assert "fenced" not in node.log
        publish(cluster, 1, 1, 1)


@pytest.mark.timed
def test_replicas_of_node_that_stays_down_are_restored_on_spare_node(tmp_path):
    with Cluster(tmp_path, 4, {"cluster.restore_replicas_after_s": 1}, shards=4) as cluster:
        cluster.settle()
        publish(cluster, 1, 1, 5)

        def replicas_on_fourth() -> int:
            return sum("node4" in shard["replicas"] for shard in cluster.api(1).get("ring")["placements"])

        cluster.kill(4)
        eventually(lambda: replicas_on_fourth() == 0, TIMEOUT_S, "no shard is placed on node4")
        cluster.settle()
        eventually(lambda: "replicas of node4 have been restored" in str(cluster.api(1).get("doctor")), TIMEOUT_S, "the doctor says so")
        assert [member["name"] for member in cluster.view(1)["members"] if member["absent"]] == ["node4"]
        cluster.start(4)
        eventually(lambda: replicas_on_fourth() == 3, TIMEOUT_S, "node4 has its share again")
        cluster.settle()
        assert_contents(cluster, 4, 5)


def test_ca_is_rotated_without_restart(tmp_path):
    with Cluster(tmp_path / "cluster", 3, shards=2) as cluster:
        cluster.settle()
        publish(cluster, 1, 1, 5)
        live, new = cluster.authority.folder, Authority(tmp_path / "new", "new CA")

        def reload(node: Node, outcome: str = "reloaded peer TLS") -> None:
            before = len(lines_with(node, outcome))
            node.process.send_signal(signal.SIGHUP)
            eventually(lambda: len(lines_with(node, outcome)) > before, TIMEOUT_S, f"{node.name} logs {outcome}")

        def reload_all() -> None:
            for node in cluster.nodes:
                reload(node)

        old_ca, new_ca = ((folder / "ca.pem").read_text() for folder in (live, new.folder))
        (live / "ca.pem").write_text(old_ca + new_ca)
        reload_all()
        assert len(cluster.view(1)["authorities"]) == 2
        for node in cluster.nodes:
            shutil.copy(new.issue(node.name).with_suffix(".pem"), live)
            reload(node, "failed to reload peer TLS")
            shutil.copy(new.folder / f"{node.name}.key", live)
        reload_all()
        # A node that the machine pauses loses its links for these reasons.
        pause_reasons = ("idle timeout", "connection reset", "replaced by a newer link")
        closed = [line for node in cluster.nodes for line in lines_with(node, "link with node", "is down")]
        assert [line for line in closed if not any(reason in line for reason in pause_reasons)] == []

        (live / "ca.pem").write_text(new_ca)
        reload_all()
        for node in cluster.nodes:
            logged(node, "link with node", "is down")
        publish(cluster, 2, 6, 10)
        assert [node.log.count("node started") for node in cluster.nodes] == [1, 1, 1]
        # A restarted node trusts only the new CA.
        cluster.nodes[2].stop()
        cluster.start(3)
        assert_contents(cluster, 3, 10)
