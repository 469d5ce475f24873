"""Listing and cancelling delayed messages in the queue view."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from amqp import Connection
from browser import MARKUP, Tab
from launcher import Cluster
from targets import Api

pytestmark = pytest.mark.suite("browser")

HOUR_MS = 3_600_000


def test_delayed_messages_are_listed_and_cancelled(cluster: Cluster, api: Api, vhost: str, tab: Tab) -> None:
    api.put("queues", vhost, MARKUP, body={"durable": True})
    with Connection(cluster.amqp(2), vhost=vhost) as connection:
        ch = connection.channel()
        ch.confirm_select()
        ch.publish_confirmed("", MARKUP, b"ready")
        ch.confirms([ch.publish("", MARKUP, b"in %d h" % n, headers={"x-delivery-delay": n * HOUR_MS}) for n in range(11, 0, -1)])
    tab.go("queues", vhost, MARKUP)
    card = tab.card("Delayed messages")
    messages, bodies = card.locator("article"), card.locator("pre")
    first_page = [f"in {n} h" for n in range(1, 11)]
    expect(card).to_contain_text("11 messages not yet due")
    tab.press("List messages")
    expect(bodies).to_have_text(first_page)
    tab.press("Later")
    expect(bodies).to_have_text(["in 11 h"])
    tab.shoot("delayed-messages")
    tab.destroy("Cancel delivery", "Cancel the message")
    expect(bodies).to_have_text(first_page)
    tab.destroy("Cancel delivery", "Cancel the message", messages.nth(1))
    expect(bodies).to_have_text(first_page[:1] + first_page[2:])

    # Somebody else cancels the message while the dialog is open.
    tab.press("Cancel delivery", messages.first)
    api.delete("queues", vhost, MARKUP, "delayed", api.get("queues", vhost, MARKUP, "delayed")[0]["id"])
    tab.press("Delete message")
    expect(tab.dialog.get_by_role("alert")).to_contain_text("delayed")
    tab.press("Cancel")
    expect(bodies).to_have_text(first_page[2:])

    tab.destroy("Cancel all", MARKUP)
    expect(tab.page.get_by_role("status")).to_have_text("Cancelled 8 messages.")
    expect(card).to_have_count(0)
    assert [message["payload"] for message in api.get("queues", vhost, MARKUP, "messages")] == ["ready"]
