"""Incidents on three nodes. In each, the management UI must name the cause and the next step."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

import pytest
from playwright.sync_api import Locator, expect

import incidents
from browser import Tab
from launcher import Cluster
from targets import Api

pytestmark = [pytest.mark.suite("browser"), pytest.mark.alone("a browser needs a whole CPU")]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A separate cluster, because these tests stop nodes."""
    with Cluster(tmp_path_factory.mktemp("ui-incidents")) as cluster:
        cluster.settle()
        yield cluster


def banner(tab: Tab, cause: str) -> Locator:
    return tab.main.locator(".notice").filter(has=tab.page.locator("strong", has_text=cause))


def dismiss_all(tab: Tab) -> None:
    """Dismisses the warnings that every test cluster has, such as those about its certificates."""
    buttons = tab.main.get_by_role("button", name="Dismiss")
    expect(buttons.first).to_be_visible()
    while buttons.count():
        buttons.first.click()


def test_two_nodes_down(cluster: Cluster, api: Api, vhost: str, tab: Tab) -> None:
    for queue, count in (("replicated", 5), ("local", 3)):
        api.put("queues", "/", queue, body={"durable": queue == "replicated"})
        message = {"routing_key": queue, "properties": {}, "payload": "", "payload_encoding": "string"}
        for _ in range(count):
            api.post("exchanges", "/", "amq.default", "publish", body=message)
    # The survivor may not have applied the message that the incident publishes at the last moment.
    stored = re.compile("^[56]$")
    lengths = tab.card("Queued messages")
    expect(lengths.locator(".figures strong")).to_have_text(["8", "0"])
    expect(tab.main.get_by_text("partial", exact=True)).to_have_count(0)

    with incidents.two_nodes_down(cluster):
        expect(banner(tab, "node1 has lost quorum")).to_contain_text("Start node2 and node3 with the existing data")
        expect(tab.main.locator(".notice").first).to_contain_text("lost quorum")
        expect(tab.main).not_to_contain_text("cluster forget")
        # The survivor serves the transient queue, and has a replica of the durable ones.
        expect(lengths.locator(".figures strong")).to_have_text(["3", "0", stored])
        expect(lengths.locator(".figures .state").last).to_have_text("Unavailable")
        expect(lengths.locator("header .badge")).to_have_text("partial")
        expect(lengths).to_contain_text(re.compile(r"No response from node.* 12 shards without a leader"))
        expect(lengths.locator(".ready .line.partial")).not_to_have_count(0)
        tab.shoot("incident-two-nodes-down")
        for name, expected in ((vhost, ["0", "0", "0"]), ("/", ["3", "0", stored])):
            tab.fill(tab.page.locator("aside"), Virtual_host=name)
            expect(lengths.locator(".figures strong")).to_have_text(expected)
        tab.go("connections")
        expect(tab.card("Cluster status")).to_contain_text(re.compile("Cluster unavailable.*lost quorum"))
        expect(tab.main.locator(".badge")).to_contain_text("partial: no response from node")
        tab.go("nodes", "node2")
        expect(banner(tab, "node2 is down")).to_contain_text("Start node2 with its data directory")
        expect(tab.card("Shards").locator(".state")).to_have_text(["unavailable"] * 12)
        tab.shoot("incident-node-down")
        tab.go("doctor")
        expect(tab.notice("The findings are partial")).to_be_visible()
        tab.shoot("incident-doctor")


def test_every_view_shows_a_degraded_cluster(cluster: Cluster, api: Api, tab: Tab, new_tab: Callable[..., Tab]) -> None:
    api.put("users", "developer", body={"password": "p", "tags": "management"})
    developer, orphan = new_tab().log_in("developer", "p"), new_tab(3).log_in()
    status = tab.card("Cluster status")
    expect(status).to_be_hidden()
    cluster.kill(3)
    try:
        expect(status).to_contain_text(re.compile("Cluster degraded.*node3 is down"))
        sections = tab.page.locator("nav a").evaluate_all("links => links.map(link => [link.hash.slice(2)])")
        for address in [*sections, ["queues", "/", "missing"], ["exchanges", "/", "amq.topic"], ["nodes", "node1"]]:
            tab.go(*address)
            tab.page.evaluate("scrollTo(0, document.body.scrollHeight)")
            expect(status.get_by_text("Cluster degraded")).to_be_in_viewport()
        tab.go("exchanges")
        tab.shoot("incident-degraded")
        expect(developer.card("Cluster status")).to_contain_text("Cluster degraded")
        assert cluster.api(1, "developer", "p").get("cluster", "verdict")["findings"] == []
        expect(orphan.card("Cluster status")).to_contain_text("Cluster status unknown")
        status.get_by_role("link").click()
        expect(banner(tab, "node3 is down")).to_contain_text("Start node3")
    finally:
        cluster.heal()
        cluster.settle()
    expect(status).to_be_hidden()


