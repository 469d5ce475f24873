"""Exchange rates, long histories, the consumer list, dead-letter edges and JSON bodies."""

from __future__ import annotations

import re

import pika
import pytest
from playwright.sync_api import expect

import shop
from browser import MARKUP, Tab
from launcher import Cluster
from targets import Api, eventually

pytestmark = [pytest.mark.suite("browser"), pytest.mark.alone("a browser needs a whole CPU")]

NONZERO_RATE = re.compile(r"^(?!0/s)[\d.,]+/s$")


def connect(cluster: Cluster, vhost: str) -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.ConnectionParameters(*cluster.amqp(2), virtual_host=vhost))


def publish(api: Api, vhost: str, queue: str, payload: str) -> None:
    message = {"routing_key": queue, "properties": {}, "payload": payload, "payload_encoding": "string"}
    api.post("exchanges", vhost, "amq.default", "publish", body=message)


def test_exchange_behind_another_has_rate_until_idle(cluster: Cluster, api: Api, vhost: str, tab: Tab) -> None:
    bindings = [("front", "inner", "", {}), ("inner", "a", "", {}), ("inner", "b", "", {})]
    api.post("definitions", vhost, body=shop.definitions({"front": "fanout", "inner": "fanout"}, bindings))
    with connect(cluster, vhost) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for _ in range(50):
            channel.basic_publish("front", "", b"")
        tab.go("exchanges")
        rates = tab.rows("inner").locator("td[data-title^='Message rate']")

        def shows_rates() -> bool:
            channel.basic_publish("front", "", b"")
            tab.refresh()
            return [bool(NONZERO_RATE.match(text)) for text in rates.all_inner_texts()] == [True, True]

        eventually(shows_rates, 30, "the inner exchange has both rates")
    sent = api.get("exchanges", vhost, "front")["message_stats"]["publish_in"]
    stats = api.get("exchanges", vhost, "inner")["message_stats"]
    assert (stats["publish_in"], stats["publish_out"]) == (sent, 2 * sent), "cached routes count too"

    # The idle time is the subject: no request may read the counters during it.
    tab.go("limits")
    tab.page.wait_for_timeout(11_000)
    for name in ("front", "inner"):
        assert api.get("exchanges", vhost, name)["message_stats"]["publish_in_details"]["rate"] == 0
    tab.go("exchanges")
    expect(rates).to_have_text(["0/s", "0/s"])


def test_chart_range_covers_24_hours(api: Api, vhost: str, tab: Tab) -> None:
    api.put("queues", vhost, "q", body={"durable": False})
    for _ in range(3):
        publish(api, vhost, "q", "")
    tab.go("queues", vhost, "q")
    tab.fill(tab.main, Chart_range="Last 24 hours")
    chart = tab.card("Queued messages").get_by_role("group")
    expect(chart).to_contain_text("24 h ago")

    def reads_peak() -> bool:
        for key in ("ArrowRight", "ArrowRight"):
            chart.press(key)
        return "Ready 3" in chart.inner_text()

    eventually(reads_peak, 60, "the current five minutes have the queue's length")

    # A day with an outage: twelve partial samples, and an hour without any.
    ages = [age for age in range(287, -1, -1) if not 200 <= age < 212]
    samples = [{"age_ms": age * 300_000, "publish": age % 90, "deliver": age % 70, "ready": age, "unacked": 9, "partial": 100 <= age < 112} for age in ages]
    tab.pretend("history?*seconds=86400*", {"step_ms": 300_000, "samples": samples, "busiest": [], "loads": {}})
    tab.go("")
    expect(chart.locator(".ready .line")).to_have_class(["line", "line", "line partial", "line"])
    tab.shoot("overview-24-hours")


def test_consumers_are_listed_filtered_and_sorted(cluster: Cluster, vhost: str, tab: Tab) -> None:
    with connect(cluster, vhost) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=7)
        channel.queue_declare("jobs", durable=True, arguments={"x-single-active-consumer": True})
        channel.queue_declare("mail", durable=True)
        for queue, tag in (("jobs", "first"), ("jobs", "second"), ("mail", MARKUP)):
            channel.basic_consume(queue, print, consumer_tag=tag)
        tab.go("consumers")
        tab.fill(tab.page.locator("aside"), Virtual_host=vhost)
        tags = tab.main.locator("td[data-title='Consumer tag']")
        tab.press("Consumer tag")
        expect(tags).to_have_text([MARKUP, "first", "second"])
        expect(tab.rows().locator(".state")).to_have_text(["up", "single active", "waiting"])
        expect(tab.rows("first")).to_contain_text(re.compile("guest at node2.*7$"))
        tab.shoot("consumers-of-vhost")
        for term, expected in (("jobs", ["first", "second"]), ("seco", ["second"])):
            tab.main.get_by_role("searchbox").fill(term)
            expect(tags).to_have_text(expected)


