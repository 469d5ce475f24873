"""Streams in the HTTP API, `warrenctl` and the metrics: lag, truncation, stored offsets and super streams."""

from __future__ import annotations

import json
import re
import secrets
import urllib.request

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Cluster
from programs import warrenctl
from stream_client import OK
from stream_nodes import stream_cluster
from targets import HOST, ApiError, eventually


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("streams"), 3, {"http.metrics_objects_max": 100}, shards=2) as cluster:
        cluster.settle()
        yield cluster


@pytest.fixture
def vhost(cluster):
    name = secrets.token_hex(4)
    cluster.api(1).put("vhosts", name)
    yield name
    cluster.api(1).delete("vhosts", name)


@pytest.fixture
def ctl(cluster, vhost):
    """Runs warrenctl in the test's virtual host, and returns its JSON output."""

    def run(*arguments, status=0):
        result = warrenctl(cluster.nodes[2], *arguments, "--vhost", vhost, "--yes", "-o", "json", status=status)
        return json.loads(result.stdout) if result.stdout else result.stderr

    return run


@pytest.fixture
def ch(cluster, vhost, ctl):
    """A channel on the second node, whose stream `s` has ten messages."""
    ctl("queue", "declare", "s", "--type", "stream")
    with Connection(cluster.amqp(2), vhost=vhost) as connection:
        ch = connection.channel()
        ch.confirm_select()
        ch.queue_declare("plain")
        assert set(ch.confirms([ch.publish("", "s", b"%d" % n) for n in range(10)]).values()) == {"ack"}
        yield ch


def read(ch, tag, count):
    ch.qos(count)
    ch.consume("s", tag, arguments={"x-stream-offset": "first"})
    return ch.deliveries(count, tag=tag)


def samples(cluster, path, name):
    """Returns a metric's nonzero values on all nodes."""
    texts = [urllib.request.urlopen(f"http://{HOST}:{node.http}{path}").read().decode() for node in cluster.nodes]
    return [int(value) for value in re.findall(rf"^{re.escape(name)} ([1-9]\d*)$", "".join(texts), re.MULTILINE)]


def test_lag_of_each_consumer_is_exact(cluster, vhost, ctl, ch):
    def lags():
        return {row["consumer_tag"]: (row["next_offset"], row["offset_lag"]) for row in ctl("stream", "lag", "s")}

    slow = read(ch, "slow", 3)
    read(ch, "fast", 10)
    eventually(lambda: lags() == {"slow": (3, 7), "fast": (10, 0)}, TIMEOUT_S)
    consumer = ctl("stream", "show", "s")["consumer_details"][0]
    assert consumer["node"] == cluster.nodes[1].name
    assert consumer["connection"].startswith(f"{HOST}:{ch.connection.sock.getsockname()[1]} -> ")
    [row] = ctl("stream", "list")
    assert {"name": "s", "messages": 10, "first_offset": 0, "next_offset": 10, "consumers": 2, "max_offset_lag": 7}.items() <= row.items()
    assert row["bytes"] > 0 and row["leader"] == cluster.api(1).get("queues", vhost, "s")["leader"]
    assert samples(cluster, "/metrics", "rabbitmq_stream_consumer_max_offset_lag") == [7]
    assert samples(cluster, "/metrics/per-object", f'rabbitmq_stream_segments{{vhost="{vhost}",queue="s"}}') == [1]
    ch.ack(slow[0].delivery_tag)
    ch.cancel("fast")
    eventually(lambda: lags() == {"slow": (4, 6)}, TIMEOUT_S)


def test_truncation_keeps_later_messages_and_their_offsets(cluster, vhost, ctl, ch):
    assert "messages left: 4" in ctl("stream", "truncate", "s", "--before", "6")
    assert "messages left: 4" in ctl("stream", "truncate", "s", "--before", "2")
    assert [(m.headers["x-stream-offset"], m.body) for m in read(ch, "a", 4)] == [(n, b"%d" % n) for n in range(6, 10)]
    ch.cancel("a")
    ctl("stream", "truncate", "s", "--all")
    ch.publish_confirmed("", "s", b"new")
    assert read(ch, "b", 1)[0].headers["x-stream-offset"] == 10
    for body in ({}, {"before": -1}, {"before": "11"}, {"before": 11, "all": True}):
        with pytest.raises(ApiError, match="HTTP 400"):
            cluster.api(1).post("streams", vhost, "s", "truncate", body=body)
    assert ctl("stream", "show", "s")["messages"] == 1
    assert "no stream 'plain'" in ctl("stream", "truncate", "plain", "--all", status=65)


