"""A shortage of memory or disk space blocks the virtual host that has caused it, and no other."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import mqtt_client
from amqp import Channel, ChannelClosed, Connection, Deadline
from incidents import await_finding, findings
from launcher import TIMEOUT_S, Cluster
from programs import warrenctl
from small_disks import MIB, body, cluster_on_small_disks, has_disk_alarm, publish_confirmed
from targets import eventually

SIZE = 256 << 10
STREAM = {"x-queue-type": "stream"}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    config = {"limits.memory_watermark": "16MiB", "limits.paging_bytes_max": 0}
    with Cluster(tmp_path_factory.mktemp("shares"), 3, config, shards=1) as cluster:
        cluster.settle()
        add_vhost(cluster, "shop")
        yield cluster


@pytest.fixture
def cluster(nodes: Cluster) -> Iterator[Cluster]:
    """A cluster with the modest tenant `shop`, and a new one, `greedy`."""
    add_vhost(nodes, "greedy")
    yield nodes
    nodes.api(1).delete("vhosts", "greedy")
    eventually(lambda: all("warren_publishers_blocked 0" in node.metrics() for node in nodes.nodes), TIMEOUT_S, "the alarms have ended")


def add_vhost(cluster: Cluster, name: str) -> None:
    cluster.api(1).put("vhosts", name)
    cluster.api(1).put("permissions", name, "guest", body=dict.fromkeys(("configure", "write", "read"), ".*"))


@contextlib.contextmanager
def channel_in(cluster: Cluster, vhost: str, node: int = 1, confirms: bool = True) -> Iterator[Channel]:
    connection = Connection(cluster.amqp(node), vhost=vhost, timeout=TIMEOUT_S)
    try:
        channel = connection.channel()
        if confirms:
            channel.confirm_select()
        yield channel
    finally:
        connection.drop()


def is_blocked(channel: Channel) -> bool:
    return any(event.name == "connection.blocked" for event in channel.connection.inbox[0])


def publish_until_blocked(channel: Channel, queue: str, size: int = SIZE, **options: object) -> str:
    """Returns the reason of the block."""
    for number in range(4000):
        channel.publish("", queue, body(number, size), **options)
        channel.connection.pump_for(TIMEOUT_S, lambda: is_blocked(channel) or bool(channel.connection.inbox[channel.number]))
        if is_blocked(channel):
            return str(channel.connection.wait(0, "connection.blocked").reason)
        channel.wait("basic.ack")
    raise AssertionError("the publisher was never blocked")


def assert_shop_is_served(cluster: Cluster) -> None:
    for node in cluster.all():
        with channel_in(cluster, "shop", node) as shop:
            for queue, options in {"orders": {}, f"replies{node}": {"durable": False}, "events": {"arguments": STREAM}}.items():
                shop.queue_declare(queue, **options)
                publish_confirmed(shop, "", queue, range(2), 80 << 10)
            assert len(shop.drain("orders") + shop.drain(f"replies{node}")) == 4
            assert not is_blocked(shop)


def await_block(cluster: Cluster, resource: str) -> str:
    """Waits until all nodes name `greedy`, and no other virtual host. Returns the doctor's summary."""
    expected = [f'{{vhost="greedy",reason="{resource}"}} 1']
    eventually(lambda: all(re.findall(r"^warren_vhost_blocked_reason(.*)$", node.metrics(), re.M) == expected for node in cluster.nodes), TIMEOUT_S, "greedy is blocked")
    assert "\nwarren_publishers_blocked 1\n" in cluster.nodes[0].metrics()
    return str(await_finding(cluster, "vhost-blocked")["summary"])


def test_memory_alarm_blocks_only_the_large_holder_unless_it_is_forced(cluster: Cluster) -> None:
    with channel_in(cluster, "greedy") as greedy, channel_in(cluster, "shop", 2) as shop:
        shop.queue_declare("orders")
        greedy.queue_declare("forgotten", durable=False)
        assert publish_until_blocked(greedy, "forgotten") == "low on memory"
        assert re.search(r"'greedy' are blocked: node1 is low on memory.* Largest queues: 'forgotten'", await_block(cluster, "memory"))
        assert_shop_is_served(cluster)
        assert shop.routed("", "orders", b"order") and shop.get("orders") and not is_blocked(shop)
        assert "vhost 'greedy' are blocked" in cluster.api(3).get("cluster", "verdict")["summary"]
        assert re.search(r"holds a large share of a node's memory.*greedy", cluster.nodes[2].log)

        warrenctl(cluster.nodes[0], "set_vm_memory_high_watermark", "0")
        eventually(lambda: "reason=" not in "".join(re.findall(r"^warren_vhost_blocked_reason.*", cluster.nodes[1].metrics(), re.M)), TIMEOUT_S, "the alarm is general")
        tag = shop.publish("", "orders", b"waits")
        shop.connection.wait(0, "connection.blocked")
        warrenctl(cluster.nodes[0], "set_vm_memory_high_watermark", "absolute", str(16 * MIB))
        assert shop.confirms([tag]) == {tag: "ack"} and shop.get("orders")
        cluster.api(1).delete("queues", "greedy", "forgotten", "contents")
        greedy.connection.wait(0, "connection.unblocked")


