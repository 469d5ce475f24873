"""Queues do what their arguments and policies say: times, lengths, dead letters, priorities, delivery limits, consumers' terms."""

import contextlib
import time
from pathlib import Path

import pytest

from amqp import Connection, refused
from helpers import missing
from launcher import Cluster
from targets import ApiError, eventually

PATIENCE_S = 20
DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
QUORUM = {"x-queue-type": "quorum"}
any_queue = pytest.mark.parametrize("durable", [True, False], ids=["replicated", "in_memory"])
pytestmark = pytest.mark.calm("a dead letter may come twice when its leader changes")


def declared(nodes, arguments, durable=True):
    """A channel with confirms, after the queues `q` and `dead` were declared at another node."""
    nodes.channel(1).queue_declare("q", durable=durable, arguments=arguments)
    nodes.channel(1).queue_declare("dead")
    return nodes.channel(2, confirm=True)


def publish(ch, *bodies, key="q", **options):
    """What became of each."""
    numbers = [ch.publish("", key, body, **options) for body in bodies]
    outcomes = ch.confirms(numbers, PATIENCE_S)
    return [outcomes[number] for number in numbers]


def awaited(ch, queue, count):
    """So many messages of a queue, whenever they come."""
    return [eventually(lambda: ch.get(queue), PATIENCE_S, f"a message in '{queue}'") for _ in range(count)]


def deaths(messages):
    return [(message.body, message.headers["x-death"][0]["reason"]) for message in messages]


@any_queue
def test_an_expired_message_is_dead_lettered_with_its_history(nodes, durable):
    ch = declared(nodes, {"x-message-ttl": 60_000, **DEAD}, durable)
    began = time.monotonic()
    publish(ch, b"m", properties={"expiration": "200"}, headers={"mine": 1})
    [letter] = awaited(nodes.channel(3), "dead", 1)
    assert time.monotonic() - began >= 0.2
    [death] = letter.headers["x-death"]
    assert death.pop("time")
    assert death == {"original-expiration": "200", "count": 1, "reason": "expired", "queue": "q", "exchange": "", "routing-keys": ["q"]}
    assert (letter.routing_key, letter.headers["mine"], letter.headers["x-first-death-queue"]) == ("dead", 1, "q")
    assert "expiration" not in letter.properties


def test_with_exact_expiry_no_message_waits_behind_another(nodes):
    ch = declared(nodes, {"x-expiry": "exact", **DEAD})
    publish(ch, b"long")
    publish(ch, b"short", properties={"expiration": "50"})
    assert deaths(awaited(ch, "dead", 1)) == [(b"short", "expired")]
    assert ch.bodies("q") == [b"long"]


@any_queue
def test_a_queue_that_nobody_uses_expires(nodes, durable):
    nodes.api(1).request("PUT", "queues", nodes.vhost, "q", body={"durable": durable, "arguments": {"x-expires": 100}})
    nodes.channel(1).queue_declare("stays", durable=durable, arguments={"x-expires": 600_000})
    eventually(lambda: [q["name"] for q in nodes.api(2).get("queues", nodes.vhost)] == ["stays"], PATIENCE_S)
    assert missing(nodes.channel(2), "q")


@any_queue
@pytest.mark.parametrize("overflow, third, kept, dead", [
    ("drop-head", "ack", [b"2", b"3"], [b"1"]), ("reject-publish", "nack", [b"1", b"2"], []), ("reject-publish-dlx", "nack", [b"1", b"2"], [b"3"]),
])
def test_a_full_queue(nodes, durable, overflow, third, kept, dead):
    ch = declared(nodes, {"x-max-length-bytes": 2, "x-overflow": overflow, **DEAD}, durable)
    assert publish(ch, b"1", b"2", b"3") == ["ack", "ack", third]
    assert ch.bodies("q") == kept
    assert deaths(awaited(ch, "dead", len(dead))) == [(body, "maxlen") for body in dead]


def test_a_policy_acts_on_a_queue_that_is_there(nodes):
    ch = declared(nodes, {"x-max-length": 5})
    publish(ch, b"1", b"2", b"3")
    for kind, definition in [("policies", {"dead-letter-exchange": "", "dead-letter-routing-key": "dead", "max-length": 4}), ("operator-policies", {"max-length": 1})]:
        nodes.api(3).request("PUT", kind, nodes.vhost, "p", body={"pattern": "^q$", "apply-to": "queues", "definition": definition})
    assert deaths(awaited(ch, "dead", 2)) == [(b"1", "maxlen"), (b"2", "maxlen")]
    rules = {rule["key"]: (rule["value"], rule["source"]) for rule in nodes.api(1).get("queues", nodes.vhost, "q")["rules"]}
    assert rules == {"max-length": (1, "operator_policy"), "dead-letter-exchange": ("", "policy"), "dead-letter-routing-key": ("dead", "policy")}


