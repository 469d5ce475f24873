"""The connection and the messages of an AMQP 1.0 client."""

import pytest
from playwright.sync_api import expect

from amqp10_client import Client
from amqp10_types import Message
from browser import MARKUP

pytestmark = pytest.mark.suite("browser")


def test_consumer_leads_to_its_connection_with_sessions_and_links(cluster, api, vhost, tab):
    api.put("queues", vhost, "orders", body={"durable": True})
    with Client(cluster.amqp(2), vhost=vhost, container_id=MARKUP) as client:
        session = client.session()
        session.sender("/queues/orders", name=MARKUP).send(b"m")
        session.receiver("/queues/orders", credit=5).receive()
        tab.go("queues", vhost, "orders")
        tab.card("Consumers").get_by_role("link", name="->").click()
        expect(tab.card("Sessions").locator("[data-title='Unsettled deliveries']")).to_have_text("1")
        expect(tab.card("Details")).to_contain_text(MARKUP)
        expect(tab.rows(MARKUP, tab.card("Incoming links"))).to_contain_text("/queues/orders")
        expect(tab.rows("orders", tab.card("Outgoing links")).locator("[data-title=Credit]")).to_have_text("4")
        tab.shoot("amqp10-connection")


def test_message_shows_its_decoded_body_and_fields(cluster, api, vhost, tab):
    api.put("queues", vhost, "orders", body={"durable": True})
    with Client(cluster.amqp(2), vhost=vhost) as client:
        messages = [Message(value=MARKUP, properties={"subject": "order.created"}, application={"region": "eu"}), Message(value={"lines": 2})]
        client.session().sender("/queues/orders").send_all(messages)
    tab.go("queues", vhost, "orders")
    tab.press("Get messages")
    card = tab.card("Messages")
    expect(card.locator("pre")).to_have_text([MARKUP, '{ "lines": 2 }'])
    expect(card).to_contain_text("order.created")
    expect(card).to_contain_text("property region")
    tab.shoot("amqp10-messages")
    tab.press("Show raw")
    expect(card.locator("pre")).to_have_text([row["payload"] for row in api.get("queues", vhost, "orders", "messages")])