def test_stored_offsets_are_set_and_deleted(cluster, vhost, ctl, ch):
    for name, offset in (("a/b", 8), ("a/b", 3), ("ahead", 2**64 - 1)):
        ctl("stream", "set-offset", "s", name, str(offset))
    assert [(row["name"], row["offset_lag"]) for row in ctl("stream", "offsets", "s")] == [("a/b", 6), ("ahead", 0)]
    assert cluster.api(1).get("stream", vhost, "s", "tracking") == {"offsets": {"a/b": 3, "ahead": 2**64 - 1}, "writers": {}}
    assert samples(cluster, "/metrics", "warren_stream_stored_offset_max_lag") == [6]
    ctl("stream", "delete-offset", "s", "ahead")
    assert "no stored offset" in ctl("stream", "delete-offset", "s", "ahead", status=65)
    assert "too long" in ctl("stream", "set-offset", "s", "x" * 256, "1", status=65)
    ctl("stream", "truncate", "s", "--before", "8")
    assert ctl("stream", "offsets", "s") == [{"name": "a/b", "offset": 3, "offset_lag": 2}]


def test_changes_require_permissions(cluster, vhost, ch):
    cluster.api(1).put("users", "reader", body={"password": "p", "tags": "management"})
    api = cluster.api(2, "reader", "p")
    assert api.get("streams") == []

    def permit(**patterns):
        cluster.api(1).put("permissions", vhost, "reader", body={"configure": "", "write": "", "read": ""} | patterns)

    def assert_refused(method, *path, body=None):
        with pytest.raises(ApiError, match="HTTP 401"):
            api.request(method, *path, body=body)

    permit(read=".*", write=".*")
    assert_refused("POST", "streams", vhost, "s", "truncate", body={"all": True})
    assert_refused("PUT", "stream", "super-streams", vhost, "mine", body={"partitions": 1})
    api.put("streams", vhost, "s", "offsets", "mine", body={"offset": 1})
    permit(configure="^mine$", read="^mine", write="^mine")
    assert_refused("PUT", "streams", vhost, "s", "offsets", "mine", body={"offset": 2})
    assert_refused("DELETE", "streams", vhost, "s", "offsets", "mine")
    assert_refused("PUT", "stream", "super-streams", vhost, "mine", body={"partitions": 1})
    cluster.api(1).put("stream", "super-streams", vhost, "mine", body={"partitions": 1})
    assert_refused("DELETE", "stream", "super-streams", vhost, "mine")
    assert [(row["name"], row["messages"]) for row in api.get("streams")] == [("mine-0", 0), ("s", 10)]


def test_super_stream_is_an_exchange_with_ordered_partitions(cluster, vhost, ctl, ch):
    ctl("super-stream", "declare", "numbered", "--partitions", "11")
    ctl("super-stream", "declare", "regions", "--binding-keys", "us, eu", "--set", "max-age=7D")
    numbered, regions = ctl("super-stream", "list")
    assert numbered["partitions"] == [f"numbered-{n}" for n in range(11)]
    assert (regions["partitions"], regions["binding_keys"]) == (["regions-us", "regions-eu"], ["us", "eu"])
    assert ch.routed("regions", "eu")
    partition = ctl("stream", "show", "regions-eu")
    assert (partition["messages"], partition["arguments"]["x-max-age"]) == (1, "7D")
    for name in ("numbered", "regions"):
        ctl("super-stream", "delete", name)
    assert [row["name"] for row in ctl("stream", "list")] == ["s"] and ctl("super-stream", "list") == []


