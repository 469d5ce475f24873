"""The firehose, `warrenctl trace`, and the interceptors that stamp incoming messages."""

from __future__ import annotations

import json
import secrets
import re
import signal
import subprocess
import time
from datetime import datetime

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Cluster
from programs import WARRENCTL, warrenctl
from targets import HOST

TRACE = "amq.rabbitmq.trace"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("firehose"), 3, shards=2) as cluster:
        cluster.settle()
        yield cluster


@pytest.fixture
def vhost(cluster):
    name = secrets.token_hex(4)
    cluster.api(1).put("vhosts", name)
    return name


@pytest.fixture
def ch(cluster, vhost):
    """A channel on the second node, whose exchange `shop` routes `order.#` to the queue `work`."""
    with Connection(cluster.amqp(2), vhost=vhost) as connection:
        ch = connection.channel()
        ch.confirm_select()
        ch.exchange_declare("shop", "topic")
        ch.queue_declare("work")
        ch.queue_bind("work", "shop", "order.#")
        yield ch


def bind_copies(ch, key="#"):
    ch.queue_declare("copies")
    ch.queue_bind("copies", TRACE, key)


def test_only_messages_between_trace_on_and_trace_off_are_copied(cluster, vhost, ch):
    def publish_and_get(key):
        ch.publish("shop", key, b"body")
        assert ch.get("work").routing_key == key

    bind_copies(ch)
    publish_and_get("order.before")
    warrenctl(cluster.nodes[0], "trace_on", "-p", vhost)
    publish_and_get("order.traced")
    warrenctl(cluster.nodes[2], "trace_off", vhost)
    publish_and_get("order.after")
    copies = ch.drain("copies")
    assert [copy.routing_key for copy in copies] == ["publish.shop", "deliver.work"]
    for copy in copies:
        assert (copy.body, copy.headers["exchange_name"], copy.headers["routing_keys"]) == (b"body", "shop", ["order.traced"])
    assert copies[1].headers["redelivered"] == 0


def test_copy_describes_the_original(cluster, vhost, ch):
    bind_copies(ch)
    cluster.api(3).put("vhosts", vhost, body={"tracing": True})
    properties = {"message_id": "m1", "delivery_mode": 2}
    assert ch.routed("shop", "order.new", properties=properties, headers={"CC": ["cc"], "BCC": ["bcc"]})
    assert not ch.routed("shop", "lost"), "a copy is not a route"
    ch.consume("work")
    ch.reject(ch.deliveries(1)[0].delivery_tag)
    ch.deliveries(1)
    routed, lost, first, second = ch.drain("copies")
    assert set(routed.properties) == {"headers"}
    expected = {"routing_keys": ["order.new", "cc", "bcc"], "routed_queues": ["work"], "vhost": vhost, "user": "guest"}
    assert (expected | {"node": cluster.nodes[1].name, "channel": ch.number}).items() <= routed.headers.items()
    assert properties.items() <= routed.headers["properties"].items()
    assert routed.headers["connection"].startswith(f"{HOST}:{ch.connection.sock.getsockname()[1]} -> ")
    assert lost.headers["routed_queues"] == []
    assert [copy.headers["redelivered"] for copy in (first, second)] == [0, 1]
    assert ch.drain("copies") == [], "the delivery of a copy is not copied"


def test_delivery_from_a_stream_is_copied(cluster, vhost, ch):
    bind_copies(ch, "deliver.#")
    cluster.api(1).put("vhosts", vhost, body={"tracing": True})
    ch.queue_declare("log", arguments={"x-queue-type": "stream"})
    ch.qos(1)
    ch.consume("log")
    ch.publish("", "log", b"entry")
    ch.deliveries(1)
    assert [(copy.routing_key, copy.body) for copy in ch.drain("copies")] == [("deliver.log", b"entry")]


def test_history_exchange_keeps_copies_for_a_later_binding(cluster, vhost, ch):
    ch.exchange_declare("recent", "x-recent-history")
    ch.exchange_bind("recent", TRACE, "publish.#")
    cluster.api(1).put("vhosts", vhost, body={"tracing": True})
    assert ch.routed("shop", "order.new") and not ch.routed("shop", "lost")
    ch.queue_declare("copies")
    ch.queue_bind("copies", "recent")
    ch.consume("copies")
    assert [copy.headers["routed_queues"] for copy in ch.deliveries(2)] == [["work"], []]


def test_flag_is_kept_by_other_updates_and_affects_one_vhost(cluster, vhost, ch):
    bind_copies(ch)
    cluster.api(1).put("vhosts", vhost, body={"tracing": True})
    cluster.api(1).put("vhosts", vhost, body={"description": "traced"})
    assert [cluster.api(3).get("vhosts", name)["tracing"] for name in (vhost, "/")] == [True, False]
    assert cluster.api(1).get("parameters") == []
    with Connection(cluster.amqp(1)) as other:
        other.channel().publish("amq.topic", "elsewhere")
    message = {"routing_key": "http", "payload": "", "payload_encoding": "string", "properties": {}}
    cluster.api(3).post("exchanges", vhost, "shop", "publish", body=message)
    ch.consume("copies")
    assert ch.deliveries(1)[0].headers["routing_keys"] == ["http"]