def test_topology_draws_dead_letter_edges(api: Api, vhost: str, tab: Tab) -> None:
    bindings = [("jobs", "work", "job", {}), ("retry", "wait", "", {})]
    api.post("definitions", vhost, body=shop.definitions({"jobs": "direct", "retry": "fanout"}, bindings))
    for queue, exchange in (("work", "retry"), ("wait", "jobs")):
        api.put("policies", vhost, queue, body={"pattern": f"^{queue}$", "definition": {"dead-letter-exchange": exchange}})
    api.put("queues", vhost, "dead", body={"durable": False})
    for queue, arguments in (
        ("unbound", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}),
        ("typo", {"x-dead-letter-exchange": MARKUP}),
    ):
        api.put("queues", vhost, queue, body={"durable": False, "arguments": arguments})
    tab.fill(tab.page.locator("aside"), Virtual_host=vhost)
    tab.go("topology")
    edges = tab.main.locator(".edge.dead-letter title")
    expect(edges).to_have_count(4)
    drawn = {title.split("\n")[0] for title in edges.all_text_contents()}
    assert drawn == {"work → retry", "wait → jobs", "unbound → amq.default", f"typo → {MARKUP}"}
    expect(tab.main.locator(".edge:not(.dead-letter)", has_text="amq.default → dead")).to_have_count(1)
    expect(tab.main.locator(".box", has_text="does not exist").locator("title")).to_have_text(MARKUP)
    tab.shoot("topology-dead-letters")
    tab.fill(tab.main, Filter_by_name_or_key="unbound")
    expect(edges).to_have_count(1)


def test_json_body_is_indented_without_changing_values(api: Api, vhost: str, tab: Tab) -> None:
    raw = '{"id":9007199254740993,"2":1.50,"1":[],"note":"a, \\"b\\": {<b>}","items":[{"n":1e3}]}'
    indented = '{\n  "id": 9007199254740993,\n  "2": 1.50,\n  "1": [],\n  "note": "a, \\"b\\": {<b>}",\n  "items": [\n    {\n      "n": 1e3\n    }\n  ]\n}'
    broken, deep = '{"id": 1,', "[" * 3000 + "]" * 3000
    api.put("queues", vhost, "q", body={"durable": False})
    for payload in (raw, broken, deep):
        publish(api, vhost, "q", payload)
    tab.go("queues", vhost, "q")
    tab.press("Get messages")
    bodies = tab.card("Messages").locator("pre")
    expect(bodies).to_have_count(3)
    assert bodies.all_text_contents()[:2] == [indented, broken]
    assert len(bodies.all_text_contents()[2]) <= 20_000
    tab.shoot("queue-json")
    tab.press("Show raw")
    assert bodies.all_text_contents() == [raw, broken, deep]


def test_search_pages_and_one_result_is_deleted_or_moved(api: Api, vhost: str, tab: Tab) -> None:
    for queue in ("q", "other"):
        api.put("queues", vhost, queue, body={"durable": False})
    for payload in ["good", f"bad {MARKUP}", *["bad"] * 10]:
        publish(api, vhost, "q", payload)
    tab.go("queues", vhost, "q")
    card = tab.card("Messages")
    results, status = card.locator("article"), card.get_by_role("status")
    tab.press("Search", card)
    tab.fill(card, Body_contains="bad")
    tab.press("Find")
    expect(status).to_have_text("Examined 11 of 12 messages, found 10")
    tab.shoot("queue-search")
    tab.press("Next matches")
    expect(results).to_have_count(1)
    tab.destroy("Delete message", "q", results)
    expect(status).to_have_text("Examined 11 of 11 messages, found 10")
    tab.press("Move message", results.first)
    tab.submit(Destination_queue="other")
    expect(status).to_have_text("Examined 10 of 10 messages, found 9")
    assert [m["payload"] for m in api.get("queues", vhost, "other", "messages")] == [f"bad {MARKUP}"]

    pending = []
    tab.page.route(re.compile("/messages/search"), lambda route: pending.append(route))
    tab.press("Find")
    tab.press("Stop", card)
    tab.page.unroute_all()
    tab.press("Continue")
    expect(results).to_have_count(9)


def test_move_above_a_search_takes_only_its_matches(api: Api, vhost: str, tab: Tab) -> None:
    api.put("queues", vhost, "q", body={"durable": False})
    api.put("queues", vhost, "short", body={"durable": False, "arguments": {"x-max-length": 2}})
    for payload in ["good", "bad 1", "bad 2", "bad 3"]:
        publish(api, vhost, "q", payload)

    def payloads(queue: str) -> list[str]:
        return [message["payload"] for message in api.get("queues", vhost, queue, "messages")]

    tab.go("queues", vhost, "q")
    card = tab.card("Messages")
    tab.press("Search", card)
    tab.fill(card, Body_contains="bad")
    tab.press("Find")
    expect(card.locator("article")).to_have_count(3)
    expect(card.get_by_role("button", name=re.compile("Move messages|Return dead letters|Purge"))).to_have_count(0)
    tab.press("Move matches")
    tab.fill(tab.dialog, Destination_queue="short")
    tab.dialog.get_by_label("Allow loss").check()
    tab.submit()
    assert (payloads("q"), payloads("short")) == (["good"], ["bad 2", "bad 3"])
    tab.go("queues", vhost, "short")
    expect(tab.card("Details")).to_contain_text("maxlen: 1")


def test_queue_list_uses_rabbitmq_labels(api: Api, vhost: str, tab: Tab) -> None:
    arguments = {"x-queue-type": "quorum", "x-message-ttl": 60_000, "x-dead-letter-exchange": "amq.fanout"}
    api.put("queues", vhost, "labelled", body={"durable": True, "arguments": arguments})
    tab.go("queues")
    expect(tab.main.locator("th")).to_contain_text(["Type", "Features", "Ready", "Unacked", "Total", "Incoming", "Deliver / get", "Ack"])
    features = tab.rows("labelled").locator("abbr")
    expect(features).to_have_text(["D", "TTL", "DLX"])
    expect(features.last).to_have_attribute("title", "x-dead-letter-exchange: amq.fanout")
