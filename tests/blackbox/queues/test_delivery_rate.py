"""A queue's delivery rate: its settings, its hold on every protocol, and how the tools treat it."""

import json
import re
import secrets
import selectors
import time
from contextlib import ExitStack

import amqp10_client
import mqtt_client
import pytest
import stomp_client

from amqp import Connection, refused
from launcher import TIMEOUT_S, Cluster
from programs import warrenctl
from targets import ApiError, eventually

#: After its burst, such a queue delivers nothing for the rest of a test.
HOURLY = {"x-delivery-rate": "1/h"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("rate"), 3, shards=3, protocols=True) as cluster:
        cluster.settle()
        yield cluster


@pytest.fixture
def channel(cluster):
    with Connection(cluster.amqp(2), timeout=TIMEOUT_S) as connection:
        channel = connection.channel()
        channel.confirm_select()
        yield channel


def filled(channel, count, arguments, durable=True):
    queue = channel.queue_declare(secrets.token_hex(4), durable=durable, arguments=arguments).queue
    for first in range(0, count, 1000):
        numbers = [channel.publish("", queue, b"%d" % number) for number in range(first, min(count, first + 1000))]
        assert set(channel.confirms(numbers).values()) == {"ack"}
    return queue


def set_policy(cluster, queue, definition, kind="policies", apply_to="queues"):
    cluster.api(1).put(kind, "/", queue, body={"pattern": f"^{queue}$", "apply-to": apply_to, "definition": definition})


def details(cluster, queue, node=1):
    return cluster.api(node).get("queues", "/", queue)


def assert_throttled(cluster, queue, ready):
    for node in cluster.all():
        shown = eventually(lambda node=node: (row := details(cluster, queue, node)).get("throttled") and row, TIMEOUT_S)
        assert shown["messages_ready"] == ready


def arrival_times(cluster, queue, count, prefetch):
    """Lets ten consumers on all nodes take `count` messages. Returns when each arrived, from before the first consume."""
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        channels = [stack.enter_context(Connection(cluster.amqp(1 + number % 3), timeout=TIMEOUT_S)).channel() for number in range(10)]
        began, times = time.monotonic(), []
        for channel in channels:
            channel.qos(prefetch)
            channel.send("basic.consume", queue=queue, consumer_tag="c")
            selector.register(channel.connection.sock, selectors.EVENT_READ, channel)
        while len(times) < count:
            readable = selector.select(TIMEOUT_S)
            assert readable, f"only {len(times)} messages arrived"
            for key, _ in readable:
                if events := key.data.quiet(0.0005, "basic.deliver"):
                    key.data.ack(key.data.deliveries(len(events))[-1].delivery_tag, multiple=True)
                    times += [time.monotonic() - began] * len(events)
        return times


def assert_within_rate(times, rate):
    """A busy client sees deliveries late, so only the counts since its start have a bound. The broker's clock has milliseconds."""
    assert all(count <= 1 + rate * (at + 0.001) for count, at in enumerate(times, 1))


@pytest.mark.parametrize("kind", ["classic", "quorum", "in memory"])
def test_consumers_on_all_nodes_share_the_rate(cluster, channel, kind):
    arguments = {"x-delivery-rate": 100} | ({"x-queue-type": "quorum"} if kind == "quorum" else {})
    times = arrival_times(cluster, filled(channel, 60, arguments, kind != "in memory"), 60, prefetch=1)
    assert_within_rate(times, 100)


@pytest.mark.timed
@pytest.mark.parametrize(("rate", "prefetch"), [(100, 1), (10_000, 200)])
def test_free_consumers_reach_the_rate(cluster, channel, rate, prefetch):
    times = arrival_times(cluster, filled(channel, 6 * rate, {"x-delivery-rate": rate}), 5 * rate, prefetch)
    assert_within_rate(times, rate)
    assert (len(times) - 1) / (times[-1] - times[0]) >= 0.95 * rate


