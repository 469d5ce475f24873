"""Faults that leave every node running: a disk that hangs or is slow, a broken or lossy link, and a node that keeps pausing."""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest
from incidents import TIMEOUT, await_finding, connect, disk_alarm, findings
from launcher import Cluster
from programs import warrenctl
from replicated import declare_by_name
from targets import ApiError, eventually

pytestmark = [pytest.mark.slow, pytest.mark.timed("faults must be worked around within seconds"), pytest.mark.timeout(300)]

QUEUES = [f"orders-{number}" for number in range(24)]
#: Seconds within which the cluster must have worked around a fault.
FAILOVER = 20
#: Delays the syncs of files whose path has or lacks "raft-log", as long as the matching control file exists.
SYNC_INTERPOSER = r"""
#define _GNU_SOURCE
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long call, int fd) {
    char link[32], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    int is_log = readlink(link, path, sizeof path - 1) > 0 && strstr(path, "raft-log");
    while (access(is_log ? "hang-log" : "hang-state", F_OK) == 0) usleep(20000);
    if (access("slow", F_OK) == 0) usleep(200000);
    return syscall(call, fd);
}
int fsync(int fd) { return delayed(SYS_fsync, fd); }
int fdatasync(int fd) { return delayed(SYS_fdatasync, fd); }
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes whose syncs obey the control files in their directories."""
    library = tmp_path / "syncs.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=SYNC_INTERPOSER, text=True, check=True, timeout=60)
    cluster = Cluster(tmp_path)
    for node in cluster.nodes:
        node.environment["LD_PRELOAD"] = str(library)
    with cluster:
        prepare(cluster)
        yield cluster


@contextlib.contextmanager
def disk_fault(cluster: Cluster, fault: str, *nodes: int) -> Iterator[None]:
    files = [cluster.nodes[node - 1].folder / fault for node in nodes]
    for file in files:
        file.touch()
    try:
        yield
    finally:
        for file in files:
            file.unlink()


@contextlib.contextmanager
def stalled_threads(cluster: Cluster, node: int, prefix: str = "warren-shard") -> Iterator[None]:
    """Stops the threads of a node whose names have this prefix with ptrace, while its other threads keep running."""
    seize, interrupt, detach, any_thread, ptrace = 0x4206, 0x4207, 17, 0x40000000, ctypes.CDLL(None).ptrace
    tasks = Path(f"/proc/{cluster.pid(node)}/task").iterdir()
    threads = [int(task.name) for task in tasks if (task / "comm").read_text().startswith(prefix)]
    with contextlib.ExitStack() as stopped:
        for thread in threads:
            if ptrace(seize, thread, None, None) != 0:
                pytest.skip("ptrace is not permitted")
            stopped.callback(ptrace, detach, thread, None, None)
            assert ptrace(interrupt, thread, None, None) == 0
            os.waitpid(thread, any_thread)
        yield


def prepare(cluster: Cluster) -> None:
    eventually(cluster.nodes[0].has_shards, TIMEOUT, "the shards are placed")
    await_preferred_leaders(cluster)
    for queue in QUEUES:
        declare_by_name(cluster.api(1), queue, {"x-queue-type": "quorum"})


def leaders(cluster: Cluster, node: int) -> list[str | None]:
    return [shard["leader"] for shard in cluster.api(node).get("ring")["placements"]]


def await_preferred_leaders(cluster: Cluster) -> None:
    expected = sorted(node.name for node in cluster.nodes * 4)
    eventually(lambda: sorted(map(str, leaders(cluster, 1))) == expected, TIMEOUT, "each node leads four shards")
    eventually(lambda: all(node.healthy() for node in cluster.nodes), TIMEOUT, "all nodes are ready")


def elections(cluster: Cluster) -> int:
    return sum(node.log.count("became shard leader") + node.log.count("metadata leader changed") for node in cluster.nodes)