def test_a_full_target_is_tried_again_without_copies_for_the_others(nodes):
    ch = declared(nodes, {"x-max-length": 0, "x-dead-letter-exchange": "amq.fanout"})
    ch.queue_declare("full", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    for queue in ("dead", "full"):
        ch.queue_bind(queue, "amq.fanout")
    publish(ch, b"1", b"2", b"3")
    for queue in ("dead", "full"):
        assert sorted(letter.body for letter in awaited(ch, queue, 3)) == [b"1", b"2", b"3"]
    assert ch.bodies("dead") == []


def test_a_dead_letter_follows_its_blind_copies_unseen(nodes):
    ch = declared(nodes, {"x-dead-letter-exchange": "inside"})
    ch.exchange_declare("inside", "direct", internal=True)
    ch.queue_bind("dead", "inside", "secret")
    publish(ch, b"m", headers={"BCC": ["secret"]})
    got = ch.get("q", no_ack=False)
    ch.reject(got.delivery_tag, requeue=False)
    assert "secret" not in repr([got.headers, awaited(ch, "dead", 1)[0].headers])


@pytest.mark.parametrize("arguments, order", [({"x-max-priority": 5}, b"5931-"), (QUORUM, b"95-31"), ({}, b"-1593")])
def test_priorities(nodes, arguments, order):
    ch = declared(nodes, arguments)
    publish(ch, b"-")
    for priority in (1, 5, 9, 3):
        publish(ch, b"%d" % priority, properties={"priority": priority})
    assert b"".join(ch.bodies("q")) == order


def test_rejections_count_for_the_delivery_limit_and_nacks_do_not(nodes):
    ch = declared(nodes, {"x-delivery-limit": 1, "x-delayed-retry-type": "failed", "x-delayed-retry-min": 100, **QUORUM, **DEAD})
    publish(ch, b"m")
    ch.consume("q")
    counts, began = [], time.monotonic()
    for give_back in (ch.nack, ch.reject, ch.reject):
        [got] = ch.deliveries(1, PATIENCE_S)
        counts.append((got.headers.get("x-acquired-count"), got.headers.get("x-delivery-count")))
        give_back(got.delivery_tag)
    assert counts == [(None, None), (1, None), (2, 1)] and time.monotonic() - began >= 0.1
    assert deaths(awaited(ch, "dead", 1)) == [(b"m", "delivery_limit")]


@any_queue
def test_a_late_consumer_is_cancelled_and_keeps_its_channel(nodes, durable):
    ch = declared(nodes, {"x-consumer-timeout": 100}, durable)
    publish(ch, b"m")
    ch.consume("q", "slow")
    [got] = ch.deliveries(1)
    assert ch.wait("basic.cancel", timeout=PATIENCE_S).consumer_tag == "slow"
    ch.ack(got.delivery_tag)
    assert ch.get("q", no_ack=False).redelivered
    assert "Timeout value used: 100 ms" in ch.expect_close(406, timeout=PATIENCE_S).text


def test_the_single_active_consumer_is_followed_by_the_highest_priority(nodes):
    ch = declared(nodes, {"x-single-active-consumer": True})
    first, low, high = (nodes.channel(node) for node in (1, 2, 3))
    for consumer, tag, priority in [(first, "first", 0), (low, "low", 1), (high, "high", 2)]:
        consumer.consume("q", tag, arguments={"x-priority": priority})
    publish(ch, b"1", b"2")
    first.deliveries(2)
    expected = {"first": "single_active", "low": "waiting", "high": "waiting"}
    eventually(lambda: {c["consumer_tag"]: c["activity_status"] for c in nodes.api(1).get("consumers", nodes.vhost)} == expected, PATIENCE_S)
    first.close()
    assert [got.body for got in high.deliveries(2)] == [b"1", b"2"]


def test_delays(nodes):
    ch = declared(nodes, {})
    assert "'x-delayed-type' must be" in refused(ch.connection, 406, "exchange.declare", exchange="later", type="x-delayed-message").text
    ch.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "topic"})
    ch.queue_bind("q", "later", "a.*")
    began = time.monotonic()
    assert [ch.routed("later", key, b"soon", headers={"x-delay": 200}) for key in ("a.b", "b")] == [True, False]
    publish(ch, b"in a year", headers={"x-delivery-delay": "31536000000"})
    assert awaited(ch, "q", 1)[0].headers == {"x-delay": -200} and time.monotonic() - began >= 0.2
    publish(ch, b"by another exchange", headers={"x-delay": 600_000})
    assert ch.bodies("q") == [b"by another exchange"]
    assert nodes.api(3).get("queues", nodes.vhost, "q")["messages_delayed"] == 1


