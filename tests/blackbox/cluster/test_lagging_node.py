"""A node that keeps running, but receives or applies the metadata log late."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from amqp import Channel, Connection, ConnectionClosed, refused
from incidents import TIMEOUT, connect, findings
from launcher import Cluster, listen
from links import EVERYTHING, shovel
from programs import warrenctl
from stream_client import OK, StreamClient
from targets import HOST, eventually

pytestmark = [pytest.mark.slow, pytest.mark.timed("the relay must keep its rate"), pytest.mark.timeout(300)]

FAR = 3
GROUP = {"single-active-consumer": "true", "name": "group"}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes, of which the far one does not lead the metadata group."""
    cluster = Cluster(tmp_path, shards=3, far=True)
    for node in cluster.nodes:
        node.stream = listen(node, "stream.listen")
    with cluster:
        cluster.settle()
        if cluster.leader(1) == FAR:
            cluster.kill(FAR)
            eventually(lambda: cluster.leader(1) != FAR, TIMEOUT, "another node leads")
            cluster.start(FAR)
            cluster.settle()
        yield cluster


def confirming(connection: Connection) -> Channel:
    channel = connection.channel()
    channel.confirm_select()
    return channel


def start_lag(cluster: Cluster, leader: int) -> None:
    """Imports exchanges that take two minutes to reach the far node, and waits until it turns new clients away."""
    cluster.relay.slow_port = cluster.nodes[leader - 1].quic
    exchanges = [{"vhost": "/", "name": f"e{n}", "type": "direct", "durable": True, "arguments": {"pad": os.urandom(25_000).hex()}} for n in range(240)]
    cluster.api(leader).post("definitions", body={"exchanges": exchanges})

    def refuses_clients() -> bool:
        try:
            connect(cluster, "newcomer", FAR).close()
        except (ConnectionClosed, ConnectionError):
            return True
        return False

    eventually(refuses_clients, TIMEOUT, "the far node refuses new clients")


def test_lagging_node_keeps_its_clients_and_queues(cluster: Cluster) -> None:
    leader = cluster.leader(1)
    api = cluster.api(leader)
    api.put("users", "bob", body={"password": "secret", "tags": ""})
    api.put("permissions", "/", "bob", body=EVERYTHING)
    bob = Connection(cluster.amqp(FAR), user="bob", password="secret")
    near, consumer, publisher = (confirming(connect(cluster, "app", node)) for node in (leader, FAR, FAR))
    for queue in ("kept", "live"):
        consumer.queue_declare(queue, durable=False, exclusive=True)
    consumer.consume("live", no_ack=True)
    assert near.routed("", "kept", b"before")

    start_lag(cluster, leader)
    waiting = publisher.publish("", "kept", b"after")
    assert near.routed("", "kept", b"during") and near.routed("", "live", b"live")
    assert consumer.deliveries(1)[0].body == b"live"
    api.delete("users", "bob")
    assert "changed while the node lags" in bob.expect_close(320, timeout=TIMEOUT).text
    assert publisher.quiet(6, "basic.ack", "basic.nack") == [], "the publish outwaits limits.unroutable_wait_ms"

    started = time.monotonic()
    refused(near.connection, 405, "queue.declare", queue="kept", exclusive=True)
    assert time.monotonic() - started < 5, "the refusal does not wait for the node to be marked down"

    assert findings(cluster, "node-down", leader) == []
    assert ["far is running, but lags" in finding["summary"] for finding in findings(cluster, "node-not-serving", leader)] == [True]
    assert [(member["up"], member["serves_clients"]) for member in api.get("cluster")["members"] if member["name"] == "far"] == [(True, False)]
    assert "far is up, but" in warrenctl(cluster.nodes[leader - 1], "cluster", "await-ready", "--timeout", "3", status=None).stderr

    cluster.relay.slow_port = None
    assert publisher.confirms([waiting], timeout=TIMEOUT) == {waiting: "ack"}
    assert consumer.bodies("kept") == [b"before", b"during", b"after"]
    eventually(lambda: api.get("cluster")["verdict"]["state"] == "available", TIMEOUT, "the cluster is available")