def test_all_protocols_take_tokens_from_one_bucket(cluster, channel):
    queue = filled(channel, 9, HOURLY | {"x-delivery-burst": 5})
    assert channel.get(queue).body == b"0"
    get = {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}
    assert len(cluster.api(3).post("queues", "/", queue, "get", body=get)) == 1
    with stomp_client.Client(cluster.nodes[0].stomp) as stomp, amqp10_client.Client(cluster.amqp(3)) as amqp10:
        stomp.connect().subscribe(f"/amq/queue/{queue}", {"ack": "client", "prefetch-count": "1"})
        assert stomp.take(1)[0].body == b"2"
        assert amqp10_client.bodies(amqp10.session().receiver(f"/queues/{queue}").drain()) == [b"3", b"4"]
        assert channel.get(queue) is None
        assert cluster.api(3).post("queues", "/", queue, "get", body=get) == []
        assert_throttled(cluster, queue, ready=4)
    assert re.search(r"^throttled +yes$", warrenctl(cluster.nodes[0], "queue", "show", queue).stdout, re.M)


def test_policy_throttles_an_mqtt_subscriber(cluster):
    client = mqtt_client.Client(cluster.nodes[0].mqtt, "guest", "slow", expiry=60)
    client.subscribe("calls")
    [queue] = [row["name"] for row in cluster.api(1).get("queues") if "slow" in row["name"]]
    set_policy(cluster, queue, {"delivery-rate": "1/h", "delivery-burst": 2})
    for payload in b"1", b"2", b"3":
        client.publish("calls", payload)
    assert client.payloads(2) == [b"1", b"2"]
    assert_throttled(cluster, queue, ready=1)
    cluster.api(1).delete("policies", "/", queue)
    assert client.payloads(1) == [b"3"]
    client.disconnect()


def test_slower_rate_and_smaller_burst_apply_and_change_in_place(cluster, channel):
    queue = filled(channel, 9, {"x-delivery-rate": 1000, "x-delivery-burst": 2})
    set_policy(cluster, queue, {"delivery-rate": "1/h", "delivery-burst": 5})
    assert channel.bodies(queue) == [b"0", b"1"]
    rules = {rule["key"]: (rule["value"], rule["source"]) for rule in details(cluster, queue)["rules"]}
    assert rules == {"delivery-rate": ("1/h", "policy"), "delivery-burst": (2, "argument")}
    warrenctl(cluster.nodes[0], "queue", "update", queue, "--argument", "x-delivery-rate=2/h")
    cluster.api(1).delete("policies", "/", queue)
    channel.consume(queue, no_ack=True)
    assert_throttled(cluster, queue, ready=7)
    assert "needs 'x-delivery-rate'" in warrenctl(cluster.nodes[0], "queue", "update", queue, "--remove", "x-delivery-rate", status=None).stderr
    warrenctl(cluster.nodes[0], "queue", "update", queue, "--argument", "x-delivery-rate=500")
    assert channel.deliveries(7)[-1].body == b"8"
    assert details(cluster, queue)["throttled"] is False


def test_new_leader_grants_no_second_burst(cluster, channel):
    queue = filled(channel, 5, HOURLY | {"x-delivery-burst": 2})
    assert channel.bodies(queue) == [b"0", b"1"]
    leader = details(cluster, queue)["node"]
    successor = next(node["name"] for node in cluster.api(1).get("nodes") if node["name"] != leader)
    warrenctl(cluster.nodes[0], "queue", "transfer-leader", queue, successor, "--wait")
    assert channel.get(queue) is None
    assert_throttled(cluster, queue, ready=3)


def test_tools_do_not_take_a_throttled_queue_for_an_empty_one(cluster, channel):
    queue = filled(channel, 6, {"x-delivery-rate": 10})
    printed = warrenctl(cluster.nodes[0], "message", "consume", queue, "--until-empty", "-o", "json").stdout
    assert [json.loads(line)["payload"] for line in printed.splitlines()] == list("012345")

    # A shovel ends after its source has been empty for two seconds.
    source, target = filled(channel, 2, {"x-delivery-rate": "1/3s"}), filled(channel, 0, {})
    shovel = {"src-uri": "amqp://", "src-queue": source, "dest-uri": "amqp://", "dest-queue": target, "src-delete-after": "queue-length"}
    cluster.api(1).put("parameters", "shovel", "/", source, body={"value": shovel})
    eventually(lambda: not cluster.api(1).get("parameters", "shovel"), TIMEOUT_S, "the shovel has finished")
    assert len(channel.bodies(target)) == 2


