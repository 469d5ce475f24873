"""The stream protocol on nodes of the test's own: failover, TLS, alarms, slow readers and the manual's example."""

import asyncio
import contextlib
import os
import ssl
import subprocess
import sys

import pytest
import rstream

import stream_client as protocol
from small_disks import MIB, small_disk
from stream_client import OK, sized
from stream_nodes import stream_cluster
from targets import REPOSITORY, eventually


@pytest.fixture(scope="module")
def single(tmp_path_factory):
    with stream_cluster(tmp_path_factory.mktemp("stream"), 1) as started:
        yield started


def test_clients_of_other_nodes_continue_when_the_leader_is_killed(tmp_path):
    group = {"single-active-consumer": "true", "name": "group"}
    with stream_cluster(tmp_path, 3) as (cluster, connect):
        cluster.settle()
        assert connect(1).create("s") == OK
        leader = cluster.number_of(cluster.api(1).get("queues", "/", "s")["leader"])
        producer, consumer, standby = (connect(number) for number in [leader % 3 + 1, (leader + 1) % 3 + 1, leader % 3 + 1])
        active = connect(leader)
        assert [producer.declare_publisher("s", "orders"), consumer.subscribe("s")] == [OK, OK]
        assert [client.subscribe("s", properties=group) for client in (active, standby)] == [OK, OK]
        active.answer_update(active.consumer_update()[0])
        producer.publish([b"1"], [1])
        pending = [producer.send_entries([sized(b"%d" % id)], [id])[0] for id in range(2, 100)]
        cluster.kill(leader)
        producer.wait_for_confirms(pending)
        producer.publish([b"duplicate", b"100"], [99, 100])
        assert [(entry.offset, entry.data) for entry in consumer.entries(100)] == [(id - 1, b"%d" % id) for id in range(1, 101)]
        assert standby.consumer_update()[1]


@pytest.mark.slow
def test_named_publisher_is_disconnected_instead_of_refused_without_a_leader(tmp_path):
    with stream_cluster(tmp_path, 3) as (cluster, connect):
        cluster.settle()
        assert connect(1).create("s", {"initial-cluster-size": "1"}) == OK
        leader = cluster.number_of(eventually(lambda: cluster.api(1).get("queues", "/", "s")["leader"], 30))
        other = leader % 3 + 1
        producer = connect(other)
        assert producer.declare_publisher("s", "orders") == OK
        producer.publish([b"1"], [1])
        cluster.kill(leader)
        eventually(lambda: 'action="node.down"' in cluster.nodes[other - 1].log, 30, "the leader is marked down")
        producer.send_entries([sized(b"2")], [2])
        with pytest.raises(EOFError):
            producer.wait(protocol.CONFIRM, protocol.PUBLISH_ERROR)


def test_tls_listener_advertises_its_own_port_and_accepts_certificates(single):
    cluster, connect = single
    context = ssl.create_default_context(cafile=cluster.authority.folder / "ca.pem")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    client = connect(1, tls=context)
    assert (client.advertised, client.mechanisms) == ({"advertised_host": "localhost", "advertised_port": "443"}, ["PLAIN", "AMQPLAIN"])
    certificate = cluster.authority.issue("guest")
    context.load_cert_chain(f"{certificate}.pem", f"{certificate}.key")
    assert connect(1, tls=context, mechanism="EXTERNAL", password="").create("tls") == OK


def test_alarm_holds_publishes_until_it_clears(single):
    cluster, connect = single
    api, producer, consumer = cluster.api(1), connect(1), connect(1)
    assert [producer.create("alarm"), producer.declare_publisher("alarm"), consumer.subscribe("alarm")] == [OK] * 3
    api.put("nodes", "node1", "watermarks", body={"memory": {"bytes": 0}})
    try:
        eventually(lambda: api.get("nodes", "node1")["mem_alarm"], 30, "the alarm is raised")
        ids = producer.send_entries([sized(b"m")])
        eventually(lambda: "blocked" in [row.get("state") for row in api.get("connections")], 30, "the producer is blocked")
        assert not consumer.has_received(protocol.DELIVER, "alarm")
    finally:
        api.put("nodes", "node1", "watermarks", body={"memory": {"of_memory": 0.6}})
    producer.wait_for_confirms(ids)


