"""Watching an exchange, its frequent keys, and measured traffic in the topology."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

import shop
from amqp import Connection
from browser import MARKUP, Tab
from launcher import Cluster
from targets import Api

pytestmark = [pytest.mark.suite("browser"), pytest.mark.alone("a browser needs a whole CPU")]


def test_exchange_is_watched_and_its_bindings_are_measured(cluster: Cluster, api: Api, vhost: str, tab: Tab) -> None:
    api.post("definitions", vhost, body=shop.definitions({"orders": "topic", "idle": "direct"}, [("orders", "billing", "*.paid", {}), ("idle", "billing", "never", {})]))
    tab.go("exchanges", vhost, "orders")
    tab.press("Watch messages")
    live = tab.card("Live messages")
    expect(live).to_contain_text("Waiting for messages")

    with Connection(cluster.amqp(2), vhost=vhost, properties={"connection_name": "checkout"}) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.confirms([channel.publish("orders", "eu.paid", MARKUP.encode()), channel.publish("orders", "eu.piad", b"\xff")])
        for text in ("checkout (guest)", "*.paid", "billing", MARKUP):
            expect(tab.rows("eu.paid", live)).to_contain_text(text)
        for text in ("unroutable", "Base64"):
            expect(tab.rows("eu.piad", live)).to_contain_text(text)
        tab.refresh()
        expect(tab.rows(within=tab.card("Frequent routing keys")).locator(".state")).to_have_text(["unroutable", "routed"])
        expect(tab.rows("*.paid", tab.card("Bindings from this exchange")).locator("[data-title=Matched]")).to_have_text("1")
        tab.shoot("exchange-watch")
        channel.confirms([channel.publish("orders", "us.paid") for _ in range(500)])
    expect(live).to_contain_text("Showing a sample")
    tab.press("Stop watching")
    expect(tab.page.get_by_role("button", name="Watch messages")).to_be_visible()

    tab.page.goto(f"{tab.origin}#/topology?vhost={vhost}")
    expect(tab.main.locator(".edge:not(.unmatched) title")).to_contain_text(["Matched 501 messages"])
    expect(tab.main.locator(".edge.unmatched:not(.flowing) title")).to_contain_text(["idle → billing"])

    tab.go("exchanges", vhost, "orders")
    expect(tab.main).to_contain_text("since a minute before you opened this page")
