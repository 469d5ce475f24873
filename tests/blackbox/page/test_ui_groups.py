"""Blocked message groups in the queue view."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from amqp import Connection
from browser import MARKUP, Tab
from groups import HOUR_MS, GroupedQueue
from launcher import TIMEOUT_S, Cluster

pytestmark = pytest.mark.suite("browser")


def test_blocked_groups_are_listed_until_they_finish(cluster: Cluster, vhost: str, tab: Tab) -> None:
    with Connection(cluster.amqp(2), vhost=vhost, timeout=TIMEOUT_S) as connection:
        queue = GroupedQueue(connection)
        queue.send("a1", "a2", "a3", headers={"key": MARKUP})
        queue.send("b1", headers={"x-delivery-delay": HOUR_MS})
        queue.consume("worker")
        queue.expect_only("a1")
        tab.go("queues", vhost, queue.name)
        card = tab.card("Blocked groups")
        rows = card.locator("tbody tr")
        expect(rows).to_contain_text(["unacked", "delayed"])
        expect(rows.first.locator("td")).to_contain_text([MARKUP, "unacked", "worker", "s", "2"])
        expect(tab.card("Details")).to_contain_text("Waiting for their group")
        tab.shoot("blocked-groups")
        queue.ch.queue_purge(queue.name)
        queue.ack("a1")
        expect(card).to_contain_text("No group is blocked.")
