"""Message groups: their settings, their deliveries, and what operators see of them."""

import json
import urllib.request

import pytest

from amqp import Connection, V, refused
from groups import BY_HEADER, HOUR_MS, GroupedQueue
from launcher import TIMEOUT_S, Cluster
from programs import warrenctl
from targets import HOST, ApiError, eventually

QUORUM = {"x-queue-type": "quorum"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("groups"), 3, shards=3) as cluster:
        cluster.settle()
        yield cluster


@pytest.fixture
def connection(cluster):
    with Connection(cluster.amqp(2), timeout=TIMEOUT_S) as connection:
        yield connection


@pytest.fixture(params=["classic", "quorum", "in memory"])
def declare(request, connection):
    kind = QUORUM if request.param == "quorum" else {}
    return lambda arguments=None: GroupedQueue(connection, BY_HEADER | kind | (arguments or {}), durable=request.param != "in memory")


def set_policy(cluster, queue, value, kind="policies"):
    cluster.api(1).put(kind, "/", queue, body={"pattern": f"^{queue}$", "apply-to": "queues", "definition": {"group-by": value}})


def details(cluster, queue, node=1):
    return cluster.api(node).get("queues", "/", queue.name)


def findings(api, queue):
    found = api.get("doctor")["findings"]
    return {row["check"]: row["summary"] for row in found if row.get("queue") == queue.name and row["check"].startswith("group-")}


def add_user(cluster, name, read):
    cluster.api(1).put("users", name, body={"password": "p", "tags": "management"})
    cluster.api(1).put("permissions", "/", name, body={"configure": ".*", "write": ".*", "read": read})
    return cluster.api(1, name, "p")


def test_routing_key_as_key(connection):
    queue = GroupedQueue(connection, {"x-group-by": "routing-key"})
    queue.ch.queue_bind(queue.name, "amq.fanout")
    for body in "a1", "a2", "b1":
        assert queue.ch.routed("amq.fanout", body[0], body.encode())
    queue.send("c1", "d1")
    assert queue.get_all() == ["a1", "b1", "c1"]


@pytest.mark.parametrize("name", ["message_id", "correlation_id", "timestamp", "type", "reply_to", "user_id", "app_id"])
def test_property_as_key(connection, name):
    queue = GroupedQueue(connection, {"x-group-by": f"property:{name}"})
    queue.send("a1", "b1", **{name: 7 if name == "timestamp" else "guest"})
    queue.send("c1", "c2")
    assert queue.get_all() == ["a1", "c1", "c2"]


def test_header_values_are_compared_as_text_and_empty_ones_are_no_key(connection):
    queue, long = GroupedQueue(connection), "k" * 300
    for number, key in enumerate(["7", 7, V("x", b"7"), "", "", long + "a", long + "b", long + "a"]):
        queue.send(str(number), headers={"key": key})
    assert queue.get_all() == ["0", "3", "4", "5", "6"]


@pytest.mark.parametrize("value", ["", "key", "header:", "property:priority", 1, True])
def test_invalid_value_is_refused_with_the_accepted_ones(cluster, connection, value):
    assert "routing-key" in refused(connection, 406, "queue.declare", queue="bad", durable=True, arguments={"x-group-by": value}).text
    with pytest.raises(ApiError, match="HTTP 400.*routing-key"):
        set_policy(cluster, "bad", value)
    queue = {"durable": True, "auto_delete": False, "arguments": {"x-group-by": value}}
    with pytest.raises(ApiError, match="HTTP 400.*routing-key"):
        cluster.api(1).put("queues", "/", "bad", body=queue)
    with pytest.raises(ApiError, match="HTTP 400.*routing-key"):
        cluster.api(1).post("definitions", body={"queues": [queue | {"vhost": "/", "name": "bad"}]})


