"""The web page while nodes die, and with 100,000 queues."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from launcher import Cluster
from targets import eventually

pytestmark = [pytest.mark.suite("browser"), pytest.mark.alone("a browser takes a whole processor, and its time is measured")]

#: Milliseconds from the request for the page to its first view, by the browser's clock: the test's own polling would add to them.
STOPWATCH = """window.drawn = new Promise((done) => {
    const look = () => document.querySelector("main")?.textContent.includes("100,000 queues") && done(performance.now());
    new MutationObserver(look).observe(document, {childList: true, subtree: true});
})"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Not the shared one: these tests leave it unfit for others."""
    with Cluster(tmp_path_factory.mktemp("strain")) as cluster:
        cluster.settle()
        yield cluster


def test_a_node_dies_meanwhile_as_the_ring_foretold(cluster, api, new_tab):
    def leaders():
        return api.get("ring")["owners"]

    eventually(lambda: not api.get("ring")["moves"], 60, "the ring has settled")
    tab, orphan = new_tab().log_in(), new_tab(3).log_in()
    api.put("nodes", "node3", "watermarks", body={"memory": {"bytes": 0}})
    tab.press("Theme: auto")
    tab.press("Theme: light")
    expect(tab.page.locator("html")).to_have_css("color-scheme", "dark")
    tab.go("ring")
    tab.press("Simulate loss", tab.rows("node3", tab.card("Nodes")))
    expect(tab.main).to_contain_text("All durable queues would be available")
    before, foretold = leaders(), api.get("ring", "what-if", "node3")["leaders"]
    expect(tab.main.locator(".shard:not(.dim)")).to_have_count(before.count("node3"))
    tab.shoot("ring-what-if")
    tab.go("")
    expect(tab.card("node1")).to_contain_text("running")
    expect(tab.main).to_contain_text("node3 has a memory alarm")

    cluster.kill(3)
    expect(tab.notice("node3 is down, or unreachable from node1.")).to_contain_text("warrenctl cluster forget node3")
    expect(tab.card("node3")).to_contain_text("Node not running")
    tab.shoot("overview-node-down")
    expect(orphan.main.get_by_role("alert")).to_contain_text("The node is not responding")
    expect(orphan.card("node1")).to_be_visible()
    eventually(lambda: leaders() == foretold, 60, "the leaders are those that were foretold")
    tab.go("ring")
    expect(tab.rows(within=tab.card("Nodes")).filter(has_text="down")).to_contain_text(["node3"])
    expect(tab.main.locator(".shard .absent")).to_have_count(12)
    tab.press("Simulate loss", tab.rows("node2", tab.card("Nodes")))
    expect(tab.main).to_contain_text("The cluster would be unavailable")
    tab.press("Simulate return")
    expect(tab.card("After the return of node3")).to_be_visible()
    foretold = api.get("ring", "what-if", "node3")["leaders"]
    expect(tab.notice("All durable queues would be available")).to_contain_text("Shards move back to the node")
    givers = {now for now, then in zip(leaders(), foretold) if now != then}
    expect(tab.card("Expected moves").locator("td[data-title=To]")).to_have_text(["node3"] * len(givers))
    tab.shoot("ring-return")

    cluster.kill(2)
    eventually(lambda: leaders() == [None] * 12, 10, "the ring names no leader without a majority")
    tab.press("End simulation")
    expect(tab.notice("12 shards without a leader")).to_be_visible()
    expect(tab.main.locator(".shard title")).to_contain_text(["leader none"] * 12)
    expect(tab.card("Nodes").locator("td[data-title=Leaders]")).to_have_text(["0"] * 3)
    tab.shoot("ring-no-majority")
    tab.go("")
    expect(tab.main).to_contain_text("12 shards without a leader")
    expect(tab.card("Queued messages").locator("strong")).to_have_text(["0", "0", "0"])
    expect(tab.main.locator(".notice").first).to_contain_text("node1 has lost quorum")
    expect(tab.card("node1").locator(".state")).to_have_text("not serving")
    expect(tab.main).not_to_contain_text("running but not serving")
    tab.shoot("overview-no-majority")

    cluster.start(2, 3)
    eventually(lambda: leaders() == foretold, 60, "the leaders have gone home")
    expect(orphan.page.locator("h1")).to_have_text("Log in to Warren")


def test_the_first_view_of_100_000_queues_takes_less_than_a_second(api, tab):
    for first in range(0, 100_000, 10_000):
        api.post("definitions", "/", body={"queues": [{"name": f"q-{n:06}", "durable": True} for n in range(first, first + 10_000)]})
    tab.go("queues")
    tab.press("Next page")
    expect(tab.rows().first).to_contain_text("q-000050")
    tab.shoot("queues-100000")
    api.post("exchanges", "/", "amq.default", "publish", body={"routing_key": "q-077777", "properties": {}, "payload": "", "payload_encoding": "string"})
    tab.press("Ready")
    expect(tab.rows().first).to_contain_text("q-077777")
    tab.fill(tab.main, Filter_queues="099999")
    expect(tab.rows().get_by_role("link")).to_have_text(["q-099999"])

    def seconds():
        tab.page.reload()
        taken = tab.page.evaluate("drawn") / 1000
        print(f"{tab.page.url}: {taken:.2f} s")
        return taken

    tab.page.add_init_script(STOPWATCH)
    for view in ("", "queues"):
        tab.go(view)
        # Other work on the machine only ever adds time, so the best try is the page's own.
        eventually(lambda: seconds() < 1, 60, f"#/{view} is drawn within a second")
