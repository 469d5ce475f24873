"""The page does not mislead: links mean the same to everybody, what is gone is not shown, and a refusal comes with its remedy."""

from __future__ import annotations

import re
from urllib.parse import quote

import pika
import pytest
from playwright.sync_api import expect

import shop
from browser import MARKUP
from targets import eventually

pytestmark = [pytest.mark.suite("browser"), pytest.mark.alone("a browser takes a whole processor")]

PHONE = {"width": 390, "height": 800}


def publish(api, vhost, queue, payload="", **properties):
    api.post("exchanges", vhost, "amq.default", "publish", body={"routing_key": queue, "properties": properties, "payload": payload, "payload_encoding": "string"})


def test_a_link_means_the_same_in_another_scope(api, vhost, tab):
    def pass_on():
        link = tab.page.evaluate("location.href")
        tab.fill(tab.page.locator("aside"), Virtual_host="/")
        expect(tab.main.locator("h1")).to_be_visible()
        tab.page.goto(link)

    api.post("definitions", vhost, body=shop.definitions({}, [("amq.direct", "only-here", "k", {})]))
    tab.fill(tab.page.locator("aside"), Virtual_host=vhost)
    tab.go("queues")
    tab.fill(tab.main, Filter_queues="only")
    pass_on()
    expect(tab.page.get_by_label("Virtual host")).to_have_value(vhost)
    expect(tab.rows().get_by_role("link")).to_have_text(["only-here"])
    tab.go("topology")
    tab.fill(tab.main, Exchange="amq.direct", Routing_key="k")
    pass_on()
    expect(tab.notice("The message would reach 1 queue")).to_contain_text("only-here")
    expect(tab.main.get_by_label("Virtual host")).to_have_value(vhost)


def test_a_look_follows_what_is_done_to_the_messages(api, vhost, tab):
    api.put("queues", vhost, "dead", body={"durable": False})
    api.put("queues", vhost, "work", body={"durable": False, "arguments": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}})
    publish(api, vhost, "dead", "moved", timestamp=1_700_000_000)
    publish(api, vhost, "dead", "purged", timestamp=1_700_000_000_000, headers={"x-death": [None, MARKUP]})
    publish(api, vhost, "work", "returned", expiration="0")
    eventually(lambda: api.get("queues", vhost, "dead")["messages"] == 3, 30)
    tab.go("queues", vhost, "dead")
    tab.press("Get messages")
    messages, payloads = tab.card("Messages").locator("article"), tab.card("Messages").locator("pre")
    expect(messages).to_contain_text([re.compile(r"timestamp11/1[45]/2023, .* \(1700000000\)"), "timestamp1700000000000", re.compile(r"time: \d+/\d+/20\d\d, ")])
    tab.shoot("queue-dead-letters")
    tab.press("Move messages")
    tab.submit(Destination_queue="work", Count="1")
    expect(payloads).to_have_text(["purged", "returned"])
    tab.press("Return dead letters")
    tab.submit()
    expect(payloads).to_have_text(["purged"])
    tab.destroy("Purge", "dead")
    expect(tab.card("Messages")).to_contain_text("0 messages from the head")


def test_exchanges_that_are_named_but_not_there_are_told_of(api, vhost, tab):
    api.put("exchanges", vhost, "front", body={"type": "direct", "arguments": {"alternate-exchange": MARKUP}})
    api.put("queues", vhost, "work", body={"durable": False, "arguments": {"x-dead-letter-exchange": MARKUP, "x-message-ttl": 0}})
    for payload in ("one", "two"):
        publish(api, vhost, "work", payload)
    eventually(lambda: api.get("queues", vhost, "work")["messages_parked"] == 2, 30)
    tab.go("exchanges", vhost, "front")
    expect(tab.notice(f"Alternate exchange “{MARKUP}” does not exist")).to_be_visible()
    tab.main.get_by_role("link", name="Trace a message").click()
    expect(tab.main.locator(".box", has_text="does not exist").locator("title")).to_have_text(MARKUP)
    tab.go("queues", vhost, "work")
    expect(tab.card("Details").locator(".lacking")).to_have_text(f"unroutable: exchange “{MARKUP}” does not exist")
    tab.shoot("queue-without-dead-letter-exchange")

    parked = tab.card("Parked messages")
    tab.press("Get messages", parked)
    expect(parked.locator("pre")).to_have_text(["one", "two"])
    tab.destroy("Discard", "2 parked messages")
    expect(parked).to_have_count(0)
    publish(api, vhost, "work", "three")
    eventually(lambda: api.get("queues", vhost, "work")["messages_parked"] == 1, 30)
    tab.refresh()
    expect(parked).to_contain_text("Getting messages here does not consume or requeue them")

    api.put("exchanges", vhost, MARKUP, body={"type": "fanout"})
    tab.refresh()
    expect(tab.card("Details").get_by_role("link", name=MARKUP)).to_be_visible()


def test_publish_drops_no_property(api, vhost, tab):
    api.put("queues", vhost, "q", body={"durable": False})
    tab.go("queues", vhost, "q")
    tab.press("Publish message")
    for lines, refusal in (("content-type = text/plain", "Unknown property “content-type”.*content_type"), ("type = a\ntype = b", "“type” is specified twice")):
        tab.fill(tab.dialog, Properties=lines)
        tab.press("Publish message", tab.dialog)
        expect(tab.dialog.get_by_role("alert")).to_contain_text(re.compile(refusal))
    texts = ["app_id", "cluster_id", "content_encoding", "content_type", "correlation_id", "message_id", "reply_to", "type"]
    every = {**dict.fromkeys(texts, "x"), "delivery_mode": 1, "expiration": "600000", "priority": 3, "timestamp": 5, "user_id": "guest"}
    tab.submit(Properties="\n".join(f"{name} = {value}" for name, value in every.items()))
    [message] = api.get("queues", vhost, "q", "messages")
    assert every.items() <= message["properties"].items()


