"""A node with default settings stays within its container's memory limit, and follows that limit when it changes."""

from __future__ import annotations

import contextlib
import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from launcher import Cluster, Node
from memory_workloads import KIB, MIB, TIMEOUT_S, WORKLOADS, Driver, driver_beside_tenant, names, peak_rss
from modest_tenant import beside_modest_tenant
from ports import free_ports
from programs import warrenctl
from small_disks import UNSHARE
from targets import HOST, REPOSITORY, eventually

LIMIT = 512 * MIB
#: Workloads that need their confirms run before those that may raise the alarm.
STORING = ("deduplication_keys", "backlogs_on_disk", "fanout_in_batches")
STALLING = ("stalled_stream_readers", "stalled_readers_of_large_entries", "stalled_consumers")
FLOODING = ("backlog_in_memory", "dead_letters", "uncommitted_transactions", "unread_replies", "amqp10_partial_transfers", "amqp10_transfers_during_an_alarm")


def set_limit(node: Node, limit: int) -> None:
    """A directory stands in for the node's cgroup, so the kernel does not enforce the limit."""
    group = node.folder / "cgroup"
    group.mkdir(exist_ok=True)
    (group / "new").write_text(f"{limit}\n")
    (group / "new").replace(group / "memory.max")
    node.within = [*UNSHARE, "sh", "-c", 'mount --bind "$0" /sys/fs/cgroup && exec "$@"', str(group)]


@contextlib.contextmanager
def container(directory: Path, shards: int = 12) -> Iterator[tuple[Cluster, int]]:
    """Yields a cluster of one node, and its stream port."""
    (port,) = free_ports(1)
    cluster = Cluster(directory, 1, {"runtime.threads": 2, "stream.listen": f"{HOST}:{port}"}, shards=shards)
    set_limit(cluster.nodes[0], LIMIT)
    if subprocess.run([*cluster.nodes[0].within, "true"], check=False).returncode:
        pytest.skip("mount namespaces are not available")
    with cluster:
        cluster.settle(1)
        yield cluster, port


def peak_size(pid: int) -> int:
    """Returns the peak resident size without the program's file, whose pages the kernel can reclaim."""
    return peak_rss(pid) - int(Path(f"/proc/{pid}/status").read_text().split("RssFile:")[1].split()[0]) * KIB


def pools(cluster: Cluster, field: str) -> dict[str, int]:
    return {pool["name"]: pool[field] for pool in cluster.api(1).get("nodes", "node1")["memory_pools"]}


