"""Rates, churn, consumer capacity and memory, under known traffic at each of three nodes."""

from __future__ import annotations

import contextlib
import re
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Callable, Iterator

import pika
import pytest
from playwright.sync_api import expect

from browser import Tab
from launcher import Cluster
from targets import Api, eventually

pytestmark = [pytest.mark.suite("browser"), pytest.mark.alone("a browser needs a whole CPU")]

NODES = (1, 2, 3)
#: What one client causes per second. The message rates of a client all differ, so that a mix-up shows.
QUEUE_RATES = {"publish": 4, "deliver": 5, "ack": 4, "redeliver": 1}
VHOST_RATES = QUEUE_RATES | {"confirm": 2, "return_unroutable": 3, "drop_unroutable": 7}
CLIENT_RATES = VHOST_RATES | {"publish": 14}
CHURN = {
    "connection_created": 1, "connection_closed": 1, "channel_created": 2, "channel_closed": 2,
    "queue_declared": 3, "queue_created": 1, "queue_deleted": 1,
}


def connect(cluster: Cluster, node: int) -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.ConnectionParameters(*cluster.amqp(node), virtual_host="lab"))


def each_second(connection: pika.BlockingConnection, stop: threading.Event) -> Iterator[None]:
    due = time.monotonic()
    while not stop.is_set():
        yield
        # Catching up after a stall would raise the rates.
        due = max(due + 1, time.monotonic())
        connection.sleep(max(0, due - time.monotonic()))


def mixed_client(cluster: Cluster, node: int, stop: threading.Event) -> None:
    def settle(channel, delivery, _properties, body):
        fails = body == b"retry" and not delivery.redelivered
        (channel.basic_nack if fails else channel.basic_ack)(delivery.delivery_tag)

    with connect(cluster, node) as connection:
        plain, confirmed, queue = connection.channel(), connection.channel(), f"jobs{node}"
        confirmed.confirm_delivery()
        plain.queue_declare(queue, durable=True)
        plain.basic_consume(queue, settle)
        for _ in each_second(connection, stop):
            for channel, body in ((plain, b"retry"), (plain, b""), (confirmed, b""), (confirmed, b"")):
                channel.basic_publish("", queue, body)
            for mandatory in [True] * 3 + [False] * 7:
                plain.basic_publish("amq.direct", "nowhere", b"", mandatory=mandatory)
            with connect(cluster, node) as brief:
                brief.channel().queue_declare("", exclusive=True)
                brief.channel().queue_declare(queue, durable=True)
            plain.queue_declare(queue, durable=True)


def slow_consumer(cluster: Cluster, node: int, stop: threading.Event) -> None:
    """Leaves a message waiting for 0.3 s of each second."""

    def settle(channel, delivery, _properties, body):
        time.sleep(float(body))
        channel.basic_ack(delivery.delivery_tag)

    with connect(cluster, node) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=1)
        channel.basic_consume("slow", settle)
        for _ in each_second(connection, stop):
            for seconds in (b"0.3", b"0"):
                channel.basic_publish("", "slow", seconds)


@contextlib.contextmanager
def running(client: Callable[..., None], cluster: Cluster, nodes: tuple[int, ...]) -> Iterator[None]:
    stop = threading.Event()
    with ThreadPoolExecutor(len(nodes)) as pool:
        clients = [pool.submit(client, cluster, node, stop) for node in nodes]
        try:
            yield
        finally:
            stop.set()
            for finished in clients:
                finished.result()


def of_all_clients(rates: dict[str, int]) -> dict[str, int]:
    return {name: len(NODES) * rate for name, rate in rates.items()}


def expect_recorded(api: Api, query: str, rates: dict[str, int]) -> None:
    def is_recorded() -> bool:
        samples = [sample | sample["rates"] for sample in api.request("GET", "history", query=query)[1]["samples"][-3:]]
        assert samples
        assert {name: statistics.mean(sample[name] for sample in samples) for name in rates} == pytest.approx(rates, rel=0.1)
        return True

    eventually(is_recorded, 90, f"the history of '{query}' has the rates")


def expect_shown(tab: Tab, rates: dict[str, int]) -> None:
    def is_shown() -> bool:
        figures = dict(tab.main.locator(".figures > div").evaluate_all("all => all.map(one => [one.classList[0], one.firstChild.textContent])"))
        shown = {name: figures.get(name, "–") for name in rates}
        assert "–" not in shown.values()
        assert {name: float(text) for name, text in shown.items()} == pytest.approx(rates, rel=0.15)
        return True

    eventually(is_shown, 60, "the view has the current rates")
    for name in rates:
        expect(tab.main.locator(f"warren-chart .{name} .line").last).to_be_attached()