def test_copy_of_large_headers_fits_in_a_frame(cluster, vhost, ch):
    bind_copies(ch)
    cluster.api(1).put("vhosts", vhost, body={"tracing": True})
    assert ch.routed("shop", "order.large", headers={"large": "x" * (ch.connection.frame_max - 100)})
    assert ch.get("copies").headers["x-omitted-headers"] == ["properties"]


def start_trace(cluster, vhost, *options):
    url = f"http://{HOST}:{cluster.nodes[2].http}"
    command = [WARRENCTL, "trace", "--url", url, "--vhost", vhost, "--duration", str(TIMEOUT_S), *options]
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    assert any("waiting for messages" in line for line in process.stderr)
    return process


def test_trace_command_filters_messages(cluster, vhost, ch):
    filters = {
        ("--exchange", "shop", "--key", "*.paid"): ["publish order.paid", "deliver order.paid"],
        ("--only", "unroutable"): ["publish lost"],
        ("--queue", "work", "--only", "deliver", "--client-user", "guest"): ["deliver order.new"],
        ("--exchange", "amq.default"): ["publish work"],
    }
    traces = [start_trace(cluster, vhost, *options, "-o", "json", "--count", str(len(rows))) for options, rows in filters.items()]
    for exchange, key in (("shop", "order.new"), ("shop", "lost"), ("shop", "order.paid"), ("", "work")):
        ch.publish_confirmed(exchange, key)
    assert len(ch.drain("work")) == 3
    for trace, expected in zip(traces, filters.values(), strict=True):
        rows = map(json.loads, trace.communicate(timeout=TIMEOUT_S)[0].splitlines())
        assert [f"{row['event']} {row['routing_keys'][0]}" for row in rows] == expected
    assert [queue["name"] for queue in cluster.api(1).get("queues", vhost)] == ["work"]
    assert cluster.api(1).get("vhosts", vhost)["tracing"] is False


def test_trace_lines_have_the_time_and_the_message_id(cluster, vhost, ch):
    lines, csv = (start_trace(cluster, vhost, "--count", "1", *options) for options in ((), ("-o", "csv")))
    before = time.time()
    ch.publish_confirmed("shop", "order.new", properties={"message_id": "m-7"})
    [shown] = re.findall(r' time="(.+?)" message_id="m-7" ', lines.communicate(timeout=TIMEOUT_S)[0])
    assert before - 1 < datetime.fromisoformat(shown).timestamp() < time.time() + 1
    assert csv.communicate(timeout=TIMEOUT_S)[0].splitlines()[0] == "event,exchange,routing_keys,queues,user,payload_bytes,payload"


@pytest.mark.parametrize("was_on", [False, True])
def test_last_interrupted_trace_restores_the_flag(cluster, vhost, ch, was_on):
    cluster.api(1).put("vhosts", vhost, body={"tracing": was_on})
    traces = [start_trace(cluster, vhost) for _ in range(2)]
    for trace, is_on_afterwards in zip(traces, (True, was_on), strict=True):
        ch.publish_confirmed("shop", "order.new", b"\x1b[2Jhello")
        line = trace.stdout.readline()
        assert line.startswith('publish exchange="shop"') and "hello" in line and "\x1b" not in line
        trace.send_signal(signal.SIGINT)
        assert trace.wait(TIMEOUT_S) == 0
        assert cluster.api(1).get("vhosts", vhost)["tracing"] is is_on_afterwards


@pytest.mark.parametrize("mode", ["if-missing", "always"])
def test_interceptors_stamp_incoming_messages(tmp_path, mode):
    config = {"interceptors.timestamp": mode, "interceptors.routing_node": mode}
    with Cluster(tmp_path, 1, config) as cluster, Connection(cluster.amqp(1)) as connection:
        ch = connection.channel()
        ch.queue_declare("q")
        before = int(time.time())
        ch.publish("", "q")
        ch.publish("", "q", properties={"timestamp": 5}, headers={"x-routed-by": "me", "kept": 1})
        bare, preset = ch.drain("q")
    name = cluster.nodes[0].name
    assert before <= bare.properties["timestamp"] == bare.headers["timestamp_in_ms"] // 1000 <= time.time()
    assert bare.headers["x-routed-by"] == name
    now = preset.headers["timestamp_in_ms"] // 1000
    expected = (now, name) if mode == "always" else (5, "me")
    assert (preset.properties["timestamp"], preset.headers["x-routed-by"]) == expected
    assert now >= before and preset.headers["kept"] == 1
