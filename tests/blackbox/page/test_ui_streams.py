"""The queue view of a stream."""

from __future__ import annotations

import re

import pytest
from playwright.sync_api import expect

from amqp import Connection
from browser import MARKUP
from targets import eventually

pytestmark = pytest.mark.suite("browser")


def test_stream_shows_lag_and_is_truncated(cluster, api, vhost, tab):
    api.put("queues", vhost, "log", body={"durable": True, "arguments": {"x-queue-type": "stream"}})
    with Connection(cluster.amqp(2), vhost=vhost) as connection:
        ch = connection.channel()
        ch.confirm_select()
        ch.confirms([ch.publish("", "log") for _ in range(10)])
        ch.qos(3)
        ch.consume("log", "slow", arguments={"x-stream-offset": "first"})
        ch.deliveries(3)
        tab.go("queues", vhost, "log")
        expect(tab.rows("slow", tab.card("Consumer lag")).locator("[data-title=Lag]")).to_have_text("7")
        tab.press("Set offset")
        tab.submit(Name="billing", Offset="4")
        expect(tab.rows("billing").locator("[data-title=Lag]")).to_have_text("5")
        tab.shoot("stream")
        tab.press("Truncate")
        tab.submit(Before_offset="8")
        expect(tab.rows("billing").locator("[data-title=Lag]")).to_have_text("2")
        tab.destroy("Delete", "billing", tab.rows("billing"))
        expect(tab.card("Stored offsets")).to_contain_text("No stored offsets.")
    assert eventually(lambda: api.get("streams", vhost, "log").get("first_offset"), 30) == 8


@pytest.fixture
def append(cluster, api, vhost):
    """Declares the stream `log`. Returns a function that appends the messages of a range of offsets."""
    api.put("queues", vhost, "log", body={"durable": True, "arguments": {"x-queue-type": "stream"}})
    with Connection(cluster.amqp(2), vhost=vhost) as connection:
        ch = connection.channel()
        ch.confirm_select()
        yield lambda start, end: ch.confirms([ch.publish("", "log", body.encode()) for body in bodies(start, end)])


def bodies(start, end):
    return [f"{offset} {MARKUP}" for offset in range(start, end)]


def test_stream_is_browsed_by_page_offset_and_time(append, vhost, tab):
    append(0, 35)
    tab.go("queues", vhost, "log")
    card = tab.card("Messages")
    shown = card.locator("pre")
    for button, start in (("Oldest", 0), ("Later", 10), ("Newest", 25), ("Earlier", 15)):
        tab.press(button)
        expect(shown).to_have_text(bodies(start, start + 10))
    tab.fill(card, Offset="32")
    tab.press("Go to offset")
    expect(shown).to_have_text(bodies(32, 35))
    expect(card.locator("footer button")).to_have_text(["Earlier"])
    tab.shoot("stream-browse")
    for time, expected in (("2200-01-01T00:00", []), ("2001-01-01T00:00", bodies(0, 10))):
        tab.fill(card, Time=time)
        tab.press("Go to time")
        expect(shown).to_have_text(expected)
    tab.press("Truncate")
    tab.submit(Before_offset="8")
    expect(shown).to_have_text(bodies(8, 10))
    tab.page.set_viewport_size({"width": 375, "height": 700})
    tab.shoot("stream-browse-phone")


def test_tail_follows_a_stream_through_bursts_and_failures(append, vhost, new_tab):
    tab, route = new_tab().log_in(), re.compile(r"/log/messages\?")
    tab.page.clock.install()
    tab.go("queues", vhost, "log")
    card = tab.card("Messages")
    tab.press("Tail")
    expect(card).to_contain_text("The stream has 0 messages")
    for start, end in ((0, 2), (2, 5), (5, 1000)):
        append(start, end)
        expect(card.locator("pre")).to_have_text(bodies(0, end)[:-11:-1])
    tab.page.route(route, lambda request: request.fulfill(status=503, json={"reason": "no leader"}))
    expect(card.get_by_role("alert")).to_have_text("no leader")
    append(1000, 1001)
    tab.page.unroute(route)
    expect(card.locator("pre")).to_have_text(bodies(991, 1001)[::-1])
    expect(card.locator("header .badge")).to_have_text("live")

    def requests_in_a_minute():
        tab.page.evaluate("() => { window.urls = []; const send = fetch; fetch = (url, options) => (urls.push(url), send(url, options)); }")
        tab.page.clock.fast_forward(60_000)
        return [url for url in tab.page.evaluate("urls") if route.search(url)]

    tab.press("Stop")
    assert not requests_in_a_minute()
    tab.press("Tail")
    expect(card.locator("pre")).to_have_count(10)
    tab.go("queues")
    assert not requests_in_a_minute()
