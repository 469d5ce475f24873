"""What the overview says is not well, and what to do about it. The notices of nodes that die are in `test_page_under_strain`."""

from __future__ import annotations

import re

import pika
import pytest
from playwright.sync_api import expect

from browser import MARKUP
from targets import eventually

pytestmark = pytest.mark.alone("a browser takes a whole processor")

CERTIFICATES = "health/checks/certificate-expiration/2/weeks"


@pytest.fixture
def tenant(api, vhost, new_tab):
    """The page of a user who may not see nodes."""
    api.put("users", "tenant", body={"password": "p", "tags": "management"})
    api.put("permissions", vhost, "tenant", body={"configure": ".*", "write": ".*", "read": ".*"})
    yield new_tab().log_in("tenant", "p")
    api.delete("users", "tenant")


@pytest.fixture
def fill_disk(api):
    """Raises the disk alarm of node2, for the rest of the test."""

    def limit(free, alarm):
        api.put("nodes", "node2", "watermarks", body={"disk_free": {"bytes": free}})
        eventually(lambda: api.get("nodes", "node2")["disk_free_alarm"] == alarm, 30, f"the disk alarm is {alarm}")

    before = api.get("nodes", "node2")["disk_free_limit"]
    yield lambda: limit(900 * 2**40, True)
    limit(before, False)


def test_all_is_well_until_a_disk_is_full(vhost, tab, tenant, fill_disk):
    # Queues that other tests have left are not this one's trouble.
    tab.fill(tab.page.locator("aside"), Virtual_host=vhost)
    expect(tab.main.locator(".heading")).to_contain_text(f"Messages in {vhost}")
    for each, well in ((tab, "All nodes are running"), (tenant, "This node is serving clients")):
        # The tests' certificates last for two days.
        expect(each.notice("A certificate of this node expires within two weeks")).to_contain_text("Renew it")
        expect(each.notice("No problems detected")).to_have_count(0)
        each.pretend(CERTIFICATES, {"status": "ok"})
        each.refresh()
        expect(each.main.locator(".notice")).to_have_text([re.compile(f"No problems detected{well}")])
    tab.shoot("overview-well")

    fill_disk()
    tab.refresh()
    tenant.refresh()
    expect(tab.main.locator(".notice")).to_have_text([re.compile("node2 is low on disk space: publishers are blocked.*more than 900 TiB is available")])
    expect(tab.card("node2").locator(".state")).to_have_text("alarm")
    expect(tenant.main.locator(".notice")).to_have_text([re.compile("Publishers are blocked.*notify an operator")])
    tenant.shoot("overview-tenant")


def test_a_tenant_is_told_that_numbers_lack_a_node(cluster, tenant):
    # A node is silent only from its death until the others have noticed it.
    tenant.pretend("overview", {**cluster.api(1, "tenant", "p").get("overview"), "silent_nodes": ["node3"]})
    tenant.refresh()
    expect(tenant.notice("A node is not responding")).to_contain_text("The totals exclude its queues")


def test_each_trouble_of_a_node_is_named_and_the_worst_comes_first(api, tab):
    one, two, three = nodes = api.get("nodes")
    one["cluster_links"] = [link for link in one["cluster_links"] if link["name"] != "node3"]
    three["cluster_links"] = [link for link in three["cluster_links"] if link["name"] != "node1"]
    one.update(fd_used=900, fd_total=1000)
    two.update(fd_used=901, fd_total=1000, serves_clients=False)
    three["mem_alarm"] = True
    tab.pretend("nodes", nodes)
    tab.refresh()
    told = {
        "node3 is low on memory: publishers are blocked": "raise the node's memory limit",
        "node1 has no link to node3": "Check that UDP traffic is allowed",
        "node2 is catching up or partitioned": "check its log",
        "node2 is running out of file descriptors": "Raise its open file limit",
    }
    titles = tab.main.locator(".notice strong")
    expect(titles.filter(has_text=re.compile(r"^node\d"))).to_have_text(list(told))
    expect(titles.first).to_contain_text("node3 is low on memory")
    for title, remedy in told.items():
        expect(tab.notice(title)).to_contain_text(remedy)
    for node, state in (("node1", "running"), ("node2", "not serving"), ("node3", "alarm")):
        expect(tab.card(node).locator(".state")).to_have_text(state)
    tab.shoot("overview-troubles")
    tab.page.set_viewport_size({"width": 390, "height": 800})
    tab.shoot("overview-troubles-phone")


def test_messages_that_nobody_gets_lead_to_their_cause(cluster, api, vhost, tab):
    api.put("queues", vhost, MARKUP, body={"durable": False})
    with pika.BlockingConnection(pika.ConnectionParameters(*cluster.amqp(1), virtual_host=vhost)) as connection:
        channel = connection.channel()
        for _ in range(1000):
            channel.basic_publish("", MARKUP, b"")
        tab.fill(tab.page.locator("aside"), Virtual_host=vhost)
        dropped = tab.notice(re.compile(r"Unroutable messages are being dropped: [\d.]+ per second"))
        waiting = tab.notice("1,000 messages are ready in a queue with no consumers")

        def drop_until(check, what):
            """A rate lasts only as long as its messages come."""
            eventually(lambda: channel.basic_publish("amq.direct", "typo", b"") or check(), 30, what)

        drop_until(lambda: any((q["vhost"], q["ready"]) == (vhost, 1000) for q in api.get("history")["busiest"]), "the queue is among the busiest")
        tab.refresh()
        drop_until(dropped.get_by_role("link", name="topology").is_visible, "drops are told of")
    expect(waiting).to_contain_text("Start a consumer")
    tab.shoot("overview-messages")
    waiting.get_by_role("link").click()
    expect(tab.main.locator("h1")).to_have_text(MARKUP)