def test_conflicting_settings_are_refused(cluster, connection):
    for other in {"x-queue-type": "stream"}, {"x-max-priority": 5}:
        refused(connection, 406, "queue.declare", queue="bad", durable=True, arguments=BY_HEADER | other)
    for before, after in (BY_HEADER, {"x-group-by": "routing-key"}), (BY_HEADER, {}), ({}, BY_HEADER):
        refused(connection, 406, "queue.declare", queue=GroupedQueue(connection, before).name, durable=True, arguments=after)
    with pytest.raises(ApiError, match="HTTP 400"):
        set_policy(cluster, "bad", "routing-key", "operator-policies")


def test_argument_takes_precedence_over_policy(cluster, connection):
    queue = GroupedQueue(connection)
    set_policy(cluster, queue.name, "routing-key")
    queue.send("a1", "a2", "b1")
    assert queue.get_all() == ["a1", "b1"]


@pytest.mark.parametrize("durable", [True, False])
def test_policy_applies_to_queued_and_unacked_messages(cluster, connection, durable):
    queue = GroupedQueue(connection, {}, durable=durable)
    queue.send("a1", "a2")
    assert queue.get_all() == ["a1", "a2"]
    queue.send("a3", "a4", "b1")
    set_policy(cluster, queue.name, "header:key")
    eventually(lambda: "groups_blocked" in details(cluster, queue), TIMEOUT_S)
    queue.ack("a1")
    queue.consume()
    queue.expect_only("b1")
    queue.ack("a2")
    queue.expect_only("a3")
    cluster.api(1).delete("policies", "/", queue.name)
    queue.expect_only("a4")


def test_group_has_one_unacked_message_whatever_the_prefetch(declare):
    queue = declare()
    queue.send("a1", "a2", "b1", "-1", "a3", "b2", "-2")
    queue.consume()
    queue.expect_only("a1", "b1", "-1", "-2")
    for finished, successor in ("b1", "b2"), ("a1", "a2"), ("a2", "a3"):
        queue.ack(finished)
        queue.expect_only(successor)


def test_blocked_queue_leaves_a_shared_prefetch_to_others(connection):
    queue, other = GroupedQueue(connection), GroupedQueue(connection)
    queue.ch.qos(2, global_=True)
    queue.send("a1", "a2")
    queue.consume()
    queue.expect("a1")
    queue.ch.consume(other.name)
    other.send("b1")
    queue.expect("b1")
    queue.ack("a1")
    queue.expect("a2")


def test_requeued_message_is_delivered_next(declare):
    queue = declare()
    queue.send("a1", "a2")
    queue.consume()
    for requeue in queue.ch.reject, queue.ch.nack:
        queue.expect_only("a1")
        requeue(queue.tags["a1"])
    queue.expect_only("a1")


def test_message_of_a_timed_out_consumer_is_delivered_next(declare):
    queue = declare()
    queue.send("a1", "a2")
    slow = queue.other_channel()
    slow.consume(arguments={"x-consumer-timeout": 100})
    slow.expect("a1")
    queue.consume()
    queue.expect_only("a1")


def test_cancelled_consumer_blocks_its_groups_until_it_settles_or_closes(declare):
    queue = declare()
    queue.send("a1", "a2", "b1", "b2")
    leaving = queue.other_channel()
    tag = leaving.consume()
    leaving.expect("a1", "b1")
    leaving.ch.cancel(tag)
    queue.consume()
    queue.expect_only()
    leaving.ack("a1")
    queue.expect_only("a2")
    leaving.ch.close()
    queue.expect_only("b1")


def test_delayed_message_blocks_only_its_group(declare):
    queue = declare()
    queue.send("a1", headers={"x-delivery-delay": HOUR_MS})
    queue.send("b1", headers={"x-delivery-delay": 200})
    queue.send("a2", "b2")
    queue.consume()
    queue.expect_only("b1")


@pytest.mark.parametrize(("delay_ms", "expected"), [(HOUR_MS, []), (200, ["a1"])])
def test_group_waits_for_a_delayed_retry(connection, delay_ms, expected):
    queue = GroupedQueue(connection, BY_HEADER | QUORUM | {"x-delayed-retry-type": "all", "x-delayed-retry-min": delay_ms})
    queue.send("a1", "a2")
    queue.consume()
    queue.expect("a1")
    queue.reject("a1", requeue=True)
    queue.expect_only(*expected)
    queue.send("b1")
    queue.expect_only("b1")


