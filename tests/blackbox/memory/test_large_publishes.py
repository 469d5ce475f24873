"""Large publishes that wait, for their turn or for a leader, harm no other publisher."""

import contextlib
import time

import pytest
from amqp import Connection
from launcher import Cluster
from memory_workloads import KIB, MIB, TIMEOUT_S, Driver
from targets import eventually

pytestmark = pytest.mark.suite("scenarios")

CLOSED = "uncommitted publishes were blocked"
FRAME_END = b"\xce"


@contextlib.contextmanager
def start(directory, nodes, **config):
    """These tests lack the modest tenant: one raises an alarm by hand, which blocks all, and the other stops a node."""
    with Cluster(directory, nodes, {"limits.memory_watermark": "32MiB", **config}, shards=1) as cluster:
        cluster.settle(nodes)
        with contextlib.closing(Driver(cluster, 0)) as driver:
            yield driver, cluster.api(1)


def test_blocked_publisher_is_closed_only_after_the_others_stop_finishing(tmp_path):
    with start(tmp_path, 1) as (driver, api):
        driver.declare("q")

        def begin(size):
            channel = driver.channel()
            channel.connection.send_raw(channel.publish_bytes("", "", bytes(size))[:-1])
            return channel

        finishing = [begin(256 * KIB) for _ in range(4)]
        for _ in range(4):
            begin(6 * MIB)
        waiting = driver.control.connection.channel()
        waiting.call("tx.select")
        waiting.publish("", "q", bytes(2 * MIB))
        waiting.exists("q")
        driver.await_quiet()
        api.put("nodes", "node1", "watermarks", body={"memory": {"bytes": 20 * MIB}})
        waiting.publish("", "q")
        # Together, the pauses exceed the 15 s for which a connection may be blocked.
        for channel in finishing:
            time.sleep(5)
            channel.connection.send_raw(FRAME_END)
            assert channel.confirms([1]) == {1: "ack"}
        assert CLOSED not in driver.cluster.nodes[0].log
        eventually(lambda: CLOSED in driver.cluster.nodes[0].log, 60)


def test_large_retries_for_a_queue_without_a_leader_are_refused_at_once(tmp_path):
    wait_s = 10
    with start(tmp_path, 3, **{"limits.unroutable_wait_ms": wait_s * 1000}) as (driver, api):
        driver.control.queue_declare("q", arguments={"x-queue-type": "quorum", "x-quorum-initial-group-size": 1})
        eventually(lambda: len(api.get("queues", "/", "q")["members"]) == 1, TIMEOUT_S)
        holder = int(api.get("queues", "/", "q")["members"][0][-1])
        driver.cluster.stop(holder)
        with Connection(driver.cluster.amqp(holder % 3 + 1), timeout=TIMEOUT_S) as connection:
            channel = connection.channel()
            channel.confirm_select()
            for _ in range(2):
                started = time.monotonic()
                assert channel.publish_confirmed("", "q", bytes(16 * MIB)).outcome == "nack"
            assert time.monotonic() < started + wait_s