def test_deadlines_counts_places_and_pauses_outlive_all_nodes(tmp_path):
    with Cluster(tmp_path) as cluster:
        with Connection(cluster.amqp(1)) as connection:
            ch = connection.channel()
            ch.confirm_select()
            for queue, arguments in [("dead", {}), ("paused", {}), ("q", QUORUM), ("ttl", {"x-message-ttl": 3000, **DEAD})]:
                ch.queue_declare(queue, arguments=arguments)
            cluster.api(1).request("PUT", "queues", "/", "paused", "pause")
            publish(ch, b"failed")
            ch.reject(ch.get("q", no_ack=False).delivery_tag)
            publish(ch, b"low")
            publish(ch, b"high", properties={"priority": 9})
            publish(ch, b"delayed", headers={"x-delivery-delay": 600_000})
            publish(ch, b"waits", key="paused")
            publish(ch, b"expires", key="ttl")
        cluster.kill(1, 2, 3)
        cluster.start(1, 2, 3)
        with Connection(cluster.amqp(2), timeout=PATIENCE_S) as connection:
            ch = connection.channel()
            assert deaths(awaited(ch, "dead", 1)) == [(b"expires", "expired")]
            assert [(got.body, got.headers.get("x-delivery-count")) for got in ch.drain("q")] == [(b"failed", 1), (b"high", None), (b"low", None)]
            assert (ch.get("paused"), ch.exists("paused").message_count) == (None, 1)