def test_rejected_message_frees_its_group_and_returns_to_the_end(declare):
    queue = declare({"x-dead-letter-exchange": ""})
    queue.send("a1", "a2", "a3")
    queue.consume()
    queue.expect("a1")
    queue.reject("a1", requeue=False)
    for body in "a2", "a3", "a1":
        queue.expect_only(body)
        queue.ack(body)


def test_parked_message_frees_its_group_and_returns_behind_the_unacked_one(cluster, connection):
    queue = GroupedQueue(connection, BY_HEADER | QUORUM | {"x-delivery-limit": 1})
    queue.send("a1", "a2", "a3")
    queue.consume()
    for _ in range(2):
        queue.expect("a1")
        queue.reject("a1", requeue=True)
    queue.expect("a2")
    eventually(lambda: cluster.api(1).post("queues", "/", queue.name, "parked", "return")["messages"], TIMEOUT_S)
    queue.expect_only()
    queue.ack("a2")
    queue.expect_only("a1")


def test_get_finds_nothing_although_waiting_messages_are_ready(declare):
    queue = declare()
    queue.send("a1", "a2", "a3")
    assert (queue.get_all(), queue.ch.exists(queue.name).message_count) == (["a1"], 2)
    queue.ack("a1")
    assert queue.get_all() == ["a2"]


def test_no_ack_consumer_gets_a_group_in_order(declare):
    queue, bodies = declare(), [f"a{number}" for number in range(20)]
    queue.send(*bodies)
    queue.consume(no_ack=True)
    queue.expect(*bodies)


def test_message_priority_has_no_effect(declare):
    queue = declare()
    queue.send("a1", priority=1)
    queue.send("a2", "b1", priority=9)
    assert queue.get_all() == ["a1", "b1"]


def test_dropped_and_purged_messages_are_finished(declare):
    queue = declare({"x-max-length": 2})
    queue.consume()
    queue.send("a1")
    queue.expect("a1")
    queue.send("a2", "a3", "a4")
    eventually(lambda: queue.ch.exists(queue.name).message_count == 2, TIMEOUT_S)
    queue.ack("a1")
    queue.expect_only("a3")
    assert queue.ch.queue_purge(queue.name).message_count == 1
    queue.send("a5")
    queue.expect_only()
    queue.ack("a3")
    queue.expect_only("a5")


def test_expired_messages_and_duplicates_are_skipped(declare):
    queue = declare({"x-message-deduplication": True})
    queue.consume()
    queue.send("a1", "a2", headers={"x-deduplication-header": "same"})
    queue.expect("a1")
    queue.send("a3", expiration="50")
    queue.send("a4")
    eventually(lambda: queue.ch.exists(queue.name).message_count == 1, TIMEOUT_S)
    queue.ack("a1")
    queue.expect_only("a4")


def test_paused_queue_delivers_no_successor(cluster, declare):
    queue = declare()
    queue.send("a1", "a2", "a3")
    assert queue.get_all() == ["a1"]
    cluster.api(1).put("queues", "/", queue.name, "pause")
    queue.ack("a1")
    assert queue.get_all() == []
    cluster.api(1).delete("queues", "/", queue.name, "pause")
    assert queue.get_all() == ["a2"]


@pytest.mark.parametrize(("of_queue", "of_consumer"), [({"x-single-active-consumer": True}, {}), ({}, {"x-priority": 5})])
def test_preferred_consumer_gets_all_groups(declare, of_queue, of_consumer):
    queue = declare(of_queue)
    queue.consume(arguments=of_consumer)
    queue.other_channel().consume()
    queue.send("a1", "a2", "b1", "c1")
    queue.expect_only("a1", "b1", "c1")


