"""The list of a queue's unacknowledged messages, and the histogram of its waiting times."""

import json
import re
import secrets
import urllib.request

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Cluster
from programs import warrenctl
from targets import HOST, ApiError, eventually


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("visibility"), 3, shards=3) as cluster:
        cluster.settle()
        for name, tags, read in ("worker", "management", ".*"), ("monitor", "monitoring", ".*"), ("writer", "monitoring", ""):
            cluster.api(1).put("users", name, body={"password": "p", "tags": tags})
            cluster.api(1).put("permissions", "/", name, body={"configure": ".*", "write": ".*", "read": read})
        yield cluster


@pytest.fixture
def channel(cluster):
    with Connection(cluster.amqp(2), timeout=TIMEOUT_S) as connection:
        channel = connection.channel()
        channel.confirm_select()
        yield channel


def filled(channel, count, durable=True):
    """Declares a queue whose messages have bodies of 1, 2, 3… bytes."""
    queue = channel.queue_declare(secrets.token_hex(4), durable=durable).queue
    assert all(channel.routed("", queue, bytes(size)) for size in range(1, count + 1))
    return queue


def unacked(api, queue, *fields):
    return [tuple(row[field] for field in fields) for row in api.get("queues", "/", queue, "unacked")]


@pytest.mark.parametrize("durable", [True, False])
def test_list_equals_the_messages_that_clients_hold(cluster, channel, durable):
    queue = filled(channel, 5, durable)
    with Connection(cluster.amqp(3), user="worker", password="p", timeout=TIMEOUT_S) as connection:
        worker = connection.channel()
        assert channel.get(queue, no_ack=False).body == bytes(1)
        worker.qos(2)
        worker.consume(queue, "w\x1b")
        _, third = worker.deliveries(2)
        worker.reject(third.delivery_tag)
        assert worker.deliveries(1)[0].redelivered
        held = [(1, 1, None, "guest"), (2, 1, "w\x1b", "worker"), (3, 2, "w\x1b", "worker")]
        for node in cluster.all():
            assert unacked(cluster.api(node, "monitor", "p"), queue, "payload_bytes", "delivery_count", "consumer", "user") == held
        rows = json.loads(warrenctl(cluster.nodes[0], "queue", "unacked", queue, "--count", "2", "-o", "json").stdout)
        assert len(rows) == 2 and rows[0]["age_ms"] >= rows[1]["age_ms"]
        assert f":{connection.sock.getsockname()[1]} " in rows[1]["connection"]
        table = warrenctl(cluster.nodes[0], "queue", "unacked", queue).stdout
        assert "worker" in table and "\x1b" not in table
    assert unacked(cluster.api(1), queue, "payload_bytes") == [(1,)]


def test_list_needs_read_permission_and_hides_other_users(cluster, channel):
    queue = filled(channel, 1)
    channel.consume(queue, "c")
    channel.deliveries(1)
    assert unacked(cluster.api(1, "worker", "p"), queue, "consumer", "connection", "user") == [("c", None, None)]
    with pytest.raises(ApiError, match="HTTP 40[13]"):
        unacked(cluster.api(1, "writer", "p"), queue)


def test_exclusive_queue_is_listed(cluster, channel):
    queue = channel.queue_declare(durable=False, exclusive=True).queue
    assert channel.routed("", queue, b"x") and channel.get(queue, no_ack=False)
    assert unacked(cluster.api(1), queue, "payload_bytes") == [(1,)]


def test_bad_count_and_stream_are_refused(cluster, channel):
    queue, api = filled(channel, 0), cluster.api(1)
    for count in "0", "1001", "-1", "many":
        with pytest.raises(ApiError, match="HTTP 400.*from 1 to 1000"):
            api.request("GET", "queues", "/", queue, "unacked", query=f"count={count}")
    channel.queue_declare("log", arguments={"x-queue-type": "stream"})
    with pytest.raises(ApiError, match="HTTP 400.*is a stream"):
        unacked(api, "log")


def samples(cluster, path, name, labels=""):
    """Returns the sum over all nodes of each bucket of a histogram, by its bound."""
    buckets = {}
    for node in cluster.nodes:
        with urllib.request.urlopen(f"http://{HOST}:{node.http}{path}", timeout=TIMEOUT_S) as response:
            for bound, count in re.findall(rf'^{name}_bucket{{{labels}le="(.*)"}} (\d+)$', response.read().decode(), re.M):
                buckets[bound] = buckets.get(bound, 0) + int(count)
    return buckets


def test_histogram_counts_the_wait_for_each_first_delivery(cluster, channel):
    before = samples(cluster, "/metrics", "warren_queue_wait_seconds")
    assert list(before) == ["0.001", "0.01", "0.1", "1", "10", "60", "600", "3600", "+Inf"]
    queue = filled(channel, 1)
    eventually(lambda: cluster.api(1).get("queues", "/", queue).get("oldest_message_age_ms", 0) > 100, TIMEOUT_S)
    channel.consume(queue)
    channel.reject(channel.deliveries(1)[0].delivery_tag)
    channel.deliveries(1)
    after = samples(cluster, "/metrics", "warren_queue_wait_seconds")
    of_queue = samples(cluster, "/metrics/detailed?family=queue_wait_metrics", "warren_detailed_queue_wait_seconds", f'vhost="/",queue="{queue}",')
    assert {bound: after[bound] - before[bound] for bound in before} == of_queue
    assert (of_queue["0.1"], of_queue["600"], of_queue["+Inf"]) == (0, 1, 1)
