"""The routing history on the pages of queues and exchanges."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from browser import MARKUP, Tab
from links import Site
from targets import Api

pytestmark = pytest.mark.suite("browser")


def test_deleted_queue_is_explained_and_restored(api: Api, vhost: str, tab: Tab) -> None:
    api.put("queues", vhost, "audited", body={"durable": True})
    api.post("bindings", vhost, "e", "amq.topic", "q", "audited", body={"routing_key": MARKUP})
    api.delete("queues", vhost, "audited")
    tab.go("queues", vhost, "audited")
    changes = tab.card("History").get_by_role("listitem")
    expect(changes).to_contain_text(["queue.delete", "binding.declare", "queue.declare"])
    expect(changes.first).to_contain_text("guest")

    tab.press("Undo", changes.nth(1))
    expect(tab.dialog).to_contain_text("has been deleted since")
    tab.press("Cancel")
    tab.press("Undo", changes.first)
    expect(tab.dialog).to_contain_text(MARKUP)
    tab.press("Undo", tab.dialog)
    expect(tab.card("Bindings")).to_contain_text(MARKUP)
    expect(changes.first).to_contain_text("routing.undo")
    tab.shoot("routing-history")


def test_history_of_an_exchange_is_paged(api: Api, vhost: str, tab: Tab) -> None:
    api.put("exchanges", vhost, "audited", body={"type": "direct"})
    for key in range(20):
        api.post("bindings", vhost, "e", "audited", "e", "amq.topic", body={"routing_key": str(key)})
    tab.go("exchanges", vhost, "audited")
    changes = tab.card("History").get_by_role("listitem")
    expect(changes).to_have_count(20)
    tab.press("Older changes")
    expect(changes.first).to_contain_text("exchange.declare")
    tab.press("Newest changes")
    expect(changes.first).to_contain_text("[19]")


def test_edited_arguments_are_undone_once(team: Site, tab: Tab) -> None:
    team.channel.queue_declare("q", arguments={"x-max-length": 5})
    team.api.post("queues", team.vhost, "q", "update", body={"arguments": {"x-max-length": 9}})
    tab.go("queues", team.vhost, "q")
    changes = tab.card("History").get_by_role("listitem")
    expect(changes.last).to_contain_text("queue.declare")
    expect(changes.last.get_by_role("button")).to_have_count(0)
    changes.first.get_by_role("button", name="Undo").evaluate("button => (button.click(), button.click())")
    expect(tab.page.locator("dialog")).to_have_count(1)
    tab.submit()
    assert team.api.get("queues", team.vhost, "q")["arguments"]["x-max-length"] == 5
