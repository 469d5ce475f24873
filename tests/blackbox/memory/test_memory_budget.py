"""One memory budget: no workload takes a node far beyond its watermark or disturbs another tenant, and no feature lacks a workload."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from launcher import Cluster
from memory_workloads import BOUNDED, MIB, STREAM, TIMEOUT_S, WATERMARK, WORKLOADS, Driver, names, peak_rss
from modest_tenant import beside_modest_tenant
from ports import free_ports
from stream_client import CREDIT, OK, at_offset
from targets import HOST, REPOSITORY, eventually
from wire import method_frame

#: What a node may add to the watermark: the fixed caches of its storage engine, and the messages that each
#: thread is working on.
ALLOWANCE = 80 * MIB


@contextlib.contextmanager
def driven_cluster(directory: Path, size: int = 1, shards: int = 12) -> Iterator[Driver]:
    (port,) = free_ports(1)
    # The nodes share their configuration, so only a single one can have this listener.
    listener = {"stream.listen": f"{HOST}:{port}"} if size == 1 else {}
    cluster = Cluster(directory, size, {"limits.memory_watermark": f"{WATERMARK // MIB}MiB", "runtime.threads": 2, **listener}, shards=shards, protocols=True)
    for node in cluster.nodes:
        # A node with less than 1 GiB of available memory sets this itself. Otherwise the allocator keeps the
        # pages that were freed within a second, and their number depends on the speed of the machine.
        node.environment["_RJEM_MALLOC_CONF"] = "dirty_decay_ms:0"
    with cluster:
        cluster.settle(size)
        with contextlib.closing(Driver(cluster, port)) as driver:
            yield driver


@pytest.mark.timed
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", WORKLOADS)
def test_resident_size_stays_near_the_watermark(tmp_path: Path, name: str) -> None:
    workload = WORKLOADS[name]
    with driven_cluster(tmp_path, workload.nodes) as driver:
        cluster, api = driver.cluster, driver.cluster.api(1)
        with beside_modest_tenant(cluster):
            idle = max(cluster.rss(node) for node in cluster.all())
            workload.run(driver)
            driver.await_quiet()
        growth = max(peak_rss(cluster.pid(node)) for node in cluster.all()) - idle
        print(f"{name}: {growth // MIB} MiB")
        assert growth < WATERMARK + ALLOWANCE
        assert workload.may_block or not any("memory alarm raised" in node.log for node in cluster.nodes)

        # Whatever has blocked publishers must end with the messages and their consumers.
        driver.close()

        def is_released() -> bool:
            for queue in api.get("queues", "/") if workload.may_block else ():
                api.delete("queues", "/", queue["name"], "contents")
            return not any(node["mem_alarm"] for node in api.get("nodes"))

        eventually(is_released, TIMEOUT_S, "the alarm clears")


def test_every_feature_has_a_workload_or_a_reason() -> None:
    crates = REPOSITORY / "crates"
    manual = "".join(page.read_text() for page in (crates / "docs/use").glob("*.md"))
    code = "".join(source.read_text() for crate in ("routing", "model") for source in (crates / crate / "src").rglob("*.rs"))
    features = {*re.findall(r"^## (.+)$", manual, re.MULTILINE), *re.findall(r'"(x-[a-z-]+)"', code)}
    patterns = [pattern for group in (*BOUNDED.values(), *(workload.covers for workload in WORKLOADS.values())) for pattern in group]
    missing = [feature for feature in features if not any(fnmatchcase(feature, pattern) for pattern in patterns)]
    assert not missing, "add a workload to memory_workloads.py, or state there why the feature's memory is bounded"
    assert not [pattern for pattern in patterns if not any(fnmatchcase(feature, pattern) for feature in features)], "these features no longer exist"


def test_evicted_readers_block_no_publisher_and_miss_no_message(tmp_path: Path) -> None:
    count = 24
    with driven_cluster(tmp_path, shards=1) as driver:
        driver.declare("s", arguments=STREAM)
        publisher = driver.channel()
        bodies = [bytes([offset]) * (MIB if offset % 8 == 1 else 100) for offset in range(count)]
        assert driver.send(publisher, [[publisher.publish_bytes("", "s", body)] for body in bodies])
        # Each reader receives one small message and then holds a large one, which exceeds the watermark.
        consumer, client = driver.channel(), driver.stream_client()
        consumer.qos(1)
        for reader in range(32):
            consumer.consume("s", f"c{reader}", arguments={"x-stream-offset": 0})
            assert client.subscribe("s", at_offset(0), credit=1, id=reader) == OK
        first = consumer.deliveries(32)
        assert [client.chunk()[0].offset for _ in range(32)] == [0] * 32
        assert driver.send(publisher, [[publisher.publish_bytes("", "s", b"last")]])
        assert "memory alarm raised" not in driver.cluster.nodes[0].log

        delivery = next(event for event in first if event.consumer_tag == "c0")
        for body in bodies[1:]:
            consumer.ack(delivery.delivery_tag)
            (delivery,) = consumer.deliveries(1)
            assert delivery.body == body
        client.send(CREDIT, b"\0" + (256).to_bytes(2, "big"))
        assert [entry.offset for entry in client.entries(count)] == list(range(1, count + 1))


def test_fanout_beyond_the_publisher_window_keeps_order(tmp_path: Path) -> None:
    with driven_cluster(tmp_path, shards=2) as driver:
        driver.declare(*names(200), bound_to="amq.fanout")
        channel, bodies = driver.channel(), [str(number).encode() for number in range(1000)]
        assert driver.send(channel, [[channel.publish_bytes("amq.fanout", "", body) for body in bodies]])
        driver.control.consume("q137", no_ack=True)
        assert [event.body for event in driver.control.deliveries(len(bodies))] == bodies


def test_close_waits_for_publishes_beyond_the_publisher_window(tmp_path: Path) -> None:
    with driven_cluster(tmp_path, shards=2) as driver:
        driver.declare(*names(200), bound_to="amq.fanout")
        channel, bodies = driver.channel(), [str(number).encode() for number in range(1000)]
        # The publishes queue up behind the bind, which has no reply.
        bind = method_frame(channel.number, "queue.bind", queue="q0", exchange="amq.direct", routing_key="key", nowait=True)
        publishes = b"".join(channel.publish_bytes("amq.fanout", "", body) for body in bodies)
        channel.connection.send_raw(bind + publishes + method_frame(0, "connection.close", reply_code=200))
        channel.connection.wait(0, "connection.close-ok", timeout=60)
        driver.control.consume("q137", no_ack=True)
        assert [event.body for event in driver.control.deliveries(len(bodies))] == bodies
