"""Declares and binds that would fill a disk wait and are then refused, while other clients continue."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from amqp import Channel, Connection, ConnectionClosed
from launcher import Cluster
from small_disks import MIB, body, cluster_on_small_disks, data_dir, leave_free
from targets import ApiError, eventually

DISK_BYTES = 256 * MIB
#: The changes in flight. A refilling allowance admits them well before their timeout.
BATCH = 4
HELD_BACK = "holding back this virtual host's new queues"

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


def padding(number: int) -> dict[str, str]:
    """Returns arguments that are nearly large, and hardly compress."""
    return {"padding": body(number, 2000).hex()}


def connect_as_tenant(cluster: Cluster, node: int) -> Connection:
    api = cluster.api(node)
    api.put("vhosts", "tenant")
    api.put("permissions", "tenant", "guest", body={"configure": ".*", "write": ".*", "read": ".*"})
    return Connection(cluster.amqp(node), vhost="tenant", timeout=60)


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("change", ["bindings", "churn"])
def test_flood_of_small_changes_is_held_back_before_the_disk_fills(tmp_path: Path, change: str, nodes: int) -> None:
    def send(channel: Channel, number: int) -> None:
        if change == "bindings":
            channel.send("queue.bind", queue="q", exchange="amq.direct", routing_key=str(number), arguments=padding(number), nowait=True)
        else:
            # The exchange exists when each declare arrives, because its deletion is still in flight.
            channel.send("exchange.delete", exchange="churn", nowait=True)
            channel.send("exchange.declare", exchange="churn", type="direct", durable=True, arguments=padding(number), nowait=True)

    def flood(channel: Channel, until: Callable[[], bool]) -> None:
        for first in range(0, DISK_BYTES // 4000, BATCH):
            for number in range(first, first + BATCH):
                send(channel, number)
            channel.barrier()
            if until():
                return

    with cluster_on_small_disks(tmp_path / "cluster", nodes, DISK_BYTES) as cluster, connect_as_tenant(cluster, 1) as other:
        full = cluster.nodes[nodes - 1]
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            channel.queue_declare("q")
            channel.confirm_select()
            assert channel.publish_confirmed("", "q", b"kept").outcome == "ack"
            leave_free(cluster, nodes, 4 * MIB)
            if nodes == 1:
                with pytest.raises(ConnectionClosed, match=r"506 .*may add no more queues"):
                    flood(channel, until=lambda: False)
            else:
                # The others could do without this disk, so the virtual host may continue slowly.
                flood(channel, until=lambda: HELD_BACK in cluster.nodes[0].log)
        assert HELD_BACK in cluster.nodes[0].log

        channel = other.channel()
        channel.queue_bind(channel.queue_declare("", durable=False, exclusive=True).queue, "amq.direct", "key")
        with Connection(cluster.amqp(nodes), timeout=60) as connection:
            channel = connection.channel()
            channel.queue_declare("q")
            assert channel.get("q").body == b"kept"
            (data_dir(cluster, nodes) / "filler").unlink()
            for number in range(100):
                channel.exchange_declare(f"later{number}", "direct", arguments=padding(number))
        assert "storage write failed" not in full.log


def test_deep_pipelines_of_binds_do_not_fill_the_disks(tmp_path: Path) -> None:
    def flood(client: int) -> None:
        with Connection(cluster.amqp(client % 3 + 1), timeout=120) as connection:
            channel = connection.channel()
            channel.queue_declare("q")
            # The broker may close the connection while this client is still sending.
            with pytest.raises((ConnectionClosed, OSError)):
                for number in range(client * 5000, (client + 1) * 5000):
                    channel.send("queue.bind", queue="q", exchange="amq.direct", routing_key=str(number), arguments=padding(number), nowait=True)
                channel.barrier()

    with cluster_on_small_disks(tmp_path / "cluster", 3, DISK_BYTES) as cluster, ThreadPoolExecutor(6) as pool:
        for node in cluster.all():
            leave_free(cluster, node, 4 * MIB)
        list(pool.map(flood, range(6)))
        for node in cluster.nodes:
            assert HELD_BACK in node.log and "storage write failed" not in node.log


@pytest.mark.timed
def test_close_waits_while_its_binds_are_admitted_slowly(tmp_path: Path) -> None:
    def bind(number: int) -> None:
        channel.send("queue.bind", queue="q", exchange="amq.direct", routing_key=str(number), arguments=padding(number), nowait=True)

    with cluster_on_small_disks(tmp_path / "cluster", 3, DISK_BYTES) as cluster, Connection(cluster.amqp(1), timeout=60) as connection:
        channel = connection.channel()
        channel.queue_declare("q")
        leave_free(cluster, 3, 4 * MIB)
        eventually(lambda: cluster.nodes[2].log.count("releasing the reserve"), 30, "the reserve is released")
        (data_dir(cluster, 3) / "filler").rename(data_dir(cluster, 3) / "first-filler")
        leave_free(cluster, 3, 14 * MIB)
        # The allowance covers about 60 of these, and admits one more per second.
        for number in range(85):
            bind(number)
        connection.send(0, "connection.close", reply_code=200)
        connection.wait(0, "connection.close-ok")
        assert HELD_BACK in cluster.nodes[0].log
        assert sum(binding["source"] == "amq.direct" for binding in cluster.api(1).get("bindings")) == 85


def test_large_declares_wait_and_fail_while_a_peer_has_a_disk_alarm(tmp_path: Path) -> None:
    large = {"padding": "x" * 5000}

    def declare(name: str, arguments: dict[str, str]) -> None:
        with Connection(cluster.amqp(1), timeout=60) as connection:
            connection.channel().exchange_declare(name, "direct", arguments=arguments)

    def declare_without_waiting(channel: Channel, name: str, arguments: dict[str, str]) -> None:
        channel.send("exchange.declare", exchange=name, type="direct", durable=True, nowait=True, arguments=arguments)

    def declare_and_close(name: str) -> None:
        with Connection(cluster.amqp(1), timeout=60) as connection:
            declare_without_waiting(connection.channel(), name, large)
            connection.send(0, "connection.close", reply_code=200)
            connection.wait(0, "connection.close-ok")

    def put(name: str) -> None:
        cluster.api(1).put("exchanges", "/", name, body={"type": "direct", "durable": True, "arguments": large})

    def names() -> set[str]:
        return {each["name"] for each in cluster.api(1).get("exchanges") if each["name"] and not each["name"].startswith("amq.")}

    with cluster_on_small_disks(tmp_path / "cluster", 3, DISK_BYTES) as cluster, ThreadPoolExecutor() as pool:
        put("existing")
        leave_free(cluster, 2, 20 * MIB)
        eventually(lambda: "disk alarm raised" in cluster.nodes[0].log, 30, "the first node knows of the alarm")
        put("existing")
        over_http, closing = pool.submit(put, "refused"), pool.submit(declare_and_close, "before-close")
        with pytest.raises(ConnectionClosed, match=r"506 .*low on disk space"), Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            declare_without_waiting(channel, "refused", large)
            channel.exchange_declare("behind-refused", "direct")
        with pytest.raises(ApiError, match=r"503: .*low on disk space"):
            over_http.result()
        with pytest.raises(ConnectionClosed, match=r"320 .*low on disk space"):
            closing.result()
        waiting = [pool.submit(declare, "late", large), pool.submit(declare_and_close, "late-close")]
        declare("small", {"padding": "x" * 4000})
        assert not any(each.done() for each in waiting)
        (data_dir(cluster, 2) / "filler").unlink()
        # A new limit ends the hold of the alarm, which could otherwise outlast the wait.
        cluster.api(2).put("nodes", "node2", "watermarks", body={"disk_free": {"bytes": MIB}})
        for each in waiting:
            each.result()
        assert names() == {"existing", "late", "late-close", "small"}
