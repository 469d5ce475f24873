"""Retained MQTT messages for operators: the HTTP API, `warrenctl retained`, metrics, backups and `routing explain`."""

import contextlib
import json
import queue
import re
import uuid
from urllib.parse import urlencode

import paho.mqtt.client as paho
import pytest
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from backups import create, restore
from launcher import TIMEOUT_S, Cluster, Node
from programs import warrenctl
from targets import HOST, ApiError, eventually


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("retained"), 3, shards=2, protocols=True) as started:
        yield started


@pytest.fixture
def node(cluster):
    return cluster.nodes[0]


@pytest.fixture
def vhost(node):
    name = uuid.uuid4().hex
    node.api().put("vhosts", name)
    yield name
    node.api().delete("vhosts", name)


@contextlib.contextmanager
def client(node, vhost):
    """Yields a connected client, whose user data is the queue of its received messages."""
    connected, received = queue.Queue(), queue.Queue()
    mqtt = paho.Client(paho.CallbackAPIVersion.VERSION2, protocol=paho.MQTTv5, userdata=received)
    mqtt.username_pw_set(f"{vhost}:guest", "guest")
    mqtt.on_connect = lambda _client, _data, _flags, reason, _properties: connected.put(reason)
    mqtt.on_message = lambda _client, _data, message: received.put(message)
    mqtt.connect(HOST, node.mqtt)
    mqtt.loop_start()
    try:
        assert connected.get(timeout=TIMEOUT_S) == 0
        yield mqtt
    finally:
        mqtt.disconnect()
        mqtt.loop_stop()


def retain(node, vhost, payloads, expiry_s=None):
    properties = Properties(PacketTypes.PUBLISH)
    if expiry_s:
        properties.MessageExpiryInterval = expiry_s
    with client(node, vhost) as mqtt:
        for sent in [mqtt.publish(topic, payload, 1, True, properties) for topic, payload in payloads.items()]:
            sent.wait_for_publish(TIMEOUT_S)
            assert sent.is_published()


def page(api, vhost, **query):
    status, response = api.request("GET", "retained", vhost, query=urlencode(query))
    assert status == 200, response
    return response


def payloads(node, vhost, *options):
    rows = json.loads(warrenctl(node, "retained", "list", *options, "--vhost", vhost, "--count", "5000", "-o", "json").stdout)
    return {row["topic"]: row["payload"] for row in rows}


def metric(cluster, name):
    return sum(int(re.search(rf"^warren_mqtt_retained_{name} (\d+)", node.metrics(), re.MULTILINE)[1]) for node in cluster.nodes)


def test_messages_are_listed_by_filter_in_pages(cluster, node, vhost):
    assert page(node.api(), vhost) == {"messages": [], "total": 0}
    retain(node, vhost, {"a/b": "old", "a": "1", "a.b": "2", "a/c": "x" * 1000, "b/b": "4", "$state/b": "5"})
    retain(node, vhost, {"a/b": "3"}, expiry_s=3600)
    api = cluster.api(2)
    first = page(api, vhost, filter="a/#", count=2)
    assert [(row["topic"], row["payload"], row["qos"], "expires_ms" in row) for row in first["messages"]] == [("a", "1", 1, False), ("a/b", "3", 1, True)]
    last = page(api, vhost, filter="a/#", after=first["next"], truncate=2)
    assert ([(row["payload"], row["payload_bytes"]) for row in last["messages"]], last["total"], "next" in last) == ([("xx", 1000)], 6, False)
    assert list(payloads(node, vhost)) == ["$state/b", "a", "a.b", "a/b", "a/c", "b/b"]
    assert payloads(node, vhost, "+/b") == {"a/b": "3", "b/b": "4"}
    assert json.loads(warrenctl(node, "retained", "show", "a.b", "--vhost", vhost, "-o", "json").stdout)["payload"] == "2"
    assert "no retained message" in warrenctl(node, "retained", "show", "none", "--vhost", vhost, status=65).stderr
    assert "invalid MQTT filter" in warrenctl(node, "retained", "list", "a/#/b", "--vhost", vhost, status=65).stderr
    assert api.get("queues", vhost) == api.get("definitions", vhost)["queues"] == []


def test_listed_message_has_no_internal_header(tmp_path):
    with Node(tmp_path, {"authorization.queue_write_checks": True}, protocols=True) as node:
        retain(node, "/", {"lamp": "on"})
        [row] = page(node.api(), "/")["messages"]
        assert (row["payload"], row["properties"].get("headers", {})) == ("on", {})


