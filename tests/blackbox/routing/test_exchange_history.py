"""The exchange types that remember messages for later bindings: x-recent-history and x-lvc."""

import json
import threading
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlencode

import pytest

from amqp import refused
from helpers import spread_only
from targets import HOST, eventually


def send(channel, exchange, key, body, **options):
    number = channel.publish(exchange, key, body, **options)
    assert channel.confirms([number], timeout=30) == {number: "ack"}


def subscribe(channel, queue, exchange, key=""):
    channel.queue_declare(queue)
    channel.call("queue.bind", timeout=30, queue=queue, exchange=exchange, routing_key=key)


def explain(nodes, exchange, key):
    api, query = nodes.api(2), urlencode({"vhost": nodes.vhost, "exchange": exchange, "routing_key": key})
    with closing(HTTPConnection(HOST, api.port, timeout=30)) as connection:
        connection.request("GET", f"/api/routing/explain?{query}", headers={"Authorization": api.authorization})
        return json.load(connection.getresponse())


def test_new_binding_gets_the_recent_messages_once(nodes):
    ch, late = nodes.channel(1, confirm=True), nodes.channel(2)
    ch.exchange_declare("news", "x-recent-history", arguments={"x-recent-history-length": 3})
    assert not ch.routed("news", "dropped", b"0")
    send(ch, "news", "a", b"1")
    send(ch, "news", "b", b"expired", properties={"expiration": "0"})
    send(ch, "news", "c", b"secret", headers={"x-recent-history-no-store": True})
    assert not ch.routed("news", "d", b"2")
    subscribe(late, "late", "news")
    subscribe(late, "late", "news")
    send(ch, "news", "e", b"3")
    assert [(m.routing_key, m.body, m.redelivered) for m in late.drain("late")] == [("a", b"1", False), ("d", b"2", False), ("e", b"3", False)]
    assert [queue["name"] for queue in nodes.api().get("queues", nodes.vhost)] == ["late"]
    ch.exchange_delete("news")
    ch.exchange_declare("news", "x-recent-history")
    subscribe(late, "late", "news")
    assert late.bodies("late") == []


def test_destination_exchange_routes_the_history_and_a_cycle_does_not_repeat_it(nodes):
    ch = nodes.channel(1, confirm=True)
    ch.exchange_declare("news", "x-recent-history")
    ch.exchange_declare("filter", "topic")
    subscribe(ch, "all", "news")
    subscribe(ch, "sport", "filter", "sport.*")
    ch.exchange_bind("news", "filter", "#")
    for key in ("sport.1", "art.2", "sport.3"):
        send(ch, "news", key, key.encode())
    ch.exchange_bind("filter", "news")
    assert (ch.bodies("sport"), len(ch.bodies("all"))) == ([b"sport.1", b"sport.3"], 3)


def test_last_value_of_the_binding_key_is_replayed(nodes):
    ch = nodes.channel(1, confirm=True)
    ch.exchange_declare("prices", "x-lvc", arguments={"x-cache-size": 2})
    for key, body in [("tin", b"1"), ("gold", b"2"), ("iron", b"3"), ("gold", b"4"), ("gold", b"5")]:
        send(ch, "prices", key, body)
    for key in ("tin", "gold", "iron"):
        subscribe(nodes.channel(3), key, "prices", key)
    send(ch, "prices", "gold", b"6")
    assert [ch.bodies(key) for key in ("tin", "gold", "iron")] == [[], [b"5", b"6"], [b"3"]]


def test_alternate_exchange_gets_a_message_that_is_only_remembered(nodes):
    ch = nodes.channel(1, confirm=True)
    ch.exchange_declare("prices", "x-lvc", arguments={"alternate-exchange": "amq.fanout"})
    subscribe(ch, "rest", "amq.fanout")
    assert ch.routed("prices", "gold", b"1")
    subscribe(ch, "gold", "prices", "gold")
    assert nodes.api(2).post("exchanges", nodes.vhost, "prices", "publish", body={"routing_key": "gold", "payload": "2", "payload_encoding": "string", "properties": {}}) == {"routed": True}
    assert (ch.bodies("rest"), ch.bodies("gold")) == ([b"1"], [b"1", b"2"])
    explained = explain(nodes, "prices", "tin")
    assert [(step["exchange"], step["remembers"]) for step in explained["steps"]] == [("prices", True), ("amq.fanout", False)]
    assert [queue["name"] for queue in explained["queues"]] == ["rest"]


def test_committed_and_dead_lettered_messages_are_remembered(nodes):
    ch, transaction = nodes.channel(1, confirm=True), nodes.connect(2).channel()
    ch.exchange_declare("news", "x-recent-history")
    subscribe(ch, "early", "news")
    transaction.call("tx.select")
    for body, end in [(b"rolled back", "tx.rollback"), (b"committed", "tx.commit")]:
        transaction.publish("news", "", body)
        transaction.call(end)
    ch.queue_declare("source", arguments={"x-max-length": 0, "x-dead-letter-exchange": "news"})
    send(ch, "", "source", b"dead")
    eventually(lambda: ch.exists("early").message_count == 2, 20)
    subscribe(ch, "late", "news")
    assert ch.bodies("late") == [b"committed", b"dead"]


@spread_only
def test_binding_under_load_has_no_gap_and_no_overlap(nodes):
    ch, publisher = nodes.channel(1), nodes.connect(2).channel()
    publisher.confirm_select()
    ch.exchange_declare("news", "x-recent-history", arguments={"x-recent-history-length": 10_000})
    bound, outcomes = threading.Event(), {}

    def publish():
        while not bound.is_set() and publisher.published < 5000:
            numbers = [publisher.publish("news", "", b"%d" % publisher.published) for _ in range(3)]
            outcomes.update(publisher.confirms(numbers, timeout=30))

    thread = threading.Thread(target=publish)
    thread.start()
    try:
        for queue in "abc":
            subscribe(ch, queue, "news")
    finally:
        bound.set()
        thread.join()
    assert list(outcomes.values()) == ["ack"] * publisher.published
    for queue in "abc":
        tag = ch.consume(queue, no_ack=True)
        assert [int(m.body) for m in ch.deliveries(publisher.published, timeout=30, tag=tag)] == list(range(publisher.published))
        assert ch.exists(queue).message_count == 0


@pytest.mark.slow
@spread_only
def test_history_survives_a_restart_of_all_nodes(nodes):
    ch = nodes.channel(1, confirm=True)
    for kind in ("x-recent-history", "x-lvc"):
        ch.exchange_declare(kind, kind, durable=True)
        send(ch, kind, "k", b"old")
        send(ch, kind, "k", b"new")
    nodes.restart_all()
    ch = nodes.channel(3)
    subscribe(ch, "q", "x-recent-history")
    subscribe(ch, "q", "x-lvc", "k")
    assert ch.bodies("q") == [b"old", b"new", b"new"]


@pytest.mark.parametrize("length", [0, "5", 10_001])
def test_invalid_length_is_refused(nodes, length):
    arguments = {"x-recent-history-length": length}
    assert "'x-recent-history-length' must be" in refused(nodes.connect(1), 406, "exchange.declare", exchange="x", type="x-recent-history", arguments=arguments).text
