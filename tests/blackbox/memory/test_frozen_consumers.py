"""Consumers that stop reading block no publisher and no other consumer, and only they are closed."""

import contextlib
import socket
import time

import pytest
from amqp import Connection
from launcher import Cluster
from memory_workloads import KIB, MIB, STREAM, WATERMARK, driver_beside_tenant
from ports import free_ports
from stream_client import OK
from targets import HOST, eventually
from wire import method_frame

LARGE = 8 * MIB
CLOSED = "the client has read nothing"
FROM_START = {"x-stream-offset": "first"}


def send(driver, method, times=1, **arguments):
    channel = driver.channel()
    channel.connection.send_raw(method_frame(channel.number, method, **arguments) * times)


def subscribe(driver):
    assert driver.stream_client().subscribe("s", credit=1000) == OK


#: Each starts one consumer that reads nothing.
QUEUE_CONSUMERS = {
    "acks": lambda driver: send(driver, "basic.consume", queue="q"),
    "no_acks": lambda driver: send(driver, "basic.consume", queue="q", no_ack=True),
    "gets": lambda driver: send(driver, "basic.get", 500, queue="q"),
    "no_ack_gets": lambda driver: send(driver, "basic.get", 500, queue="q", no_ack=True),
    "amqp10": lambda driver: driver.session(incoming_window=10**6).receiver("/queues/q", credit=1000),
    "amqp10_without_window": lambda driver: driver.session(incoming_window=0).receiver("/queues/q", credit=1000),
}
STREAM_CONSUMERS = {"stream": lambda driver: driver.stall("s", 1, 1000, FROM_START), "stream_protocol": subscribe}


@contextlib.contextmanager
def start(directory, nodes=1):
    """Clients connect to the first node, and the last one leads the queue `q`."""
    (port,) = free_ports(1)
    listener = {"stream.listen": f"{HOST}:{port}"} if nodes == 1 else {}
    with Cluster(directory, nodes, {"limits.memory_watermark": f"{WATERMARK // MIB}MiB", **listener}, shards=nodes) as cluster:
        cluster.settle(nodes)
        cluster.api(nodes).put("queues", "/", "q", body={"durable": True, "arguments": {"x-queue-leader-locator": "client-local"}})
        with driver_beside_tenant(cluster, port) as driver:
            yield driver


def log_lines(driver, text):
    return [line for line in driver.cluster.nodes[0].log.splitlines() if text in line]


def pass_message(channel, size=LARGE):
    assert channel.routed("", "healthy", bytes(size), timeout=20)
    (delivery,) = channel.deliveries(1, timeout=20)
    assert len(delivery.body) == size
    channel.ack(delivery.delivery_tag)


def start_healthy_consumer(driver):
    driver.declare("healthy")
    channel = driver.channel()
    channel.consume("healthy")
    pass_message(channel, 1)
    return channel


def test_large_messages_stay_in_their_queue_until_consumers_read(tmp_path):
    count = 24
    with start(tmp_path) as driver:
        healthy = start_healthy_consumer(driver)
        assert driver.flood("", "q", LARGE, count * LARGE)
        for freeze in list(QUEUE_CONSUMERS.values()) * 3:
            freeze(driver)
        eventually(lambda: driver.control.exists("q").message_count <= count - 4, 60)
        driver.await_quiet()
        # The kernel's buffers take a part of each message, and the node then has room for further ones.
        taken = (count - driver.control.exists("q").message_count) * LARGE
        assert taken - driver.sent_bytes() <= WATERMARK
        pass_message(healthy, 2 * MIB)
        assert not log_lines(driver, "memory alarm raised")


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize(("nodes", "size", "count"), [(1, LARGE, 100), (3, LARGE, 100), (1, 64 * KIB, 60)])
def test_frozen_consumers_of_every_kind_block_no_other_client(tmp_path, nodes, size, count):
    with start(tmp_path, nodes) as driver:
        healthy = start_healthy_consumer(driver)
        driver.declare("s", arguments=STREAM)
        assert driver.flood("", "q", size, (12 if size == LARGE else 40) * LARGE) and driver.flood("", "s", size, 2 * LARGE)
        kinds = list((QUEUE_CONSUMERS | (STREAM_CONSUMERS if nodes == 1 else {})).values())
        for number in range(count):
            kinds[number % len(kinds)](driver)
        driver.await_quiet()
        assert not log_lines(driver, "memory alarm raised")
        for _ in range(3):
            pass_message(healthy, size)


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize("alarm", ["delivery", "memory"])
def test_alarm_closes_frozen_consumers_but_no_worker_or_slow_reader(tmp_path, alarm):
    with start(tmp_path) as driver:
        driver.declare("tasks")
        assert driver.flood("", "q", LARGE, 16 * LARGE) and driver.flood("", "tasks", 64 * KIB, 6 * MIB)
        slow, worker = driver.channel(), driver.channel()
        worker.consume("tasks")
        slow.send("basic.get", queue="q")
        slow.connection.sock.settimeout(60)
        slow.connection.sock.recv(1, socket.MSG_PEEK)
        if alarm == "memory":
            driver.cluster.api(1).put("nodes", "node1", "watermarks", body={"memory": {"bytes": 1000 * MIB}})
        started = time.monotonic()
        for kind in ("acks", "gets", "amqp10_without_window") * 3:
            QUEUE_CONSUMERS[kind](driver)
        driver.await_quiet()
        driver.cluster.api(1).put("nodes", "node1", "watermarks", body={"memory": {"bytes": WATERMARK}})
        eventually(lambda: log_lines(driver, f"{alarm} alarm raised"), 20)
        # At 16 KiB/s, the node's socket does not become writable within 30 s.
        while not log_lines(driver, CLOSED):
            assert time.monotonic() < started + 90
            assert slow.connection.sock.recv(4 * KIB)
            time.sleep(0.25)
        assert time.monotonic() >= started + 30
        assert all(word in log_lines(driver, CLOSED)[0] for word in ("guest", f"{alarm} alarm"))
        pass_message(start_healthy_consumer(driver), KIB)
        worker.deliveries(6 * MIB // (64 * KIB))
        assert slow.connection.sock.getsockname()[1] in [row["peer_port"] for row in driver.cluster.api(1).get("connections")]


@pytest.mark.suite("scenarios")
def test_frozen_client_that_claims_to_be_a_shovel_is_closed(tmp_path):
    with start(tmp_path) as driver:
        api = driver.cluster.api(1)
        assert driver.flood("", "q", LARGE, 16 * LARGE)
        for user, tags in ("trusted", "administrator"), ("claimant", ""):
            api.put("users", user, body={"password": "guest", "tags": tags})
            api.put("permissions", "/", user, body={"configure": ".*", "write": ".*", "read": ".*"})
            connection = Connection(driver.cluster.amqp(1), user=user, properties={"product": "Warren"})
            driver.clients.callback(connection.drop)
            channel = connection.channel()
            channel.queue_declare(user, durable=False, exclusive=True)
            channel.qos(1)
            channel.send("basic.consume", queue="q")
        eventually(lambda: driver.control.exists("q").message_count == 14, 60)
        driver.stall("q", 16, prefetch=1)
        eventually(lambda: all(user in "".join(log_lines(driver, CLOSED)) for user in ("trusted", "claimant")), 120)
