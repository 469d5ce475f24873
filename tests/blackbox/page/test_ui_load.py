"""The Top view, and queues that are throttled, full or hold unacknowledged messages."""

from __future__ import annotations

import re

import pytest
from playwright.sync_api import expect

from amqp import Connection
from browser import MARKUP, PHONE, Tab
from launcher import Cluster
from links import Site
from programs import warrenctl
from targets import HOST

pytestmark = pytest.mark.suite("browser")


def test_top_ranks_each_view_and_names_silent_nodes(team: Site, tab: Tab) -> None:
    for queue, count in (("short", 1), (MARKUP, 3)):
        team.channel.queue_declare(queue)
        team.fill(queue, [b"m"] * count)
    with Connection((HOST, team.port), vhost=team.vhost, user="member", password="p", properties={"connection_name": MARKUP}):
        tab.go("top")
        expect(tab.rows(team.vhost).locator("[data-title=Connections]")).to_have_text("2")
        tab.shoot_both("top-vhosts")
        tab.press("User")
        expect(tab.rows("member").locator("[data-title=Connections]")).to_have_text("1")
        tab.press("Client")
        tab.press("Connections")
        expect(tab.main.locator("[aria-sort=descending]")).to_have_text("Connections")
        expect(tab.rows(MARKUP)).to_have_count(1)
    # The view of queues cannot keep that order.
    tab.press("Queue")
    tab.press("Messages")
    expect(tab.rows(team.vhost).locator("[data-title=Messages]")).to_have_text(["3", "1"])
    shard = str(team.api.get("queues", team.vhost, "short")["shard"])
    expect(tab.rows("short").locator("[data-title=Shard]")).to_have_text(shard)
    tab.shoot_both("top-queues")
    tab.press("Shard")
    expect(tab.main.locator("th").first).to_have_text("Shard")
    expect(tab.rows().first.locator("[data-title=Leader]")).to_contain_text("node")

    tab.pretend("top?*", {"by": "shard", "rows": [{"shard": 0}], "total": {}, "silent_nodes": ["node3"], "unavailable_shards": [0]})
    tab.refresh()
    expect(tab.notice("The figures are incomplete")).to_contain_text("node3 did not answer. No leader answered for shard 0.")
    expect(tab.rows().locator("td")).to_have_text(["0"] + ["–"] * 5)
    tab.shoot_both("top-incomplete")
    tab.go("queues")
    expect(tab.rows("short").locator("[data-title=Shard]")).to_have_text(shard)


def test_throttled_queue_shows_its_rate_and_the_holders_of_its_messages(team: Site, tab: Tab) -> None:
    tab.go("queues")
    tab.press("Add queue")
    tab.press("x-delivery-rate")
    tab.page.keyboard.type("2/h")
    tab.press("x-delivery-burst")
    tab.page.keyboard.type("2")
    tab.submit(Name="paced", Virtual_host=team.vhost)
    tab.go("policies")
    tab.press("Add policy")
    tab.press("delivery-rate")
    tab.page.keyboard.type("1/h")
    tab.submit(Name="slower", Virtual_host=team.vhost, Pattern="paced")

    team.fill("paced", [b"order"] * 5)
    team.channel.deliveries(2, tag=team.channel.consume("paced", MARKUP))
    tab.go("queues", team.vhost, "paced")
    expect(tab.notice("The queue is throttled")).to_contain_text("delivery rate of 1/h, in bursts of up to 2.")
    held = tab.rows(MARKUP, tab.card("Unacknowledged messages"))
    expect(held).to_have_count(2)
    expect(held.first.locator("td")).to_have_text([MARKUP, re.compile(" -> "), "guest", re.compile(r"\d m?s$"), "1", "5 B"])
    tab.shoot_both("queue-throttled")
    tab.go("queues")
    expect(tab.rows("paced").locator(".state")).to_have_text("throttled")


def test_full_queue_looks_full_until_it_has_room(cluster: Cluster, team: Site, tab: Tab) -> None:
    trace = f"{tab.origin}#/topology?vhost={team.vhost}&exchange=amq.default&key=scans"
    team.channel.queue_declare("scans", arguments={"x-max-length-bytes": 10, "x-overflow": "reject-publish"})
    team.fill("scans", [b"1234567"])
    tab.page.goto(trace)
    expect(tab.main.locator(".notice.accent")).to_contain_text("Queue “scans” has room for 3 B, and rejects a larger body.")
    assert set(team.channel.confirms([team.channel.publish("", "scans", b"1234567") for _ in range(2)]).values()) == {"nack"}
    tab.refresh()
    expect(tab.main.locator(".notice.bad")).to_contain_text("is full (max-length-bytes 10), and rejects bodies larger than 3 B.")
    tab.shoot_both("trace-full")

    finding = f"Queue 'scans' in vhost '{team.vhost}' is full, and has refused 2 publishes."
    tab.go("")
    expect(tab.main).to_contain_text(finding)
    tab.go("queues", team.vhost, "scans")
    expect(tab.main.locator(".heading .state.bad")).to_have_text("full")
    expect(tab.notice(finding)).to_be_visible()
    expect(tab.card("Details")).to_contain_text("Publishes refused2")
    tab.shoot_both("queue-full")
    tab.go("queues")
    expect(tab.rows("scans").locator("[data-title=Refused]")).to_have_text("2")
    tab.shoot_both("queues-full")
    tab.page.set_viewport_size(PHONE)
    expect(tab.rows("scans").get_by_text("full", exact=True)).to_be_visible()
    assert "1 queue is full" in warrenctl(cluster.nodes[1], "queue", "list", "--vhost", team.vhost).stderr

    team.channel.queue_purge("scans")
    team.fill("scans", [b"1"])
    tab.refresh()
    expect(tab.rows("scans").locator(".state")).to_have_text("running")