def test_a_view_that_the_cluster_cannot_answer_has_a_heading_and_a_way_on(tab):
    tab.page.route(re.compile("/api/queues"), lambda route: route.fulfill(status=503, json={"reason": "no majority"}))
    for address, title in ((["queues"], "Queues"), (["queues", "/", MARKUP], MARKUP)):
        tab.go(*address)
        expect(tab.main.locator("h1")).to_have_text(title)
        expect(tab.notice("The cluster is temporarily unavailable")).to_contain_text("Reason: no majority")
    tab.main.get_by_role("link", name="overview").click()
    expect(tab.main.locator("h1")).to_have_text("Overview")


def test_a_binding_is_labelled_with_what_its_exchange_looks_at(api, vhost, tab):
    bindings = [("fan", "by-headers", "ignored", {}), ("fan", "by-key", "ignored", {}), ("by-key", "q", "k", {"ignored": 1})]
    bindings += [("by-headers", queue, "ignored", {"x-match": "all", "to": queue}) for queue in ("a", "b")]
    api.post("definitions", vhost, body=shop.definitions({"fan": "fanout", "by-headers": "headers", "by-key": "direct"}, bindings))
    tab.page.goto(f"{tab.origin}#/topology?vhost={vhost}&exchange=fan&key=k&headers={quote('to = a')}")
    expect(tab.notice("The message would reach 2 queues")).to_be_visible()
    assert sorted(tab.main.locator(".edge text").all_text_contents()) == ["k", 'to="a"', 'to="b"']
    expect(tab.rows("by-keyq").locator("code")).to_have_text("k")
    tab.fill(tab.main, Exchange="")
    expect(tab.main.locator(".edge.lit")).to_have_count(0)
    assert sorted(tab.main.locator(".edge text").all_text_contents()) == ["k", 'to="a"', 'to="b"']


def test_a_phone_hides_and_breaks_nothing_without_need(cluster, api, vhost, tab):
    api.post("definitions", vhost, body=shop.definitions({}, [("amq.direct", "q", "k", {})]))
    tab.fill(tab.page.locator("aside"), Virtual_host=vhost)
    tab.go("topology")
    hint = tab.main.get_by_text("Scroll sideways")
    expect(hint).to_have_count(0)
    tab.page.set_viewport_size(PHONE)
    tab.fill(tab.main, Exchange="amq.direct", Routing_key="k")
    expect(tab.notice("The message would reach 1 queue")).to_be_visible()
    expect(hint).to_be_visible()
    tab.shoot("topology-traced-phone")

    with pika.BlockingConnection(pika.ConnectionParameters(*cluster.amqp(1), virtual_host=vhost, client_properties={"connection_name": "till"})):
        tab.go("connections")
        lines = "cell => { const text = new Range(); text.selectNodeContents(cell); return text.getClientRects().length; }"
        assert tab.main.locator("td[data-title='User name']").evaluate(lines) == 1
        expect(tab.main.get_by_role("searchbox")).to_have_attribute("placeholder", "Filter by address, name, client id or user")
        tab.shoot("connections-of-a-scope-phone")

    beside = """all => all.map(box => {
        const words = new Range();
        words.selectNode(box.nextSibling);
        return words.getBoundingClientRect().left > box.getBoundingClientRect().right;
    })"""
    for address, button in ((["queues", vhost, "q"], "Publish message"), (["users"], "Add user")):
        tab.go(*address)
        tab.press(button)
        assert set(tab.dialog.get_by_role("checkbox").evaluate_all(beside)) == {True}, button
        tab.shoot(f"{address[0]}-dialog-phone")


@pytest.fixture
def untagged(api):
    api.put("users", MARKUP, body={"password": "p", "tags": ""})
    yield MARKUP
    api.delete("users", MARKUP)


def test_who_lacks_a_tag_or_a_permission_is_told_how_to_get_it(api, vhost, untagged, tab):
    api.put("queues", vhost, "q", body={"durable": False})
    tab.press("Log out")
    tab.fill(tab.page.locator("form"), Username=untagged, Password="p")
    tab.press("Login")
    expect(tab.page.get_by_role("alert")).to_contain_text(re.compile(f"“{re.escape(untagged)}” has no tag.*warrenctl user set-tags"))
    tab.shoot("login-without-tag")
    api.put("users", untagged, body={"password": "p", "tags": "administrator"})
    tab.log_in(untagged, "p")
    tab.go("exchanges", vhost, "amq.direct")
    expect(tab.notice(f"Your permissions in {vhost} do not cover this exchange")).to_be_visible()
    tab.go("queues", vhost, "q")
    expect(tab.card("Messages")).to_contain_text("read permission on this queue")
    tab.shoot("queue-without-permissions")
    tab.notice(f"Your permissions in {vhost} do not cover this queue").get_by_role("link").click()
    tab.press("Set", tab.card("Current permissions"))
    tab.submit(Virtual_host=vhost)
    tab.go("queues", vhost, "q")
    expect(tab.main.get_by_role("button", name="Purge")).to_be_visible()
    expect(tab.main.locator(".notice")).to_have_count(0)
