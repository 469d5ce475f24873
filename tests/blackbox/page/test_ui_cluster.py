"""The node views, the shard table, and the actions that move shards after a preview."""

from __future__ import annotations

import re
from collections.abc import Callable

import pika
import pytest
from playwright.sync_api import expect

from browser import Tab
from launcher import Cluster
from targets import Api, eventually

pytestmark = [pytest.mark.suite("browser"), pytest.mark.alone("a browser needs a whole CPU")]

NODES = ["node1", "node2", "node3"]


def shares(api: Api) -> list[tuple[int, int]]:
    """Returns the numbers of leaders and replicas on each node."""
    shards = api.get("ring")["placements"]
    return [(sum(s["leader"] == node for s in shards), sum(node in s["replicas"] for s in shards)) for node in NODES]


def previewed_shares(tab: Tab) -> list[tuple[int, ...]]:
    """Reads the numbers of leaders and replicas that the open dialog predicts."""
    expect(tab.dialog.locator("td[data-title=Node]")).to_have_text(NODES)
    columns = [tab.dialog.locator(f"td[data-title={title}]").all_inner_texts() for title in ("Leaders", "Replicas")]
    return [tuple(int(cell.split()[-1]) for cell in row) for row in zip(*columns, strict=True)]


def test_drain_and_resume_have_previewed_result(cluster: Cluster, api: Api, tab: Tab) -> None:
    before = shares(api)
    tab.go("nodes")
    row = tab.rows("node3", tab.card("Members"))
    try:
        with pika.BlockingConnection(pika.ConnectionParameters(*cluster.amqp(3))) as connection:
            connection.channel().queue_declare("", exclusive=True)
            tab.press("Drain", row)
            expect(tab.dialog).to_contain_text(re.compile(r"would have two replicas.*\d queues? cannot move"))
        predicted = previewed_shares(tab)
        tab.shoot("drain-preview")
        assert predicted[2] == (0, 0)
        assert shares(api) == before, "a preview must not move anything"
        tab.submit()
        expect(row.locator(".state")).to_have_text("drained")
        cluster.settle(replicas=2)
        assert shares(api) == predicted

        tab.press("Drain", tab.rows("node2", tab.card("Members")))
        expect(tab.dialog).to_contain_text("would have only one replica")
        expect(tab.dialog.locator("button.primary")).to_have_text("Drain anyway")
        tab.press("Cancel")

        tab.go("nodes", "node3")
        tab.press("Resume")
        predicted = previewed_shares(tab)
        assert predicted[2][1] == len(api.get("ring")["placements"])
        tab.submit()
        cluster.settle()
        assert shares(api) == predicted
    finally:
        api.post("cluster", "revive", "node3")
        cluster.settle()


def test_rebalance_returns_transferred_leader(cluster: Cluster, api: Api, vhost: str, tab: Tab) -> None:
    tab.go("ring")
    tab.press("Rebalance")
    expect(tab.dialog).to_contain_text("Nothing to move")
    expect(tab.dialog.locator("button.primary")).to_be_disabled()
    tab.press("Cancel")

    api.put("queues", vhost, "q", body={"durable": True})
    status = api.get("queues", "quorum", vhost, "q", "status")
    home, other = status["leader"], next(node for node in NODES if node != status["leader"])
    api.put("queues", "quorum", vhost, "q", "leader", body={"node": other})
    tab.press("Rebalance")
    expect(tab.dialog.locator("table").last.locator("td")).to_have_text(["leadership", other, home, str(status["shard"])])
    predicted = previewed_shares(tab)
    tab.submit()
    eventually(lambda: shares(api) == predicted, 60, "the leader has returned")
    cluster.settle()


def test_monitor_sees_nodes_but_no_actions(api: Api, new_tab: Callable[..., Tab]) -> None:
    api.put("users", "watcher", body={"password": "p", "tags": "monitoring"})
    tab = new_tab().log_in("watcher", "p")
    for address in (["nodes"], ["nodes", "node2"]):
        tab.go(*address)
        expect(tab.main).to_contain_text("node2")
        expect(tab.main.get_by_role("button")).to_have_count(0)
    api.delete("users", "watcher")


def test_node_view_shows_only_its_own_node(cluster: Cluster, api: Api, vhost: str, tab: Tab) -> None:
    ready = tab.card("Queued messages").locator(".figures .ready strong")
    with pika.BlockingConnection(pika.ConnectionParameters(*cluster.amqp(3), virtual_host=vhost)) as connection:
        channel = connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        for _ in range(7):
            channel.basic_publish("", queue, b"")
        tab.card("node3").get_by_role("link", name="Details").click()
        expect(tab.card("Details")).to_contain_text(f"OS pid{cluster.pid(3)}")
        expect(ready).to_have_text("7")
        tab.shoot("node-with-messages")
        tab.go("nodes", "node2")
        expect(ready).to_have_text("0")


def test_shard_table_has_leaders_members_and_queue_counts(api: Api, vhost: str, tab: Tab) -> None:
    api.put("queues", vhost, "q", body={"durable": True})
    shard = api.get("queues", "quorum", vhost, "q", "status")["shard"]
    ring = api.get("ring")
    tab.go("ring")
    shards = tab.card("Shards")
    expect(shards.locator("td[data-title=Leader]")).to_have_text(ring["owners"])
    row = tab.rows(within=shards).nth(shard)
    expect(row.locator(".badge")).to_have_text(ring["placements"][shard]["replicas"])
    expect(row.locator("td[data-title='Entries behind']")).to_have_text(re.compile(r"^\d+$"))
    expect(row.locator("td[data-title=Queues]")).to_have_text(re.compile(r"^[1-9]"))

    # The last of many shards has no leader, so it must come first.
    ring["placements"] = [{**ring["placements"][0], "shard": number} for number in range(300)]
    ring["placements"][-1]["leader"] = None
    tab.pretend("ring*", ring)
    tab.refresh()
    expect(tab.rows(within=shards).first).to_contain_text("299unavailablenone")
    tab.press("Next page", shards)
    expect(shards).to_contain_text("33–64 of 300")