def test_rates_and_churn_match_the_traffic(cluster: Cluster, api: Api, vhost: str, tab: Tab) -> None:
    with running(mixed_client, cluster, NODES):
        for node in NODES:
            expect_recorded(cluster.api(node), "", of_all_clients(CLIENT_RATES | CHURN))
            expect_recorded(api, f"node=node{node}", CLIENT_RATES | {"channel_created": 2})
            expect_recorded(api, f"vhost={vhost}&queue=jobs{node}", QUEUE_RATES)
        expect_recorded(api, f"vhost={vhost}", of_all_clients(VHOST_RATES))

        channel = next(row for row in api.get("vhosts", vhost, "channels") if row["node"] == "node3" and row["consumer_count"])
        for address, rates in (
            ([""], of_all_clients(CLIENT_RATES | CHURN)),
            (["nodes", "node2"], CLIENT_RATES | {"channel_created": 2}),
            (["queues", vhost, "jobs3"], QUEUE_RATES),
            (["exchanges", vhost, "amq.direct"], {"publish_in": 30, "publish_out": 0}),
            (["channels", channel["name"]], CLIENT_RATES | {"publish": 12, "confirm": 0}),
        ):
            tab.go(*address)
            expect_shown(tab, rates)
            tab.shoot(f"rates-{address[0] or 'overview'}")

        tab.go("connections", channel["connection_details"]["name"])
        expect(tab.main.locator(".figures .recv_oct strong")).to_have_text(re.compile(r"^[1-9].*B$"))
        expect(tab.main.locator("warren-chart .recv_oct .line")).to_have_attribute("d", re.compile("L"))
        tab.shoot("rates-connections")

        tab.go("")
        tab.fill(tab.page.locator("aside"), Virtual_host=vhost)
        expect_shown(tab, of_all_clients(VHOST_RATES))


def test_consumer_capacity_is_a_share_of_time_on_every_node(cluster: Cluster, api: Api, vhost: str, tab: Tab) -> None:
    def is_measured() -> bool:
        reported = [cluster.api(node).get("queues", vhost, "slow").get("consumer_capacity") for node in NODES]
        assert reported == pytest.approx([0.7] * 3, abs=0.05)
        return True

    api.put("queues", vhost, "slow", body={"durable": True})
    tab.go("queues", vhost, "slow")
    capacity = tab.main.locator("dt:text-is('Consumer capacity') + dd")
    with running(slow_consumer, cluster, (2,)):
        eventually(is_measured, 60, "every node reports the capacity")
        expect(capacity).to_have_text(re.compile(r"^[67]\d%$"))
    expect(capacity).to_have_text("0%")


def test_backlog_appears_in_the_memory_of_its_node(cluster: Cluster, api: Api, vhost: str, tab: Tab) -> None:
    pools = tab.card("Memory by pool")
    backlog = tab.rows("Messages of in-memory queues", pools).locator("td[data-title=Used]").filter(has_text=re.compile(r"^2\d MiB$"))
    with connect(cluster, 3) as connection:
        channel = connection.channel()
        channel.queue_declare("large", exclusive=True)
        for _ in range(20):
            channel.basic_publish("", "large", bytes(1 << 20))
        for node, count in (("node3", 1), ("node1", 0)):
            tab.go("nodes", node)
            expect(pools).to_contain_text("reserved")
            expect(tab.card("Queue churn (per second)").locator(".state")).to_have_text(["Declared"])
            expect(backlog).to_have_count(count)

        def is_recorded() -> bool:
            samples, node = api.request("GET", "history", query="node=node3")[1]["samples"], api.get("nodes", "node3")
            return bool(samples) and all(samples[-1][name] == pytest.approx(node.get(name), rel=0.1) for name in ("mem_used", "fd_used", "disk_free"))

        eventually(is_recorded, 60, "another node has recorded the resources")


def test_every_memory_pool_is_described(api: Api, tab: Tab) -> None:
    node = api.get("nodes", "node1")
    tab.pretend("nodes/node1", node | {"memory_pools": [pool | {"used_bytes": 1} for pool in node["memory_pools"]]})
    tab.go("nodes", "node1")
    expect(tab.main.locator("td[data-title=Contents]")).to_have_text([re.compile(r"\w")] * len(node["memory_pools"]))