def test_every_node_reports_the_blocked_groups(cluster, declare):
    queue = declare()
    queue.send("a1", headers={"x-delivery-delay": HOUR_MS})
    queue.send("a2", "b1", "b2", "b3")
    queue.send("c1", headers={"key": V("x", b"\xff\x1b" + b"k" * 300)})
    queue.consume("worker")
    queue.expect_only("b1", "c1")
    expected = [("b", "unacked", "worker", 2), ("a", "delayed", None, 1), ("\\xff\x1b" + "k" * 253 + "…", "unacked", "worker", 0)]
    totals = {"groups_blocked": 3, "messages_waiting_for_group": 3, "messages_ungrouped": 1}
    for number, node in enumerate(cluster.nodes, 1):
        rows = json.loads(warrenctl(node, "queue", "groups", queue.name, "-o", "json").stdout)
        assert [(row["key"], row["reason"], row["consumer"], row["count"]) for row in rows] == expected
        assert all(row["age_ms"] < HOUR_MS for row in rows) and rows[0]["connection"]
        assert totals.items() <= details(cluster, queue, number).items()
    assert "\x1b" not in warrenctl(cluster.nodes[0], "queue", "groups", queue.name).stdout

    leader = cluster.nodes[cluster.number_of(details(cluster, queue)["node"]) - 1]
    summed, by_queue = (scrape(leader, path) for path in ("metrics", "metrics/per-object"))
    for name, value in totals.items():
        assert by_queue[f'warren_queue_{name}{{vhost="/",queue="{queue.name}"}}'] == value <= summed[f"warren_queue_{name}"]


def scrape(node, path):
    with urllib.request.urlopen(f"http://{HOST}:{node.http}/{path}", timeout=TIMEOUT_S) as response:
        samples = [line.rsplit(" ", 1) for line in response.read().decode().splitlines() if line.startswith("warren_queue_")]
    return {name: float(value) for name, value in samples}


def test_list_has_the_largest_groups_and_needs_read_permission(cluster, connection):
    queue = GroupedQueue(connection)
    queue.send(*(chr(0x400 + number) for number in range(120)), "z1", "z2")
    assert len(queue.get_all()) == 121
    rows = add_user(cluster, "reader", ".*").get("queues", "/", queue.name, "groups")
    assert (len(rows), rows[0]["key"], rows[0]["consumer"], rows[0]["connection"]) == (100, "z", None, None)
    writer = add_user(cluster, "writer", "")
    for route in "groups", "settled":
        with pytest.raises(ApiError, match="HTTP 40[13]"):
            writer.get("queues", "/", queue.name, route)


def test_doctor_reports_missing_keys_and_no_ack_consumers(cluster, connection):
    queue, ordinary = GroupedQueue(connection), GroupedQueue(connection, {})
    for each in queue, ordinary:
        each.consume("hasty", no_ack=True)
        each.send("-1")
        each.expect("-1")
    for api in map(cluster.api, cluster.all()):
        eventually(lambda api=api: set(findings(api, queue)) == {"group-key-missing", "group-consumer-no-ack"}, TIMEOUT_S)
    assert not findings(cluster.api(1), ordinary)
    queue.ch.cancel("hasty")
    queue.send("a1")
    assert queue.get_all() == ["a1"]
    assert not findings(cluster.api(1), queue)


@pytest.mark.suite("scenarios")
def test_messages_wait_at_the_skip_limit_and_doctor_names_the_group(tmp_path):
    with Cluster(tmp_path, 1, shards=1) as cluster, Connection(cluster.amqp(1), timeout=TIMEOUT_S) as connection:
        queue = GroupedQueue(connection)
        queue.consume()
        block = connection.channel().publish_bytes("", queue.name, b"a", headers={"key": "secret"}) * 10_000
        for _ in range(100):
            connection.send_raw(block)
        queue.send(*["a"] * 10, headers={"key": "secret"})
        queue.send("b1")
        summary = eventually(lambda: findings(cluster.api(1), queue).get("group-skip-limit"), TIMEOUT_S)
        assert "largest group is 'secret'" in summary
        assert "secret" not in findings(add_user(cluster, "writer", ""), queue)["group-skip-limit"]
        assert details(cluster, queue)["messages_unacknowledged"] == 1
        for _ in range(100):
            (event,) = queue.ch.deliveries(1)
            if event.body == b"b1":
                return
            queue.ch.ack(event.delivery_tag)
        pytest.fail("the other group still waits")