def test_invalid_super_stream_creates_nothing(cluster, vhost, ctl, ch):
    api = cluster.api(1)
    ch.queue_declare("taken-1")
    ch.exchange_declare("ordinary", "direct")
    ch.queue_bind("s", "ordinary")
    before = api.get("definitions", vhost)
    bodies = [{}, {"partitions": 0}, {"partitions": 10**12}, {"partitions": 1, "binding-keys": "a"}, {"binding-keys": "a,a"},
              {"binding-keys": "a,," + "x" * 300}, {"partitions": 2, "arguments": {"max-age": "1x"}}, {"partitions": 2, "arguments": {"typo": 1}}]
    for name, body in [("taken", {"partitions": 2}), ("ordinary", {"partitions": 1}), *(("new", body) for body in bodies)]:
        with pytest.raises(ApiError, match="HTTP 400"):
            api.put("stream", "super-streams", vhost, name, body=body)
    assert "no super stream" in ctl("super-stream", "delete", "ordinary", status=65)
    assert api.get("definitions", vhost) == before


def test_stream_protocol_clients_are_listed_and_reported(tmp_path):
    with stream_cluster(tmp_path, 1) as (cluster, connect), Connection(cluster.amqp(1)) as connection:
        api, events = cluster.api(1), connection.channel()
        events.queue_declare("events")
        events.queue_bind("events", "amq.rabbitmq.event", "connection.*")
        events.consume("events", no_ack=True)
        client = connect(1)
        assert client.create("s") == client.declare_publisher("s", "writer") == OK
        client.publish([b"a", b"b", b"c"])
        assert client.subscribe("s", credit=0, id=4) == OK
        [name] = [row["name"] for row in api.get("stream", "connections")]
        assert api.get("stream", "connections", "/", name)["protocol"] == "stream"
        [publisher] = api.get("stream", "connections", "/", name, "publishers")
        assert (publisher["reference"], publisher["confirmed"], publisher["queue"]["name"]) == ("writer", 3, "s")
        assert api.get("stream", "publishers", "/", "other") == []
        assert api.get("stream", "/", "s", "tracking")["writers"] == {"writer": 3}
        eventually(lambda: [c["offset_lag"] for c in api.get("stream", "connections", "/", name, "consumers")] == [3], TIMEOUT_S)
        [reader] = eventually(lambda: [r for r in api.get("streams", "/", "s")["consumer_details"] if r["connection"]], TIMEOUT_S)
        assert (reader["consumer_tag"], reader["connection"]) == ("stream.subid-4", name)
        assert "writer" in warrenctl(cluster.nodes[0], "stream", "publishers").stdout
        assert warrenctl(cluster.nodes[0], "stream", "consumers").stdout.split()[-3:] == ["up", "0", "3"]
        api.put("users", "other", body={"password": "p", "tags": "management"})
        api.put("permissions", "/", "other", body={"configure": "", "write": "", "read": ""})
        assert cluster.api(1, "other", "p").get("stream", "consumers", "/") == []
        with pytest.raises(ApiError, match="HTTP 401"):
            cluster.api(1, "other", "p").get("stream", "connections", "/", name, "consumers")
        client.drop()
        seen = [(event.routing_key, event.headers["name"], event.headers["protocol"]) for event in events.deliveries(2)]
        assert seen == [("connection.created", name, "stream"), ("connection.closed", name, "stream")]


def test_metrics_count_each_protocol_under_its_own_label(tmp_path):
    with stream_cluster(tmp_path, 1) as (cluster, connect), Connection(cluster.amqp(1)) as connection:
        client, channel = connect(1), connection.channel()
        assert client.create("s") == client.declare_publisher("s") == OK
        client.publish([b"a", b"b", b"c"])
        channel.publish("", "s", b"d")
        assert client.subscribe("s") == client.subscribe("s", credit=0, id=1) == OK
        client.entries(4)
        by_protocol = {
            "messages_received_total": (1, 3),
            "messages_received_confirm_total": (0, 3),
            "messages_confirmed_total": (0, 3),
            "messages_routed_total": (1, 0),
            "messages_delivered_total": (0, 4),
            "publishers": (1, 1),
            "consumers": (0, 2),
        }
        # The shipped dashboard uses the counters without a label.
        expected = {"rabbitmq_channel_messages_published_total": 4, "rabbitmq_channel_messages_delivered_total": 4}
        for name, values in by_protocol.items():
            expected |= {f'rabbitmq_global_{name}{{protocol="{label}"}}': value for label, value in zip(("amqp091", "stream"), values, strict=True)}
        eventually(lambda: {name: sum(samples(cluster, "/metrics", name)) for name in expected} == expected, TIMEOUT_S)