def assert_serves(cluster: Cluster, node: int) -> None:
    """Asserts that a node completes a declare, and confirms a message for every queue."""
    with connect(cluster, "order-service", node) as connection:
        channel = connection.channel()
        channel.queue_declare(f"new-{time.monotonic_ns()}", arguments={"x-queue-type": "quorum"})
        channel.confirm_select()
        for queue in QUEUES:
            assert channel.routed("", queue, b"order", timeout=FAILOVER)


@pytest.mark.parametrize(("store", "is_leader"), [("log", True), ("state", False)])
def test_node_with_hung_disk_hands_over_reports_itself_and_returns(cluster: Cluster, store: str, is_leader: bool) -> None:
    hung = cluster.leader(1) if is_leader else cluster.leader(1) % 3 + 1
    node, other = cluster.nodes[hung - 1], hung % 3 + 1
    with disk_fault(cluster, f"hang-{store}", hung):
        if store == "state":
            # Only a checkpoint syncs the state. The log is probed even while it is idle.
            with connect(cluster, "bulk", other) as connection:
                channel = connection.channel()
                channel.confirm_select()
                for _ in range(48):
                    assert channel.routed("", QUEUES[0], bytes(1 << 20), timeout=FAILOVER)
                channel.queue_purge(QUEUES[0])
        eventually(lambda: not {node.name, None} & set(leaders(cluster, other)), FAILOVER, "the shards have moved")
        assert_serves(cluster, other)
        assert cluster.leader(other) != hung
        with pytest.raises(ApiError, match="the disk is not responding"):
            node.api().get("health")
        assert "\nwarren_disk_hung 1\n" in node.metrics() and "the disk is not responding" in node.log
        eventually(lambda: findings(cluster, "node-down", other), FAILOVER, "the node is marked down")
        assert [finding["node"] for finding in findings(cluster, "disk-hung", other)] == [node.name]
        with pytest.raises(ApiError, match="would lose"):
            cluster.api(other).get("health", "checks", "node-is-quorum-critical")
    await_preferred_leaders(cluster)
    assert_serves(cluster, hung)


def test_node_with_hung_log_closes_its_connections_and_blocks_no_publishers(cluster: Cluster) -> None:
    consumer = connect(cluster, "consumer", 2)
    consumer.channel().consume(QUEUES[0])
    with disk_alarm(cluster):
        with disk_fault(cluster, "hang-log", 2):
            assert "disk is not responding" in consumer.expect_close(320, timeout=FAILOVER).text
            assert_serves(cluster, 1)
            # The node no longer learns of deleted users.
            with pytest.raises(ApiError, match="may be stale"):
                cluster.api(2).put("nodes", "node1", "watermarks", body={"memory": {"bytes": 0}})
        await_preferred_leaders(cluster)
        eventually(lambda: cluster.nodes[0].log.count("disk alarm raised on another node") == 2, TIMEOUT, "the alarm applies again")
    assert_serves(cluster, 2)


def test_alarm_of_a_hung_node_that_shards_need_is_reported(cluster: Cluster) -> None:
    warrenctl(cluster.nodes[0], "ring", "set", "replicas", "1", "--yes")
    cluster.settle(1)
    with disk_alarm(cluster):
        with disk_fault(cluster, "hang-state", 2):
            # Every node syncs its state store after a change of users.
            cluster.api(1).put("users", "operator", body={"password": "secret", "tags": ""})
            eventually(lambda: any("marking node down" in node.log for node in cluster.nodes), TIMEOUT, "the node is marked down")
            with pytest.raises(ApiError, match="alarms in effect"):
                cluster.api(1).get("health", "checks", "alarms")
        await_preferred_leaders(cluster)