def test_backlog_of_deliveries_does_not_close_the_clients_of_a_lagging_node(cluster: Cluster) -> None:
    consumer, bystander = (connect(cluster, name, FAR).channel() for name in ("consumer", "bystander"))
    bystander.queue_declare("kept", durable=False, exclusive=True)
    publishers = {f"on-{node}": confirming(connect(cluster, "app", node)) for node in (1, 2)}
    for queue, publisher in publishers.items():
        publisher.queue_declare(queue, durable=False)
        consumer.consume(queue, no_ack=False)
    assert publishers["on-1"].routed("", "kept", b"before")
    api = cluster.api(1)
    users = [f"{n:0200}" for n in range(50)]  # more than fit into one request for the node's standing
    for user in users:
        api.put("users", user, body={"password": "secret", "tags": ""})
        api.put("permissions", "/", user, body=EVERYTHING)
    logins = [Connection(cluster.amqp(FAR), user=user, password="secret") for user in users]

    cluster.relay.slows_all = True
    start_lag(cluster, cluster.leader(1))
    for queue, publisher in publishers.items():
        assert publisher.routed("", queue, os.urandom(2_000_000))
    assert consumer.quiet(10, "basic.deliver") == [], "the deliveries are still on their way"
    assert [(node["running"], "uptime" in node) for node in api.get("nodes") if node["name"] == "far"] == [(True, False)]
    assert api.get("vhosts", "/")["cluster_state"]["far"] == "running"
    api.delete("users", users[-1])
    assert "changed while the node lags" in logins[-1].expect_close(320, timeout=TIMEOUT).text

    cluster.relay.slows_all, cluster.relay.slow_port = False, None
    assert len(consumer.deliveries(2, timeout=TIMEOUT)) == 2
    eventually(cluster.nodes[FAR - 1].healthy, TIMEOUT, "the far node has caught up")
    assert bystander.bodies("kept") == [b"before"]


def test_other_nodes_take_over_the_work_of_a_lagging_node(cluster: Cluster) -> None:
    leader = cluster.leader(1)
    api, near = cluster.api(leader), confirming(connect(cluster, "app", leader))
    sources = ["a", "b", "c"]
    for queue in ("moved", *sources):
        near.queue_declare(queue)
    for source in sources:
        api.put("parameters", "shovel", "/", source, body={"value": shovel("amqp://", "amqp://", src_queue=source, dest_queue="moved")})
    eventually(lambda: any(row["node"] == "far" for row in api.get("shovels")), TIMEOUT, "the far node runs a shovel")
    near.exchange_declare("history", "x-recent-history")
    near.publish_confirmed("history", "", b"past")
    active, standby = (StreamClient((HOST, cluster.nodes[node - 1].stream)) for node in (FAR, leader))
    assert standby.create("events") == OK
    for member in (active, standby):
        assert member.subscribe("events", properties=GROUP) == OK
    active.answer_update(active.consumer_update()[0])

    start_lag(cluster, leader)
    eventually(lambda: not {"far", None} & {shard["leader"] for shard in api.get("ring")["placements"]}, TIMEOUT, "the shards have moved")
    assert standby.consumer_update()[1], "the group's turn has passed on"
    assert all(near.routed("", source, source.encode()) for source in sources)
    near.consume("moved", no_ack=True)
    assert sorted(message.body.decode() for message in near.deliveries(3, timeout=TIMEOUT)) == sources
    for queue in map(str, range(12)):
        near.queue_declare(queue, durable=False, arguments={"x-queue-leader-locator": "balanced"})
        near.queue_bind(queue, "history")
        assert near.bodies(queue) == [b"past"]
    assert not cluster.nodes[FAR - 1].healthy() and findings(cluster, "node-down", leader) == []