def test_disk_alarm_returns_after_dismissal(cluster: Cluster, tab: Tab) -> None:
    alarm = banner(tab, "node2 has a disk alarm")
    with incidents.disk_alarm(cluster):
        expect(alarm).to_contain_text(re.compile("Publishers are blocked.*Free disk space on node2"))
        expect(alarm.locator("code").last).to_contain_text("set_disk_free_limit")
        tab.shoot("incident-disk-alarm")
        dismiss_all(tab)
        tab.page.reload()
        dismissed = tab.main.get_by_text(re.compile(r"\d+ problems? dismissed"))
        expect(dismissed).to_be_visible()
        expect(tab.main.locator(".notice")).to_have_count(0)
        expect(tab.card("Cluster status")).to_contain_text("Publishers are blocked")
        count = int(dismissed.inner_text().split()[0])
    expect(dismissed).to_contain_text(f"{count - 1} problem")
    with incidents.disk_alarm(cluster):
        expect(tab.main.locator(".notice")).to_have_text([re.compile("node2 has a disk alarm")])
        tab.press("Show again")
        expect(dismissed).to_have_count(0)
        alarm.get_by_role("link", name="node2").click()
        expect(tab.card("Details")).to_contain_text("(alarm)")


def test_stuck_consumer(cluster: Cluster, tab: Tab) -> None:
    with incidents.stuck_consumer(cluster) as consumer:
        incidents.await_finding(cluster, "consumer-stuck", timeout=incidents.STUCK_AFTER + incidents.TIMEOUT)
        stuck = banner(tab, "Consumer 'invoice-worker' of queue 'invoices'")
        expect(stuck).to_contain_text("holds 2 messages and has acknowledged nothing")
        expect(stuck).to_contain_text(f"warrenctl connection close '{consumer.connection_name}'")
        tab.press("Remedy", stuck)
        stuck.get_by_role("link", name="invoices").click()
        expect(tab.card("Consumers")).to_contain_text("invoice-worker")
        expect(stuck).to_be_visible()
        tab.shoot("incident-stuck-consumer")


def test_wrong_binding_key(cluster: Cluster, tab: Tab) -> None:
    with incidents.wrong_binding_key(cluster):
        unroutable = banner(tab, "Exchange 'events'")
        expect(unroutable).to_contain_text(re.compile(r"'orders\.created'.*'order\.\*'.*Correct the binding"))
        tab.shoot("incident-wrong-binding-key")
        tab.press("Remedy", unroutable)
        unroutable.get_by_role("link", name="events").click()
        tab.main.get_by_role("link", name="Trace a message").click()
        tab.fill(tab.main, Routing_key="orders.created")
        expect(tab.rows("shipping")).to_contain_text("word 1 ('order') does not match")


def test_expired_certificate(cluster: Cluster, tab: Tab, new_tab: Callable[..., Tab]) -> None:
    with incidents.expired_certificate(cluster):
        expect(banner(tab, "node3 is running, but the link")).to_contain_text(re.compile("expired.*warrenctl cert generate"))
        expect(banner(tab, "node3 is down")).to_have_count(0)
        tab.shoot("incident-expired-certificate")
        tab.go("nodes")
        tab.press("Drain", tab.rows("node2", tab.card("Members")))
        expect(tab.dialog).to_contain_text("while node 'node3' is down")
        expect(tab.dialog.locator("button.primary")).to_be_disabled()

        isolated = new_tab(3).log_in()
        expect(isolated.main.locator(".notice").first).to_contain_text(re.compile("certificate of node3.*expired.*Renew it"))