def test_pools_are_shown_and_follow_the_containers_limit(tmp_path: Path) -> None:
    with container(tmp_path, shards=1) as (cluster, _):
        node, manual = cluster.nodes[0], (REPOSITORY / "crates/docs/internals/failures.md").read_text()
        shown, metrics = warrenctl(node, "node", "show", "node1").stdout, node.metrics()
        for name in pools(cluster, "used_bytes"):
            assert f"`{name}`" in manual and f'warren_memory_pool_limit_bytes{{pool="{name}"}}' in metrics
            assert re.search(rf"^ +{name} .*B .*MiB", shown, re.MULTILINE), shown
        assert b"dirty_decay_ms:0" in Path(f"/proc/{cluster.pid(1)}/environ").read_bytes()
        for limit in 4 * LIMIT, LIMIT:
            set_limit(node, limit)
            eventually(lambda limit=limit: pools(cluster, "limit_bytes")["keys"] == int(limit * 0.6) // 2, 30, "the node notices the limit")
            state = node.api().get("nodes", "node1")
            assert (state["queued_bytes_limit"], state["memory_ceiling"]) == (int(limit * 0.6), limit // 5 * 4)


def run_together(cluster: Cluster, port: int, *phases: tuple[str, ...]) -> None:
    """Runs each phase's workloads concurrently, in virtual hosts of their own. All clients stay connected until the end."""
    api = cluster.api(1)
    with contextlib.ExitStack() as clients:
        for phase in phases:
            for name in phase:
                api.put("vhosts", name)
                api.put("permissions", name, "guest", body={"configure": ".*", "write": ".*", "read": ".*"})
            drivers = [clients.enter_context(contextlib.closing(Driver(cluster, port, name))) for name in phase]
            with ThreadPoolExecutor(len(phase)) as threads:
                list(threads.map(lambda driver: WORKLOADS[driver.vhost].run(driver), drivers))
            drivers[0].await_quiet()
            peak, used = peak_size(cluster.pid(1)), {name: size // MIB for name, size in pools(cluster, "used_bytes").items() if size >= MIB}
            print(f"peak: {peak // MIB} MiB, pools: {used}")
        assert peak < LIMIT
    transient = ("deliveries", "publishes", "blocked_publishes", "stream_batches", "stream_reads")
    for name in sum(phases, ()):
        for queue in api.get("queues", name):
            if not queue["durable"]:
                api.delete("queues", name, queue["name"])
    eventually(lambda: not any(map(pools(cluster, "used_bytes").get, transient)), TIMEOUT_S, "the charges of the clients are released")
    eventually(lambda: not api.get("nodes", "node1")["mem_alarm"], TIMEOUT_S, "the alarm clears")


@pytest.mark.timed
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", STORING + STALLING + FLOODING)
def test_workload_alone_fits(tmp_path: Path, name: str) -> None:
    with container(tmp_path) as (cluster, port), beside_modest_tenant(cluster):
        run_together(cluster, port, (name,))


@pytest.mark.timed
@pytest.mark.timeout(900)
def test_workloads_together_fit(tmp_path: Path) -> None:
    with container(tmp_path) as (cluster, port):
        with beside_modest_tenant(cluster):
            run_together(cluster, port, STORING, STALLING, FLOODING)
        assert "memory alarm raised" in cluster.nodes[0].log
        cluster.kill(1)
        cluster.start(1)
        cluster.settle(1)
        with contextlib.closing(Driver(cluster, port)) as driver:
            driver.declare("largest")
            assert driver.flood("", "largest", size=16 * MIB, total=16 * MIB)
            assert len(driver.control.get("largest").body) == 16 * MIB
        assert peak_size(cluster.pid(1)) < LIMIT


@pytest.mark.timed
@pytest.mark.timeout(900)
def test_many_publishers_of_large_messages_fit(tmp_path: Path) -> None:
    queues, body = names(60), bytes(8 * MIB)
    with container(tmp_path) as (cluster, port), driver_beside_tenant(cluster, port) as driver, ThreadPoolExecutor(len(queues)) as threads:
        driver.declare(*queues)
        channels = [driver.channel() for _ in queues]
        assert all(threads.map(lambda channel, queue: all(channel.routed("", queue, body, timeout=TIMEOUT_S) for _ in range(2)), channels, queues))
        peak = peak_size(cluster.pid(1))
        print(f"peak: {peak // MIB} MiB")
        assert peak < LIMIT


@pytest.mark.timed
@pytest.mark.timeout(900)
@pytest.mark.parametrize("reader", ["consumers", "gets", "statistics"])
def test_large_messages_of_many_queues_are_read_within_the_limit(tmp_path: Path, reader: str) -> None:
    queues = names(200)
    with container(tmp_path) as (cluster, port), driver_beside_tenant(cluster, port) as driver:
        driver.declare(*queues, bound_to="amq.fanout")
        assert driver.flood("amq.fanout", "", 8 * MIB, 8 * MIB, properties={"timestamp": 1})

        def receive(queue: str) -> int:
            channel = driver.channel()
            if reader == "gets":
                return len(channel.get(queue).body)
            channel.consume(queue)
            return len(channel.deliveries(1, timeout=TIMEOUT_S)[0].body)

        if reader == "statistics":
            eventually(lambda: all(queue.get("head_message_timestamp") for queue in cluster.api(1).get("queues", "/")), TIMEOUT_S)
        else:
            with ThreadPoolExecutor(len(queues)) as threads:
                assert set(threads.map(receive, queues)) == {8 * MIB}
        peak = peak_size(cluster.pid(1))
        print(f"peak: {peak // MIB} MiB")
        assert peak < LIMIT


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize(("count", "size"), [(200, MIB), (400, 500 * KIB)])
def test_frozen_consumers_of_a_fanout_block_no_publisher(tmp_path: Path, count: int, size: int) -> None:
    with container(tmp_path, shards=3) as (cluster, port), driver_beside_tenant(cluster, port) as driver:
        driver.declare(*names(count), bound_to="amq.fanout")
        for queue in names(count):
            driver.stall(queue, 1, prefetch=100)
        assert driver.flood("amq.fanout", "", size, 8 * MIB)
        driver.await_quiet()
        assert "memory alarm raised" not in cluster.nodes[0].log
        assert peak_size(cluster.pid(1)) < LIMIT