def test_moves_take_no_tokens(cluster, channel):
    source, target = filled(channel, 3, HOURLY), filled(channel, 0, {})
    assert len(channel.bodies(source)) == 1
    assert "delivery rate holds further messages back" in warrenctl(cluster.nodes[0], "message", "get", source).stderr
    warrenctl(cluster.nodes[0], "message", "move", source, target, "--yes")
    assert channel.bodies(target) == [b"1", b"2"]


def test_doctor_does_not_call_a_throttled_backlog_unattended(cluster, channel):
    throttled, unattended = filled(channel, 1001, HOURLY), filled(channel, 1001, HOURLY)
    assert channel.get(throttled)
    # A new leader has counted no recent get.
    leader = details(cluster, throttled)["node"]
    successor = next(node["name"] for node in cluster.api(1).get("nodes") if node["name"] != leader)
    warrenctl(cluster.nodes[0], "queue", "transfer-leader", throttled, successor, "--wait")
    assert channel.get(throttled) is None
    assert_throttled(cluster, throttled, ready=1000)
    named = eventually(lambda: {row.get("queue") for row in cluster.api(1).get("doctor")["findings"]} & {throttled, unattended}, TIMEOUT_S)
    assert named == {unattended}


@pytest.mark.parametrize(
    "definition",
    [{"delivery-rate": rate} for rate in (0, -1, True, "fast", "0/s", "1/2h", "5/10", 1_000_001)]
    + [{"delivery-rate": 1, "delivery-burst": burst} for burst in (0, "2", 1_000_001)],
    ids=str,
)
def test_invalid_value_is_refused(cluster, channel, definition):
    arguments, key = {f"x-{key}": value for key, value in definition.items()}, list(definition)[-1]
    assert key in refused(channel.connection, 406, "queue.declare", queue="bad", durable=True, arguments=arguments).text
    with pytest.raises(ApiError, match=f"HTTP 400.*{key} must be"):
        set_policy(cluster, "bad", definition)
    with pytest.raises(ApiError, match=f"HTTP 400.*{key}"):
        cluster.api(1).post("definitions", body={"queues": [{"vhost": "/", "name": "bad", "durable": True, "auto_delete": False, "arguments": arguments}]})


def test_misplaced_setting_is_refused(cluster, channel):
    for arguments in {"x-delivery-burst": 2}, HOURLY | {"x-queue-type": "stream"}:
        assert "x-delivery" in refused(channel.connection, 406, "queue.declare", queue="bad", durable=True, arguments=arguments).text
    refused(channel.connection, 406, "queue.declare", queue=filled(channel, 0, HOURLY), durable=True, arguments={"x-delivery-rate": 5})
    for definition in {"delivery-rate": 1}, {"delivery-burst": 1}:
        with pytest.raises(ApiError, match="HTTP 400.*in an operator policy"):
            set_policy(cluster, "bad", definition, "operator-policies")
        with pytest.raises(ApiError, match="HTTP 400.*streams do not support"):
            set_policy(cluster, "bad", definition, apply_to="streams")


def test_invalid_value_of_an_old_export_is_ignored_and_reported(cluster, channel):
    export = cluster.api(1).get("definitions")
    queue = {"vhost": "/", "name": "old", "durable": True, "auto_delete": False, "arguments": {"x-delivery-rate": "fast"}}
    cluster.api(1).post("definitions", body={key: value for key, value in export.items() if key.endswith("_version")} | {"queues": [queue]})
    channel.queue_declare("old", arguments=queue["arguments"])
    assert all(channel.routed("", "old") for _ in range(3)) and len(channel.bodies("old")) == 3
    assert any("x-delivery-rate" in row["summary"] for row in cluster.api(1).get("doctor")["findings"])
