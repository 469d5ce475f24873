"""The queue view of a stream."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from amqp import Connection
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
