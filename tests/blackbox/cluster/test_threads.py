"""Shard threads with their own links, and timers for slow networks."""

from __future__ import annotations

import contextlib
from pathlib import Path

from amqp import Connection
from launcher import TIMEOUT_S, Cluster
from targets import ApiError, eventually


def thread_names(cluster, node):
    names = []
    for comm in Path(f"/proc/{cluster.pid(node)}/task").glob("*/comm"):
        with contextlib.suppress(OSError):  # blocking threads come and go
            names.append(comm.read_text().strip())
    return names


def link_metric(cluster, node, name):
    """Returns a metric's value for each peer of a node."""
    lines = cluster.nodes[node - 1].metrics().splitlines()
    return [float(line.split()[-1]) for line in lines if line.startswith(f"warren_link_{name}{{")]


def thread_links(cluster, node):
    return link_metric(cluster, node, "thread_links")


def send_and_receive(cluster, queue, durable, declare_at, consume_at):
    """Passes messages through a new queue, and checks that closing the consumer requeues them."""
    publisher = Connection(cluster.amqp(declare_at), timeout=TIMEOUT_S).channel()
    publisher.queue_declare(queue, durable=durable)
    publisher.confirm_select()
    bodies = [f"{queue} {number}".encode() for number in range(5)]
    for body in bodies:
        publisher.publish("", queue, body)
    assert set(publisher.confirms(range(1, len(bodies) + 1)).values()) == {"ack"}
    for _ in range(2):
        consumer = Connection(cluster.amqp(consume_at), timeout=TIMEOUT_S).channel()
        consumer.consume(queue)
        assert [event.body for event in consumer.deliveries(len(bodies))] == bodies
        consumer.connection.close()
    publisher.connection.close()


def test_nodes_with_different_thread_counts_serve_all_queues(tmp_path):
    counts = [1, 3, 8]
    cluster = Cluster(tmp_path)
    for node, count in zip(cluster.nodes, counts, strict=True):
        node.config["runtime.threads"] = count
    with cluster:
        for node, count in enumerate(counts, 1):
            assert len({name for name in thread_names(cluster, node) if name.startswith("warren-shard-")}) == count
        for number in range(30):
            send_and_receive(cluster, f"q{number}", number % 5 != 0, number % 3 + 1, number // 3 % 3 + 1)
        for node in cluster.all():
            eventually(lambda node=node: min(thread_links(cluster, node), default=0) > 0, TIMEOUT_S, "the threads are linked")


def test_slow_links_are_logged_and_make_the_node_unhealthy(tmp_path):
    with Cluster(tmp_path, far=True) as cluster:
        far = cluster.nodes[2]
        far.stop()
        cluster.relay.delay_s = 0.1
        far.start()

        def names_the_setting():
            try:
                cluster.api(3).get("health")
            except ApiError as error:
                return "cluster.round_trip_max_ms" in str(error)
            except OSError:
                pass  # The node is still starting.
            return False

        eventually(names_the_setting, TIMEOUT_S, "the far node reports the round-trip time")
        eventually(lambda: "exceeds cluster.round_trip_max_ms" in cluster.nodes[0].log, TIMEOUT_S, "a near node warns")
        assert "became shard leader" not in far.log.rpartition("starting Warren")[2]
        cluster.relay.delay_s = 0
        eventually(cluster.nodes[2].healthy, TIMEOUT_S, "the far node recovers")


def test_cluster_works_at_200_ms_with_the_setting(tmp_path):
    with Cluster(tmp_path, 3, {"cluster.round_trip_max_ms": "250ms"}, far=True) as cluster:
        cluster.relay.delay_s = 0.1
        # Every commit and every lease now needs the slow link.
        cluster.nodes[1].stop()
        send_and_receive(cluster, "q", True, 1, 3)
        assert cluster.nodes[0].healthy()
        assert cluster.nodes[2].healthy()