def test_deletion_removes_only_the_matches(cluster, node, vhost):
    retain(node, vhost, {**{f"many/{number}": "x" for number in range(1100)}, "kept": "y" * 5000})
    eventually(lambda: metric(cluster, "messages") == 1101, TIMEOUT_S)
    assert len(payloads(node, vhost, "many/+")) == 1100
    assert "(1100 messages)? [y/N]" in warrenctl(node, "retained", "delete", "many/#", "--vhost", vhost, status=64).stderr
    assert warrenctl(node, "retained", "delete", "many/#", "--vhost", vhost, "--yes").stdout == "1100 retained messages deleted\n"
    assert list(payloads(cluster.nodes[2], vhost)) == ["kept"]
    assert metric(cluster, "messages") == 1 and 5000 <= metric(cluster, "bytes") < 5200
    eventually(lambda: re.search(r"retained\.delete.*many/#", node.log), TIMEOUT_S)
    node.api().delete("vhosts", vhost)
    eventually(lambda: metric(cluster, "messages") == 0, TIMEOUT_S)
    node.api().put("vhosts", vhost)
    assert payloads(node, vhost) == {}


def test_user_needs_the_permissions_of_an_mqtt_client(node, vhost):
    retain(node, vhost, {"open/a": "1", "open/own": "2", "secret/a": "3"})
    node.api().put("users", vhost, body={"password": "p", "tags": "management"})
    node.api().put("permissions", vhost, vhost, body={"configure": "", "write": ".*", "read": ".*"})
    node.api().put("topic-permissions", vhost, vhost, body={"exchange": "amq.topic", "write": r"^open\.own$", "read": r"^open\."})
    api = node.api(vhost, "p")
    assert len(page(api, vhost, filter="open/#")["messages"]) == 2
    for query in ({}, {"filter": "secret/a"}):
        with pytest.raises(ApiError, match="401.*access to topic"):
            page(api, vhost, **query)
    for name in ("open/#", "secret/a"):
        with pytest.raises(ApiError, match="401.*access to topic"):
            api.post("retained", vhost, "delete", body={"filter": name})
    assert api.post("retained", vhost, "delete", body={"filter": "open/own"}) == {"deleted": 1}
    assert list(payloads(node, vhost)) == ["open/a", "secret/a"]


def test_backup_restores_retained_messages(node, vhost, tmp_path):
    expected = {"a/b": "new", "a.b": "z" * 900}
    retain(node, vhost, {"a/b": "old", "gone": "1"})
    retain(node, vhost, {**expected, "gone": ""})
    retain(node, vhost, {"expiring": "1"}, expiry_s=3600)
    expected["expiring"] = "1"
    create(node, tmp_path / "backup", "--vhost", vhost)
    assert "the retained store" in restore(node, tmp_path / "backup", status=65).stderr
    node.api().delete("vhosts", vhost)
    restore(node, tmp_path / "backup")
    node.api().put("permissions", vhost, "guest", body={"configure": ".*", "write": ".*", "read": ".*"})
    assert payloads(node, vhost) == expected
    with client(node, vhost) as mqtt:
        mqtt.subscribe("a/+", 1)
        message = mqtt.user_data_get().get(timeout=TIMEOUT_S)
    assert (message.topic, message.payload, message.retain) == ("a/b", b"new", True)
    retain(node, vhost, {"a/b": "newer"})
    restore(node, tmp_path / "backup", "--append")
    assert payloads(node, vhost) == {**expected, "a/b": "newer"}


def test_explain_matches_a_topic_by_level(node, vhost):
    name = "mqtt-subscription-cqos1"
    node.api().put("queues", vhost, name, body={"durable": True})
    node.api().post("bindings", vhost, "e", "amq.topic", "q", name, body={"routing_key": "*.c"})

    def explain(*key):
        result = json.loads(warrenctl(node, "routing", "explain", "amq.topic", *key, "--vhost", vhost, "-o", "json").stdout)
        return [found["name"] for found in result["queues"]]

    assert (explain("a.b/c", "--mqtt"), explain("a.b.c")) == ([name], [])
    assert (explain("$a/c", "--mqtt"), explain("$a.c")) == ([], [name])


def test_messages_survive_the_loss_of_their_leader(cluster, vhost):
    expected = {f"t/{number}": "x" * 10 * number for number in range(1, 60)}
    retain(cluster.nodes[0], vhost, expected)
    leader = next(number for number, node in enumerate(cluster.nodes, 1) if "warren_mqtt_retained_messages 59" in node.metrics())
    survivor = cluster.nodes[leader % 3]
    cluster.kill(leader)
    try:
        assert eventually(lambda: payloads(survivor, vhost), TIMEOUT_S) == expected
    finally:
        cluster.start(leader)
