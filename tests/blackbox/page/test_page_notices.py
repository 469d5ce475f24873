"""What the overview says is not well, and what to do about it. The notices of nodes that die are in `test_page_under_strain`."""

from __future__ import annotations

import re

import pika
import pytest
from playwright.sync_api import expect

from browser import MARKUP
from targets import eventually

pytestmark = [pytest.mark.suite("browser"), pytest.mark.alone("a browser takes a whole processor")]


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
    for each in (tab, tenant):
        # The tests' certificates last for two days.
        expect(each.notice(re.compile("certificate of node1.*expires"))).to_contain_text("Renew it")
        expect(each.notice("No problems detected")).to_have_count(0)
        each.pretend("doctor*", {"findings": [], "partial": False})
        each.refresh()
        expect(each.main.locator(".notice")).to_have_text([re.compile("No problems detected")])
        each.page.unroute_all()
    tab.shoot("overview-well")

    fill_disk()
    tab.refresh()
    tenant.refresh()
    expect(tab.main.locator(".notice").first).to_have_text(re.compile(r"node2 has a disk alarm.*the limit is 900.0 TiB.*Publishers are blocked"))
    expect(tab.card("node2").locator(".state")).to_have_text("alarm")
    expect(tenant.main.locator(".notice").first).to_have_text(re.compile("node2 has a disk alarm. Publishers are blocked"))
    expect(tenant.main.get_by_role("link", name="node2")).to_have_count(0)
    tenant.shoot("overview-tenant")


def test_a_tenant_is_told_that_numbers_lack_a_node(cluster, tenant):
    # A node is silent only from its death until the others have noticed it.
    tenant.pretend("overview", {**cluster.api(1, "tenant", "p").get("overview"), "silent_nodes": ["node3"], "partial": True})
    tenant.refresh()
    expect(tenant.card("Queued messages")).to_contain_text(re.compile("partial.*No response from node3"))


def test_each_trouble_of_a_node_is_named_and_the_worst_comes_first(api, tab):
    _, two, three = nodes = api.get("nodes")
    two["serves_clients"], three["mem_alarm"] = False, True
    findings = [{"check": f"check-{n}", "severity": "warning" if n else "error", "summary": f"{n} {MARKUP}", "remedy": f"Run `{MARKUP}`.", "node": "node3"} for n in range(6)]
    tab.pretend("nodes", nodes)
    tab.pretend("doctor*", {"findings": findings, "partial": False})
    tab.refresh()
    titles = tab.main.locator(".notice strong")
    expect(titles).to_have_text([finding["summary"] for finding in findings[:4]])
    expect(tab.main.locator(".notice.bad code")).to_have_text([MARKUP])
    error, opened, closed = (tab.notice(finding["summary"]) for finding in findings[:3])
    expect(error.locator("p")).to_be_visible()
    expect(opened.locator("p")).to_be_hidden()
    tab.press("Remedy", opened)
    with tab.page.expect_response(re.compile("/api/doctor")):
        tab.refresh()
    expect(opened.locator("p")).to_be_visible()
    expect(closed.locator("p")).to_be_hidden()
    for node, state in (("node1", "running"), ("node2", "not serving"), ("node3", "alarm")):
        expect(tab.card(node).locator(".state")).to_have_text(state)
    tab.shoot("overview-troubles")
    tab.page.set_viewport_size({"width": 390, "height": 800})
    tab.shoot("overview-troubles-phone")
    tab.main.get_by_role("link", name="2 more problems").click()
    expect(titles).to_have_text([finding["summary"] for finding in findings])

    tab.page.route("**/api/doctor*", lambda route: route.fulfill(status=408, json={"reason": "request timed out"}))
    tab.go("")
    expect(tab.main.locator(".notice")).to_have_text([re.compile("Failed to check for problems.*request timed out")])


def test_messages_that_nobody_gets_lead_to_their_cause(cluster, api, vhost, tab):
    api.put("queues", vhost, MARKUP, body={"durable": False})
    with pika.BlockingConnection(pika.ConnectionParameters(*cluster.amqp(1), virtual_host=vhost)) as connection:
        channel = connection.channel()
        for _ in range(1000):
            channel.basic_publish("", MARKUP, b"")
        channel.basic_publish("amq.direct", "typo", b"")
    tab.go("doctor")
    expect(tab.notice(re.compile(f"Exchange 'amq.direct' in vhost '{vhost}'.*'typo'"))).to_contain_text("binding")
    waiting = tab.notice(re.compile("has no consumers and 1,?000 ready messages"))
    expect(waiting).to_contain_text("Start a consumer")
    tab.shoot("doctor-messages")
    waiting.get_by_role("link").click()
    expect(tab.main.locator("h1")).to_have_text(MARKUP)


def test_running_node_without_statistics_is_shown_as_slow(tab):
    node = {"name": "node1", "running": True, "being_drained": False}
    tab.page.route(re.compile(r"/api/nodes(\?|$)"), lambda route: route.fulfill(json=[node]))
    tab.page.route(re.compile(r"/api/nodes/node1(\?|$)"), lambda route: route.fulfill(json=node))
    tab.go("nodes")
    expect(tab.main.locator(".state")).to_have_text(["slow"])
    tab.main.get_by_role("link", name="node1").click()
    expect(tab.card("Resources")).to_contain_text("statistics did not arrive")
    tab.go("")
    expect(tab.card("node1")).to_contain_text("statistics did not arrive")