def test_many_queues_with_keys_evict_none_of_a_smaller_virtual_host(cluster: Cluster) -> None:
    def send_keys(channel: Channel, queue: str, keys: int) -> int:
        """Returns the number of messages that were not duplicates."""
        channel.queue_declare(queue, durable=False, arguments={"x-message-deduplication": True, "x-cache-ttl": 3_600_000})
        tags = [channel.publish("", queue, b"", headers={"x-deduplication-header": f"{key:0200}"}) for key in range(keys)]
        channel.confirms(tags)
        count = int(channel.exists(queue).message_count)
        channel.queue_purge(queue)
        return count

    with channel_in(cluster, "greedy") as greedy, channel_in(cluster, "shop") as shop:
        assert send_keys(shop, "keyed", 4000) == 4000
        for number in range(200):
            send_keys(greedy, f"keyed{number}", 1000)
            if "\nwarren_keys_evicted_total 0\n" not in cluster.nodes[0].metrics():
                break
        else:
            raise AssertionError("no key was evicted")
        assert send_keys(shop, "keyed", 4000) == 0
    cluster.api(1).delete("queues", "shop", "keyed")


def test_open_transaction_blocks_only_its_virtual_host(cluster: Cluster) -> None:
    with channel_in(cluster, "greedy", confirms=False) as worker:
        worker.queue_declare("jobs")
        worker.call("tx.select")
        for _ in range(400):
            worker.publish("", "jobs", bytes(60 << 10))
            worker.send("basic.qos", prefetch_count=1)
            worker.connection.pump_for(TIMEOUT_S, lambda: is_blocked(worker) or bool(worker.connection.inbox[worker.number]))
            if is_blocked(worker):
                break
            worker.wait("basic.qos-ok")
        await_block(cluster, "memory")
        assert_shop_is_served(cluster)


def test_delayed_messages_block_only_their_virtual_host(cluster: Cluster) -> None:
    with channel_in(cluster, "greedy") as greedy:
        for number in range(50):
            greedy.queue_declare(f"reminders{number}")
            greedy.queue_bind(f"reminders{number}", "amq.fanout")
        for first in range(0, 20_000, 100):
            tags = [greedy.publish("amq.fanout", "", b"", headers={"x-delivery-delay": 3_600_000 + n * 7919 % 10**7}) for n in range(first, first + 100)]
            greedy.connection.pump_for(TIMEOUT_S, lambda: is_blocked(greedy) or any(event.delivery_tag == tags[-1] for event in greedy.connection.inbox[greedy.number]))
            greedy.connection.inbox[greedy.number].clear()
            if is_blocked(greedy):
                break
        await_block(cluster, "memory")
        assert_shop_is_served(cluster)


def test_leaked_consumers_are_reported_and_then_refused(cluster: Cluster) -> None:
    with channel_in(cluster, "greedy") as greedy, channel_in(cluster, "shop") as shop:
        greedy.queue_declare("replies", durable=False)
        other = greedy.connection.channel()
        other.queue_declare("unread", durable=False)
        for _ in range(1001):
            greedy.consume("replies")
        assert "1001 consumers on queue 'replies' in vhost 'greedy'" in await_finding(cluster, "consumer-leak")["summary"]
        # A refusal ends its channel's consumers. The last channel has none, so the memory stays full.
        for per_channel in (100, 1):
            with pytest.raises(ChannelClosed, match="cancel unused consumers"):
                for _ in range(200):
                    leaker = greedy.connection.channel()
                    for _ in range(per_channel):
                        leaker.consume("replies")
        assert "has refused a consumer" in findings(cluster, "consumer-leak")[0]["summary"]
        assert other.consume("unread")
        shop.queue_declare("workers", durable=False)
        assert shop.consume("workers") != shop.consume("workers")


@pytest.mark.suite("scenarios")
def test_stores_that_fill_the_key_memory_in_turn_stop_together(tmp_path: Path) -> None:
    budget = 8 * MIB
    with Cluster(tmp_path, 1, {"limits.memory_watermark": "16MiB"}, shards=1, protocols=True) as cluster:
        cluster.settle(1)
        node = cluster.nodes[0]
        for vhost in "abcdef":
            add_vhost(cluster, vhost)
            device = mqtt_client.Client(node.mqtt, f"{vhost}:guest")
            for first in range(0, 100_000, 50):
                ids = [device.start_publish(f"{key:0200}", b"m", retain=True) for key in range(first, first + 50)]
                if max(device.acknowledgement(mqtt_client.PUBACK, id) for id in ids) >= 0x80:
                    break
            else:
                raise AssertionError("no retained message was refused")
            device.drop()
        # Equal shares would exceed the watermark. Each store grows for a moment before the node pauses it.
        assert budget * 1.25 < int(re.findall(r"^warren_key_bytes (\d+)", node.metrics(), re.MULTILINE)[0]) < budget * 2


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize("has_neighbour", [True, False])
def test_forgotten_queue_leaves_a_reserve_on_disk_only_to_active_neighbours(tmp_path: Path, has_neighbour: bool) -> None:
    with cluster_on_small_disks(tmp_path / "cluster", 3, 512 * MIB) as cluster:
        cluster.settle()
        add_vhost(cluster, "greedy")
        add_vhost(cluster, "shop")
        if has_neighbour:
            assert_shop_is_served(cluster)
        with channel_in(cluster, "greedy") as greedy:
            greedy.queue_declare("forgotten")
            reason = publish_until_blocked(greedy, "forgotten")
            if not has_neighbour:
                assert reason == "low on disk"
                return
            assert "large share" in reason
            # The log's messages move to chunks meanwhile, which may end the first blocks.
            with contextlib.suppress(Deadline):
                while greedy.connection.wait(0, "connection.unblocked", timeout=10):
                    greedy.wait("basic.ack")
                    assert "large share" in publish_until_blocked(greedy, "forgotten")
            assert "Largest queues: 'forgotten'" in await_block(cluster, "disk")
            assert_shop_is_served(cluster)
            assert not any(has_disk_alarm(cluster, node) for node in cluster.all())
            cluster.api(1).delete("queues", "greedy", "forgotten", "contents")
            greedy.connection.wait(0, "connection.unblocked", timeout=90)
