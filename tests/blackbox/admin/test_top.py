"""`warrenctl top` and `GET /api/top` show who causes the load. `measure/measure_top.py` times them."""

from __future__ import annotations

import contextlib
import json
import signal
from collections.abc import Iterator
from typing import Any

import pytest

import amqp10_client
import mqtt_client
import stomp_client
from amqp import Channel, Connection
from launcher import TIMEOUT_S, Cluster, listen
from programs import warrenctl
from running import next_row, running_warrenctl
from stream_client import OK, StreamClient, data_section
from targets import HOST, ApiError, eventually

USAGE, NOPERM = 64, 77
RATES = ["publish_rate", "deliver_rate", "bytes_in_rate", "bytes_out_rate"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("top"), 3, shards=3, protocols=True)
    cluster.nodes[0].stream = listen(cluster.nodes[0], "stream.listen")
    with cluster:
        cluster.settle()
        yield cluster


@pytest.fixture
def vhost(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[str]:
    name = request.node.name
    cluster.api(1).put("vhosts", name)
    cluster.api(1).put("permissions", name, "guest", body=dict.fromkeys(("configure", "write", "read"), ".*"))
    yield name
    cluster.api(1).delete("vhosts", name)


def top(cluster: Cluster, query: str, node: int = 1) -> dict[str, Any]:
    return cluster.api(node).request("GET", "top", query=query)[1]


def by_name(response: dict[str, Any]) -> dict[str, Any]:
    return {row["name"]: row for row in response["rows"]}


def publish(channel: Channel, queue: str, count: int, body: bytes = b"x") -> None:
    channel.confirm_select()
    assert set(channel.confirms([channel.publish("", queue, body) for _ in range(count)], timeout=TIMEOUT_S).values()) == {"ack"}


def is_rate_of(rate: float, count: int) -> bool:
    """A rate covers up to 15 s, and at least a second."""
    return count / 15 <= rate <= count


def test_first_request_has_the_rates_of_every_protocol(cluster: Cluster, vhost: str) -> None:
    node, count = cluster.nodes[0], 20

    def check(user: str) -> None:
        row = by_name(top(cluster, "by=user", node=2))[user]
        assert row["connections"] == 1 and is_rate_of(row["publish_rate"], count) and is_rate_of(row["deliver_rate"], count), row
        assert row["bytes_in_rate"] > row["publish_rate"] and row["bytes_out_rate"] > row["deliver_rate"], row

    for user in ("amqp091", "amqp10", "mqtt", "stomp", "stream"):
        node.api().put("users", user, body={"password": "guest", "tags": ""})
        node.api().put("permissions", vhost, user, body=dict.fromkeys(("configure", "write", "read"), ".*"))
    node.api().put("queues", vhost, "q", body={"durable": True})
    with Connection(cluster.amqp(3), vhost=vhost, user="amqp091") as connection:
        channel = connection.channel()
        publish(channel, "q", count)
        assert len(channel.drain("q")) == count
        # Some clients use a channel for each request.
        channel.close()
        check("amqp091")
    with amqp10_client.Client(cluster.amqp(1), "amqp10", vhost=vhost) as client:
        session = client.session()
        session.sender("/queues/q").send_all([data_section(b"x")] * count)
        session.receiver("/queues/q", credit=count, settled=True).take(count)
        check("amqp10")
    with stomp_client.Client(node.stomp) as client:
        client.connect({"login": "stomp", "host": vhost}).send("/queue/s", *[b"x"] * count)
        client.subscribe("/queue/s").take(count)
        check("stomp")
    with contextlib.ExitStack() as stack:
        mqtt = mqtt_client.Client(node.mqtt, f"{vhost}:mqtt", "sensor")
        stack.callback(mqtt.drop)
        mqtt.subscribe("t")
        for _ in range(count):
            mqtt.publish("t", b"x")
        mqtt.payloads(count)
        check("mqtt")
        assert "sensor" in by_name(top(cluster, "by=client"))
        stream = StreamClient((HOST, node.stream), vhost, "stream")
        stack.callback(stream.drop)
        assert stream.create("log") == stream.declare_publisher("log") == OK
        stream.publish([data_section(b"x")] * count)
        stream.subscribe("log")
        stream.entries(count)
        check("stream")


def test_views_of_connections_have_equal_totals(cluster: Cluster, vhost: str) -> None:
    clients = [(1, vhost, "busy", 300, b"x"), (2, vhost, "busy", 300, b"x"), (3, "/", "bulky", 1, bytes(500_000)), (3, "/", None, 30, b"x")]
    with contextlib.ExitStack() as stack:
        for node, host, name, count, body in clients:
            connection = stack.enter_context(Connection(cluster.amqp(node), vhost=host, properties={"connection_name": name} if name else {}))
            publish(connection.channel(), "nowhere", count, body)
        views = [top(cluster, f"by={by}", node) for node, by in ((1, "client"), (2, "vhost"), (3, "user"), (1, "client"))]
        largest = top(cluster, "by=client&sort=bytes_in_rate&count=1")
    assert [(row["name"], row["connections"]) for row in views[0]["rows"]] == [("busy", 2), (HOST, 1), ("bulky", 1)]
    assert list(by_name(views[1])) == [vhost, "/"] and list(by_name(views[2])) == ["guest"]
    assert list(by_name(largest)) == ["bulky"] and largest["total"]["connections"] == 4
    for column in ("connections", *RATES):
        totals = [view["total"][column] for view in views]
        assert totals == pytest.approx([sum(row[column] for row in view["rows"]) for view in views]), column
        # Without further traffic the rates only fall, so the first view's two totals enclose the others.
        assert all(earlier + 1e-6 >= later for earlier, later in zip(totals, totals[1:])), (column, totals)
    assert [view["total"]["connections"] for view in views] == [4] * 4 and views[-1]["total"]["publish_rate"] > 0


def test_queues_and_shards_show_rates_backlogs_and_leaders(cluster: Cluster, vhost: str) -> None:
    with Connection(cluster.amqp(2), vhost=vhost) as connection:
        channel = connection.channel()
        for queue in ("hot", "long", "unused"):
            channel.queue_declare(queue)
        channel.queue_declare("memory", durable=False, exclusive=True)
        for queue, count in ("long", 40), ("memory", 5), ("hot", 600):
            publish(connection.channel(), queue, count)
        channel.consume("hot", no_ack=True)
        channel.deliveries(600)
        queues, shards = top(cluster, "by=queue"), top(cluster, "by=shard", node=3)
        listed = {row["name"]: row for row in cluster.api(1).get("queues", vhost)}
        hot = queues["rows"][0]
        assert list(by_name(queues)) == ["hot", "long", "memory"]
        assert is_rate_of(hot["publish_rate"], 600) and is_rate_of(hot["deliver_rate"], 600) and hot["consumers"] == 1
        for name, row in by_name(queues).items():
            assert (row["vhost"], row.get("shard"), row["leader"], row["messages"]) == (vhost, listed[name].get("shard"), listed[name]["node"], listed[name]["messages"])
        assert (shards["rows"][0]["shard"], shards["rows"][0]["leader"]) == (hot["shard"], hot["leader"])
        assert [(row["leader"], row["messages"]) for row in shards["rows"] if "shard" not in row] == [("node2", 5)]
        assert queues["total"]["messages"] == shards["total"]["messages"] == sum(row["messages"] for row in shards["rows"]) == 45
        heading, row = (line.split() for line in warrenctl(cluster.nodes[0], "queue", "list", "-p", vhost, "--match", "hot", "-o", "wide").stdout.splitlines())
        assert row[heading.index("shard")] == str(hot["shard"])

        eventually(lambda: top(cluster, "by=shard")["total"]["publish_rate"] == 0, TIMEOUT_S, "the queues are idle")
        longest = warrenctl(cluster.nodes[2], "top", "--once", "--by", "queue", "--sort", "messages", "--count", "1")
        assert [line.split()[1:5] for line in longest.stdout.splitlines()] == [["name", "publish_rate", "deliver_rate", "messages"], ["long", "0.0/s", "0.0/s", "40"]]
        assert "messages 45" in longest.stderr


def test_command_repeats_unless_it_is_told_once(cluster: Cluster) -> None:
    with Connection(cluster.amqp(1), properties={"connection_name": "=1+1\x1b[2J"}):
        once = ("top", "--once", "--by", "client")
        assert "=1+1\\u{1b}[2J" in warrenctl(cluster.nodes[0], *once).stdout
        heading, row = warrenctl(cluster.nodes[0], *once, "-o", "csv").stdout.splitlines()
        assert heading.split(",") == ["name", "connections", *RATES] and row.startswith("'=1+1")
        assert json.loads(warrenctl(cluster.nodes[0], *once, "-o", "json").stdout)["total"]["connections"] == 1
    eventually(lambda: not top(cluster, "")["rows"], TIMEOUT_S, "the connection has ended")
    with running_warrenctl(cluster.nodes, "top", "--columns", "name", "--watch", "0.1") as process:
        assert [next_row(process), next_row(process)] == [[], []]


def test_top_needs_the_monitoring_tag(cluster: Cluster) -> None:
    for tag in ("management", "policymaker", "monitoring"):
        cluster.api(1).put("users", tag, body={"password": "secret", "tags": tag})
        result = warrenctl(cluster.nodes[0], "--user", tag, "--password", "secret", "top", "--once", "--by", "shard", status=0 if tag == "monitoring" else NOPERM)
        assert "node1" in result.stdout if tag == "monitoring" else "the tag `monitoring`" in result.stderr


@pytest.mark.parametrize(
    ("query", "named"),
    [("by=node", "vhost, user"), ("by=", "vhost, user"), ("sort=messages", "bytes_in_rate"), ("by=queue&sort=connections", "messages"), *((f"count={n}", "1 to 1000") for n in (0, 1001, -1, "x", 10**30))],
)
def test_bad_input_is_refused(cluster: Cluster, query: str, named: str) -> None:
    with pytest.raises(ApiError, match=named) as refusal:
        top(cluster, query)
    assert refusal.value.status == 400
    assert warrenctl(cluster.nodes[0], "top", *(f"--{pair}" for pair in query.split("&")), status=USAGE).stdout == ""


def test_paused_node_is_named(cluster: Cluster) -> None:
    cluster.signal(3, signal.SIGSTOP)
    try:
        shards = top(cluster, "by=shard")
        assert shards["silent_nodes"] == ["node3"] and len(shards["rows"]) == 3
        assert [row["shard"] for row in shards["rows"] if "messages" not in row] == shards["unavailable_shards"]
        assert "node3" not in [row.get("leader") for row in shards["rows"]]
        assert "node3 did not answer" in warrenctl(cluster.nodes[0], "top", "--once", "--quiet").stderr
    finally:
        cluster.signal(3, signal.SIGCONT)