def test_named_publisher_waits_for_disk_space(tmp_path):
    with small_disk(tmp_path / "disk", 256 * MIB) as disk, stream_cluster(tmp_path / "cluster", 1, disk) as (cluster, connect):
        api, named, consumer = cluster.api(1), connect(1), connect(1)
        assert [named.create("s"), named.declare_publisher("s", "orders")] == [OK] * 2
        watermark, space = api.get("nodes", "node1")["disk_free_limit"], os.statvfs(disk)
        with open(disk / "filler", "wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, space.f_bavail * space.f_frsize - watermark - 24 * MIB)
        eventually(lambda: "refusing publishes to streams" in cluster.nodes[0].log, 30, "the node is short of space")
        ids = named.send_entries([sized(b"1")], [1])
        eventually(lambda: "blocked" in [row.get("state") for row in api.get("connections")], 30, "the publisher waits")
        (disk / "filler").unlink()
        named.wait_for_confirms(ids)
        assert consumer.subscribe("s") == OK
        assert [entry.data for entry in consumer.entries(1)] == [b"1"]


def test_client_that_does_not_read_holds_little_and_loses_nothing(single):
    cluster, connect = single
    producer, consumer = connect(1), connect(1)
    assert [producer.create("long"), producer.declare_publisher("long"), consumer.subscribe("long")] == [OK] * 3
    for _ in range(64):
        producer.publish([bytes(512 << 10)])
    pending = eventually(lambda: max(row.get("send_pend", 0) for row in cluster.api(1).get("connections")), 30, "the output has stalled")
    assert pending < 2 << 20
    assert [entry.offset for entry in consumer.entries(64)] == list(range(64))


def test_silent_client_gets_heartbeats_and_is_dropped(single):
    _, connect = single
    client = connect(1, heartbeat_s=2)
    with pytest.raises(EOFError):
        client.wait(protocol.CLOSE)
    assert client.frames[protocol.HEARTBEAT]


def test_group_of_rstream_consumers_shares_the_partitions(single):
    cluster, connect = single
    assert connect(1).create_super_stream("shared", {f"shared-{index}": str(index) for index in range(3)}) == OK
    options = {"host": "localhost", "port": cluster.nodes[0].stream, "username": "guest", "password": "guest", "super_stream": "shared"}
    properties = {"single-active-consumer": "true", "name": "group", "super-stream": "shared"}
    received = set()

    async def start_at_first(is_active, context):
        return rstream.OffsetSpecification(rstream.OffsetType.FIRST, 0)

    async def consume():
        async with contextlib.AsyncExitStack() as stack:
            for member in range(3):
                consumer = await stack.enter_async_context(rstream.SuperStreamConsumer(**options))

                def record(message, context, member=member):
                    received.add((member, context.stream))

                await consumer.subscribe(record, properties=dict(properties), consumer_update_listener=start_at_first)
            while not received >= {(index, f"shared-{index}") for index in range(3)}:
                await asyncio.sleep(0.05)

    for index in range(3):
        producer = connect(1)
        assert producer.declare_publisher(f"shared-{index}") == OK
        producer.publish([b"m"])
    asyncio.run(asyncio.wait_for(consume(), 60))
    assert all(member <= int(stream[-1]) for member, stream in received)


def test_example_of_the_manual_resumes_after_its_stored_offset(single):
    cluster, _ = single
    manual = (REPOSITORY / "crates/docs/use/stream-protocol.md").read_text()
    program = manual.split("```python\n")[1].split("```")[0].replace("5552", str(cluster.nodes[0].stream))
    runs = [subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60) for _ in range(2)]
    assert [run.stdout for run in runs] == [manual.split("```text\n")[1].split("```")[0], "3 created\n4 paid\n5 shipped\n"], runs
