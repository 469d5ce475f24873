"""The ring's moves: those under way, and those that a node's loss would cause. Real losses and returns are in `test_page_under_strain`."""

from __future__ import annotations

import re

import pika
import pytest
from playwright.sync_api import expect

pytestmark = [pytest.mark.suite("browser"), pytest.mark.alone("a browser takes a whole processor")]

NODES = ["node1", "node2", "node3"]


def column(tab, card, title):
    return tab.card(card).locator(f"td[data-title={title}]")


def dots(tab):
    """The shards with a dot, and the node whose colour in the list of nodes each dot has."""
    colours = tab.card("Nodes").locator(".state").evaluate_all("all => all.map(node => getComputedStyle(node, '::before').backgroundColor)")
    assert len(set(colours)) == len(NODES)
    marked = tab.main.locator(".shard circle").evaluate_all("all => all.map(dot => [dot.previousElementSibling.textContent, getComputedStyle(dot).fill])")
    return {int(shard): NODES[colours.index(colour)] for shard, colour in marked}


def test_a_loss_is_foretold_shard_by_shard_with_its_cost(cluster, api, vhost, tab):
    tab.go("ring")
    expect(tab.card("Moves in progress")).to_contain_text("No moves")
    with pika.BlockingConnection(pika.ConnectionParameters(*cluster.amqp(3), virtual_host=vhost)) as connection:
        connection.channel().queue_declare("", exclusive=True)
        now, loss = api.get("ring")["owners"], api.get("ring", "what-if", "node3")
        tab.press("Simulate loss", tab.rows("node3", tab.card("Nodes")))
        verdict = tab.notice("All durable queues would be available")
        expect(verdict).to_contain_text(re.compile(f"1 connection would be closed, and {loss['queues_lost']} queues? in its memory would be lost"))
        expect(verdict).to_contain_class("warn")
    heirs = {shard: loss["leaders"][shard] for shard, leader in enumerate(now) if leader == "node3"}
    assert heirs and dots(tab) == dict.fromkeys(heirs, "node3")
    expect(tab.main.locator(".ring")).to_have_accessible_name(f"{len(heirs)} of 12 would change")
    expect(tab.card("Expected moves").locator("td")).to_have_text(
        [cell for heir in dict.fromkeys(heirs.values()) for cell in ("leadership", "node3", heir, ", ".join(str(s) for s in heirs if heirs[s] == heir))]
    )
    counts = [(now.count(node), loss["leaders"].count(node)) for node in NODES]
    expect(column(tab, "Nodes", "Leaders")).to_have_text([f"{before} → {after}" if before != after else str(before) for before, after in counts])

    # With five nodes, a shard can lose its majority while the cluster keeps its own.
    shard = min(heirs)
    tab.pretend("ring/what-if/node3", {**loss, "leaders": [*loss["leaders"][:shard], None, *loss["leaders"][shard + 1 :]]})
    tab.refresh()
    expect(tab.notice("1 shard would have no quorum")).to_contain_class("bad")
    expect(tab.rows(within=tab.card("Expected moves")).first.locator("td")).to_have_text(["leadership", "node3", "none", str(shard)])
    tab.shoot("ring-what-if-no-majority")
    tab.press("End simulation")
    expect(column(tab, "Nodes", "Leaders")).to_have_text([str(before) for before, _ in counts])
    assert dots(tab) == {}


def test_moves_under_way_are_listed_and_marked(api, tab):
    # Empty shards have moved before a browser could see it.
    ring = api.get("ring")
    led = [shard for shard, leader in enumerate(ring["owners"]) if leader == "node3"][:2]
    arrives, leaves = [shard for shard in range(12) if shard not in led][:2]
    ring["moves"] = [
        {"shard": arrives, "what": "replica", "from": None, "to": "node2"},
        {"shard": leaves, "what": "replica", "from": "node3", "to": None},
        *({"shard": shard, "what": "leadership", "from": "node3", "to": "node1"} for shard in led),
    ]
    tab.pretend("ring*", ring)
    tab.go("ring")
    expect(tab.card("Moves in progress").locator("td")).to_have_text(
        [*("new replica", "–", "node2", str(arrives)), *("old replica", "node3", "–", str(leaves)), *("leadership", "node3", "node1", ", ".join(map(str, led)))]
    )
    assert dots(tab) == {arrives: "node2", leaves: "node3", **dict.fromkeys(led, "node1")}
    tab.shoot("ring-moving")
    tab.page.set_viewport_size({"width": 390, "height": 800})
    tab.shoot("ring-moving-phone")


@pytest.fixture
def drain(cluster, api):
    """Drains node3, for the rest of the test."""
    yield lambda: api.post("cluster", "drain", "node3")
    api.post("cluster", "revive", "node3")
    cluster.settle()


def test_a_node_is_called_drained_only_when_its_shards_have_left(cluster, api, tab, drain):
    # The ring of before the drain stands for one whose moves take long.
    tab.pretend("ring*", api.get("ring"))
    drain()
    tab.refresh()
    expect(tab.card("node3").locator(".state")).to_have_text("draining")
    tab.page.unroute(f"{tab.origin}api/ring*")
    cluster.settle(replicas=2)
    tab.refresh()
    expect(tab.card("node3").locator(".state")).to_have_text("drained")
    tab.go("nodes", "node3")
    expect(tab.notice("node3 is drained and holds no replicas.")).to_contain_text("warrenctl cluster revive node3")
    tab.go("ring")
    expect(column(tab, "Nodes", "Replicas")).to_have_text(["12", "12", "0"])
    expect(column(tab, "Nodes", "Leaders").last).to_have_text("0")
    expect(tab.main.locator(".shard path")).to_have_count(2 * 12)
    tab.shoot("ring-drained")