@pytest.mark.parametrize("way", ["published", "dead_lettered"])
def test_only_queues_behind_a_delaying_exchange_get_a_message_late(nodes, way):
    ch = declared(nodes, {"x-message-ttl": 0, "x-dead-letter-exchange": "front"})
    ch.exchange_declare("front", "fanout")
    ch.exchange_declare("slow", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    ch.exchange_bind("slow", "front")
    for queue, exchange in [("early", "front"), ("early", "slow"), ("late", "slow")]:
        ch.queue_declare(queue)
        ch.queue_bind(queue, exchange)
    began = time.monotonic()
    ch.publish_confirmed("front" if way == "published" else "", "q", b"m", headers={"x-delay": 300})
    assert [awaited(ch, queue, 1)[0].headers["x-delay"] for queue in ("early", "late")] == [300, -300]
    assert time.monotonic() - began >= 0.3 and ch.get("early") is None


def test_times_run_on_when_leaders_change(tmp_path):
    """No leader lasts for as long as the times, so they would never end if each began anew."""
    with Cluster(tmp_path) as cluster, Connection(cluster.amqp(1), timeout=PATIENCE_S) as connection:
        ch, api = connection.channel(), cluster.api(1)
        ch.queue_declare("unused", arguments={"x-expires": 4000})
        ch.queue_declare("q", arguments={"x-consumer-timeout": 4000})
        began = time.monotonic()
        ch.publish("", "q", b"m")
        ch.consume("q")
        for turn in range(20):
            for queue in ("q", "unused"):
                with contextlib.suppress(ApiError):  # One of them is to go.
                    api.put("queues", "quorum", "/", queue, "leader", body={"node": f"node{2 + turn % 2}"})
            connection.pump_for(2)
            left = [(queue["name"], queue.get("messages_ready")) for queue in api.get("queues")]
            if left == [("q", 1)]:
                break
        assert left == [("q", 1)] and time.monotonic() - began >= 4
        assert api.get("queues", "/", "q")["node"] == f"node{2 + turn % 2}", "leaders have changed"
        ch.wait("basic.cancel")


def test_the_message_of_a_lost_node_waits_and_the_log_says_why(tmp_path):
    cluster = Cluster(tmp_path)
    for node in cluster.nodes:
        node.environment["RUST_LOG"] = "info,warren::messages=trace"
    with cluster, Connection(cluster.amqp(1), timeout=PATIENCE_S) as connection:
        ch, api = connection.channel(), cluster.api(1)
        ch.queue_declare("q", arguments={"x-consumer-disconnected-timeout": 600_000, **QUORUM})
        api.put("queues", "quorum", "/", "q", "leader", body={"node": "node1"})
        eventually(lambda: api.get("queues", "/", "q")["node"] == "node1", PATIENCE_S, "node1 leads")
        ch.publish("", "q", b"m")
        holder = Connection(cluster.amqp(2)).channel()
        holder.consume("q")
        holder.deliveries(1, PATIENCE_S)
        cluster.kill(2)
        holder.connection.drop()
        eventually(lambda: 'queue="q" position=1 count=1 cause=NodeLost' in cluster.nodes[2].log, PATIENCE_S, "a follower tells the cause")
        assert (ch.get("q"), api.get("queues", "/", "q")["messages_delayed"]) == (None, 1)


def test_a_dead_letter_goes_on_to_the_alternate_exchange(nodes):
    ch = declared(nodes, {"x-message-ttl": 0, "x-dead-letter-exchange": "unbound"})
    ch.exchange_declare("unbound", "direct", arguments={"alternate-exchange": "amq.fanout"})
    ch.queue_bind("dead", "amq.fanout")
    publish(ch, b"m")
    [letter] = awaited(nodes.channel(3), "dead", 1)
    assert (letter.body, letter.headers["x-first-death-reason"]) == (b"m", "expired")


def test_dead_letters_that_wait_for_a_full_queue_are_parked_when_it_is_unbound(nodes):
    ch = declared(nodes, {"x-message-ttl": 0, "x-dead-letter-exchange": "amq.fanout"})
    ch.queue_declare("full", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    ch.queue_bind("full", "amq.fanout")
    publish(ch, b"1", b"2", b"3")

    def waiting_and_parked():
        queue = nodes.api().get("queues", nodes.vhost, "q")
        return queue["messages_dead_lettering"], queue["messages_parked"]

    eventually(lambda: waiting_and_parked() == (2, 0), PATIENCE_S, "two wait")
    ch.queue_unbind("full", "amq.fanout")
    eventually(lambda: waiting_and_parked() == (0, 2), PATIENCE_S, "two are parked")


def test_delays_in_any_order_cost_few_reads_and_no_message(tmp_path):
    """More than the log's cache holds, so that each read of an entry is one of the process."""
    count = 60_000
    with Cluster(tmp_path, size=1) as cluster, Connection(cluster.amqp(1), timeout=PATIENCE_S) as connection:
        ch, api = connection.channel(), cluster.api(1)
        ch.queue_declare("q")
        frames = b"".join(ch.publish_bytes("", "q", bytes(1024), headers={"x-delivery-delay": 3000 + n * 7919 % 2003}) for n in range(5000))
        for _ in range(count // 5000):
            connection.send_raw(frames)
        assert eventually(lambda: api.get("queues", "/", "q")["messages"] == count, PATIENCE_S, "delayed messages count")
        eventually(lambda: ch.exists("q").message_count == count, 60, "all are ready")
        read = int(Path(f"/proc/{cluster.nodes[0].process.pid}/io").read_text().split()[1])
        assert read < 40 * count * 1024


def test_a_retry_that_finds_its_queue_full_is_parked_and_not_dropped(nodes):
    def to(queue):
        return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}

    ch = declared(nodes, {"x-max-length": 1, "x-overflow": "reject-publish-dlx", **to("retry")})
    ch.queue_declare("retry", arguments={"x-message-ttl": 0, **to("q")})
    publish(ch, b"fills it")
    ch.publish("", "retry", b"again")
    [parked] = eventually(lambda: nodes.api().get("queues", nodes.vhost, "q", "parked"), PATIENCE_S, "it is parked")
    assert (parked["payload"], parked["reason"]) == ("again", "maxlen")


@any_queue
def test_a_consumer_under_a_global_prefetch_gets_messages_that_may_not_wait(nodes, durable):
    """Of five, some come even if a busy node is late for others."""
    ch, consumer = declared(nodes, {"x-message-ttl": 0}, durable), nodes.channel(3)
    consumer.qos(10, True)
    consumer.consume("q")
    for _ in range(5):
        publish(ch, b"m")
    assert consumer.deliveries(1)[0].body == b"m"