def test_node_with_hung_log_exits_after_a_stop_signal(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    with disk_fault(cluster, "hang-log", 2):
        eventually(lambda: "the disk is not responding" in node.log, FAILOVER, "the node notices the hang")
        node.process.terminate()
        assert node.process.wait(FAILOVER) == -signal.SIGKILL
    assert "the node has not stopped in time" in node.log
    assert_serves(cluster, 1)


def test_slow_or_stalled_disks_on_all_nodes_are_reported_and_cause_no_election(cluster: Cluster) -> None:
    before = elections(cluster)
    with disk_fault(cluster, "slow", *cluster.all()):
        assert "a sync takes about" in await_finding(cluster, "disk-slow")["summary"]
    with connect(cluster, "idle-client") as connection:
        with disk_fault(cluster, "hang-log", *cluster.all()):
            eventually(lambda: len(findings(cluster, "disk-hung")) == 3, FAILOVER, "all disks hang")
        connection.channel().queue_declare("after-the-stall")
    assert_serves(cluster, 1)
    assert elections(cluster) == before


def test_stalled_shard_threads_cause_no_election_that_the_peer_cannot_win(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2) as cluster:
        cluster.settle(2)
        eventually(lambda: leaders(cluster, 1).count("node2") == 6, TIMEOUT, "each node leads six shards")
        before = elections(cluster)
        with stalled_threads(cluster, 2):
            eventually(lambda: "a shard thread is not responding" in cluster.nodes[1].log, FAILOVER, "the node logs the stall")
            # Long enough for many leader leases to expire.
            time.sleep(8)
            assert "\nwarren_shard_groups_without_leader 0\n" in cluster.nodes[0].metrics()
            assert {shard["state"] for shard in cluster.api(1).get("ring")["placements"]} == {"no-quorum"}
        eventually(lambda: "the shard thread is responding again" in cluster.nodes[1].log, FAILOVER, "the stall ends")
        assert elections(cluster) == before


def test_short_stall_of_the_control_thread_causes_no_election(cluster: Cluster) -> None:
    before = sum(node.log.count("became shard leader") for node in cluster.nodes)
    with connect(cluster, "order-service", 1) as connection:
        channel = connection.channel()
        channel.confirm_select()
        for node in cluster.all():
            with stalled_threads(cluster, node, "warren-control"):
                # Longer than the election timeout.
                time.sleep(0.5)
            for queue in QUEUES:
                assert channel.routed("", queue, b"order", timeout=FAILOVER)
    assert sum(node.log.count("became shard leader") for node in cluster.nodes) == before


def test_node_with_stalled_shard_threads_loses_its_shards_reports_itself_and_returns(cluster: Cluster) -> None:
    with stalled_threads(cluster, 2):
        eventually(lambda: "a shard thread is not responding" in cluster.nodes[1].log, FAILOVER, "the node logs the stall")
        eventually(lambda: not {"node2", None} & set(leaders(cluster, 1)), FAILOVER, "the shards have moved")
        assert_serves(cluster, 1)
        with pytest.raises(ApiError, match="a shard thread has not responded"):
            cluster.api(2).get("health")
        assert await_finding(cluster, "node-not-serving")["node"] == "node2"
    await_preferred_leaders(cluster)
    assert_serves(cluster, 2)


def test_leaders_avoid_a_broken_link_and_return(tmp_path: Path) -> None:
    with Cluster(tmp_path, far=True) as cluster:
        assert cluster.relay
        prepare(cluster)
        # The first cut includes the metadata leader, which then moves, so the second is between followers.
        near = 2 if cluster.leader(1) == 2 else 1
        third, name = 3 - near, cluster.nodes[near - 1].name
        for _ in range(2):
            cluster.relay.dropped_ports = {cluster.nodes[near - 1].quic}
            eventually(lambda: set(leaders(cluster, third)) == {f"node{third}"}, FAILOVER, "all shards have moved")
            eventually(lambda: all(node.healthy() for node in cluster.nodes), FAILOVER, "all nodes are ready")
            assert cluster.leader(third) == third
            before = elections(cluster)
            for node in cluster.all():
                assert_serves(cluster, node)
                summary = await_finding(cluster, "link-missing", node)["summary"]
                assert "far" in summary and name in summary
            with pytest.raises(ApiError, match="would lose"):
                cluster.api(third).get("health", "checks", "node-is-quorum-critical")
            with connect(cluster, "rpc-client", 3) as connection:
                connection.channel().queue_declare("replies", exclusive=True)
                eventually(lambda: not cluster.nodes[near - 1].healthy(), FAILOVER, "a queue that cannot move is out of reach")
                assert cluster.nodes[2].healthy()
            assert elections(cluster) == before
            cluster.relay.dropped_ports = set()
            await_preferred_leaders(cluster)


@pytest.mark.parametrize(("inbound", "outbound"), [(0.3, 0.3), (0.3, 0), (0, 0.3)])
def test_node_with_packet_loss_is_reported_and_hands_over_until_it_ends(tmp_path: Path, inbound: float, outbound: float) -> None:
    with Cluster(tmp_path, far=True) as cluster:
        assert cluster.relay
        prepare(cluster)
        cluster.relay.loss_in, cluster.relay.loss_out = inbound, outbound
        assert "far" in await_finding(cluster, "packet-loss")["summary"]
        eventually(lambda: set(leaders(cluster, 1)) == {"node1", "node2"} and cluster.leader(1) != 3, FAILOVER, "the leaders have moved")
        assert_serves(cluster, 1)
        assert "far" not in leaders(cluster, 1)
        cluster.relay.loss_in = cluster.relay.loss_out = 0
        await_preferred_leaders(cluster)
        eventually(lambda: not findings(cluster, "packet-loss"), FAILOVER, "the finding has gone")


def prepare_far_follower(cluster: Cluster) -> int:
    """Makes sure that the far node does not lead the metadata group, and returns the node that does."""
    if cluster.leader(1) == 3:
        cluster.kill(3)
        eventually(lambda: cluster.leader(1) != 3, FAILOVER, "another node leads the metadata group")
        cluster.nodes[2].start()
    prepare(cluster)
    return cluster.leader(1)


def slow_down_far_node(cluster: Cluster, leader: int, padded_exchanges: int) -> None:
    """Slows the leader's link to the far node, and imports exchanges that each take half a second to cross it."""
    assert cluster.relay
    cluster.relay.slow_port = cluster.nodes[leader - 1].quic
    exchanges = [{"vhost": "/", "name": f"e{n}", "type": "direct", "durable": True, "arguments": {"pad": os.urandom(25_000).hex()}} for n in range(padded_exchanges)]
    cluster.api(leader).post("definitions", body={"exchanges": exchanges})


def test_node_with_a_lagging_routing_table_blocks_neither_declares_nor_new_queues(tmp_path: Path) -> None:
    with Cluster(tmp_path, far=True) as cluster:
        assert cluster.relay
        leader = prepare_far_follower(cluster)
        slow_down_far_node(cluster, leader, padded_exchanges=120)
        queues = [f"late-{number}" for number in range(24)]
        with connect(cluster, "order-service", 3 - leader) as connection:
            channel = connection.channel()
            channel.confirm_select()
            for queue in queues:
                channel.queue_declare(queue, arguments={"x-queue-type": "quorum"})
            outcomes = channel.confirms([channel.publish("", queue, b"order") for queue in queues], timeout=FAILOVER)
            assert list(outcomes.values()) == ["ack"] * len(queues)
            assert all(channel.get(queue).body == b"order" for queue in queues)
        assert "the routing table lags" in cluster.nodes[2].log
        eventually(lambda: "marking node as lagging" in cluster.nodes[leader - 1].log, FAILOVER, "the far node is marked as lagging")
        assert not cluster.nodes[2].healthy()
        cluster.relay.slow_port = None
        await_preferred_leaders(cluster)


def test_node_catches_up_through_a_slow_network(tmp_path: Path) -> None:
    """The changes take longer to arrive than an append's usual timeout."""
    with Cluster(tmp_path, far=True) as cluster:
        leader = prepare_far_follower(cluster)
        slow_down_far_node(cluster, leader, padded_exchanges=10)
        eventually(cluster.nodes[2].healthy, 2 * FAILOVER, "the far node is ready")
        assert cluster.api(3).get("exchanges", "/", "e9")["name"] == "e9"


@pytest.mark.parametrize("far_node_leads", [False, True], ids=["append", "proposal"])
def test_large_import_on_a_slow_network_costs_no_lease(tmp_path: Path, far_node_leads: bool) -> None:
    with Cluster(tmp_path, 2, shards=2, far=True) as cluster:
        assert cluster.relay
        cluster.settle(2)

        def has_leader() -> bool:
            leader = cluster.leader(1)
            if (leader == 2) == far_node_leads:
                return True
            cluster.nodes[leader - 1].stop(signal.SIGTERM)
            cluster.start(leader)
            return False

        eventually(has_leader, 4 * FAILOVER, "the intended node leads")
        cluster.settle(2)
        with ThreadPoolExecutor() as pool:
            imported = pool.submit(slow_down_far_node, cluster, 1, padded_exchanges=10)
            while not wait([imported], timeout=0.1).done:
                assert all(node.healthy() for node in cluster.nodes)
            imported.result()
        assert cluster.api(2).get("exchanges", "/", "e9")["name"] == "e9"


def test_small_import_overtakes_replication_on_a_slow_network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The far node has no thread links, so its shards share a connection with the metadata group."""
    monkeypatch.setattr("relay.SLOW_BYTES_PER_S", 1_000_000)
    with Cluster(tmp_path, far=True) as cluster:
        assert cluster.relay
        leader = prepare_far_follower(cluster)
        node = cluster.nodes[leader - 1]
        queues = [queue["name"] for queue in node.api().get("queues") if node.name in queue["node"]]
        cluster.relay.slow_port = node.quic
        with node.connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            for number in range(24):
                channel.basic_publish("", queues[number % len(queues)], os.urandom(1 << 20))
        slow_down_far_node(cluster, leader, padded_exchanges=4)
        assert "lags behind the metadata log" not in node.log
        assert cluster.api(3).get("exchanges", "/", "e3")["name"] == "e3"


def test_drain_during_a_broken_link_keeps_a_connected_majority(tmp_path: Path) -> None:
    with Cluster(tmp_path, far=True) as cluster:
        assert cluster.relay
        prepare(cluster)
        cluster.relay.dropped_ports = {cluster.nodes[0].quic}
        eventually(lambda: set(leaders(cluster, 2)) == {"node2"}, FAILOVER, "all shards have moved")
        eventually(lambda: all(node.healthy() for node in cluster.nodes), FAILOVER, "all nodes are ready")
        result = warrenctl(cluster.nodes[1], "cluster", "drain", "node2", "--yes", "--wait", "--timeout", "5", status=None)
        assert result.returncode != 0, "the drain cannot finish"
        assert_serves(cluster, 1)


def test_doctor_reports_elections_caused_by_a_pausing_node(cluster: Cluster) -> None:
    assert not findings(cluster, "frequent-elections")
    for _ in range(4):
        before = sum(node.log.count("became shard leader") for node in cluster.nodes[:2])
        os.kill(cluster.pid(3), signal.SIGSTOP)
        try:
            eventually(
                lambda before=before: sum(node.log.count("became shard leader") for node in cluster.nodes[:2]) >= before + 4,
                TIMEOUT,
                "its shards have new leaders",
            )
        finally:
            os.kill(cluster.pid(3), signal.SIGCONT)
        await_preferred_leaders(cluster)
    assert "unplanned elections in the last 5 minutes" in await_finding(cluster, "frequent-elections")["summary"]
