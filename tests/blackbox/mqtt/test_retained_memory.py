"""The memory of retained messages, in their store and for subscribers that do not read."""

import contextlib
import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

from launcher import TIMEOUT_S, Node, logged
from memory_workloads import KIB, MIB, WATERMARK, peak_rss
from mqtt_client import PUBACK, Client
from targets import eventually


def unread_bytes(node):
    lines = [line for line in node.metrics().splitlines() if line.startswith("warren_memory_pool_bytes") and 'pool="deliveries"' in line]
    return float(lines[0].split()[-1])


@pytest.mark.parametrize(("clients", "count", "size", "qos"), [(800, 32, 16 * KIB, 1), (40, 1, 12 * MIB, 0)], ids=["full window", "full socket"])
def test_subscribers_that_do_not_read_take_turns(tmp_path, clients, count, size, qos):
    with Node(tmp_path, {"limits.memory_watermark": f"{WATERMARK // MIB}MiB"}, protocols=True) as node, contextlib.ExitStack() as stack:

        def connect():
            client = Client(node.mqtt, "guest", receive_max=1)
            stack.callback(client.drop)
            return client

        sender, probe, *frozen, last = (connect() for _ in range(clients + 3))
        for number in range(count):
            sender.publish(f"state/{number:02}", bytes(size), retain=True)
        sender.publish("$small", b"small", retain=True)
        before = peak_rss(node.process.pid)
        for client in *frozen, last:
            assert client.subscribe("#", qos=qos) == [qos]
        # A small page needs no turn.
        probe.subscribe("$small")
        assert probe.payloads(1) == [b"small"]
        eventually(lambda: unread_bytes(node) > WATERMARK / 4, TIMEOUT_S, "the pages are counted")
        assert unread_bytes(node) < WATERMARK
        assert sender.publish("other", b"") == 0
        for client in frozen:
            client.drop()
        assert [last.receive().topic for _ in range(count)] == [f"state/{number:02}" for number in range(count)]
        assert peak_rss(node.process.pid) - before < 3 * WATERMARK


def test_deliveries_that_fill_the_pool_do_not_delay_the_pages_before_them(tmp_path):
    clients, count = 100, 40
    with Node(tmp_path, {"limits.memory_watermark": "16MiB"}, protocols=True) as node, contextlib.ExitStack() as stack:
        sender = Client(node.mqtt, "guest")
        subscribers = [Client(node.mqtt, "guest", receive_max=1) for _ in range(clients)]
        for client in sender, *subscribers:
            stack.callback(client.drop)
        # These fill the window, so the other filter is not read before the client acknowledges them.
        for number in range(2):
            sender.publish(f"first/{number}", b"x", retain=True)
        for number in range(count):
            sender.publish(f"state/{number:02}", bytes(8 * KIB), retain=True)
        for client in subscribers:
            assert [client.subscribe("live", qos=0), client.subscribe("first/#"), client.subscribe("state/#", qos=0)] == [[0], [1], [0]]
        for _ in range(3):
            sender.publish("live", bytes(56 * KIB), qos=0)
        eventually(lambda: unread_bytes(node) > 14 * MIB, TIMEOUT_S, "the waiting deliveries fill the pool")
        expected = ["first/0", "first/1", *(f"state/{number:02}" for number in range(count)), *["live"] * 3]
        with ThreadPoolExecutor(clients) as pool:
            topics = pool.map(lambda client: [client.receive().topic for _ in expected], subscribers)
            assert list(topics) == [expected] * clients


@pytest.mark.parametrize(
    ("clients", "sizes", "job_size"), [(540, [16 * KIB] * 32, 1200 * KIB), (14, [1, 4200 * KIB], 4200 * KIB)], ids=["small pages", "large messages"]
)
def test_frozen_subscribers_with_waiting_deliveries_stop_no_other_client(tmp_path, clients, sizes, job_size):
    with Node(tmp_path, {"limits.memory_watermark": f"{WATERMARK // MIB}MiB"}, protocols=True) as node, contextlib.ExitStack() as stack:
        sender = Client(node.mqtt, "guest")
        stack.callback(sender.drop)
        for number, size in enumerate(sizes):
            sender.publish(f"state/{number:02}", bytes(size), retain=True)
        worker = stack.enter_context(node.connect()).channel()
        worker.queue_declare("jobs", durable=True)
        worker.confirm_delivery()
        for _ in range(4):
            worker.basic_publish("", "jobs", bytes(job_size))
        worker.basic_qos(prefetch_count=1)
        jobs = worker.consume("jobs", inactivity_timeout=TIMEOUT_S)
        job = next(jobs)[0]

        def freeze(_):
            client = Client(node.mqtt, "guest", receive_max=1)
            stack.callback(client.drop)
            client.subscribe("state/#")

        # One after another, they could take longer than the 30 s after which the first is closed.
        with ThreadPoolExecutor(32) as pool:
            list(pool.map(freeze, range(clients)))
        eventually(lambda: unread_bytes(node) > WATERMARK * 0.6, TIMEOUT_S, "the pages fill the pool")
        sender.publish("state/live", b"x")
        logged(node, "delivery alarm raised")
        # These take the bypass of the most recently active clients.
        for number in range(3):
            freeze(number)
        for _ in range(3):
            worker.basic_ack(job.delivery_tag)
            job = next(jobs)[0]
        # A worker that waited for the memory of the frozen clients would be served only after their close.
        assert "has read nothing" not in node.log
        assert "memory alarm raised" not in node.log


def test_qos_0_publish_is_routed_when_the_memory_for_topics_is_full(tmp_path):
    with Node(tmp_path, {"limits.memory_watermark": "16MiB"}, protocols=True) as node, contextlib.ExitStack() as stack:
        sender, reader = Client(node.mqtt, "guest"), Client(node.mqtt, "guest")
        for client in sender, reader:
            stack.callback(client.drop)
        reader.subscribe("new/#", qos=0)
        topics = (f"{number:0250}" for number in itertools.count())

        def is_full():
            ids = [sender.start_publish(next(topics), b"x", retain=True) for _ in range(2000)]
            return 0x97 in [sender.acknowledgement(PUBACK, each) for each in ids]

        eventually(is_full, 4 * TIMEOUT_S, "the store refuses new topics")
        sender.publish("new/state", b"on", qos=0, retain=True)
        assert reader.payloads(1) == [b"on"]
        assert node.api().request("GET", "retained", "/", query="filter=new/state")[1]["messages"] == []
        # The publisher's node counts it when the store reports the routing, which may follow the delivery.
        eventually(lambda: "warren_mqtt_unretained_total 1" in node.metrics().splitlines(), TIMEOUT_S, "the publish is counted")
