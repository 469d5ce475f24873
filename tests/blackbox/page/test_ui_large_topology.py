"""The topology view and the lists of bindings in a virtual host with thousands of queues."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import expect

import shop
from browser import MARKUP, Tab
from launcher import Cluster
from targets import Api, eventually

pytestmark = [pytest.mark.suite("browser"), pytest.mark.alone("a browser needs a whole CPU")]

VHOST = "large"
TENANTS, QUEUES_PER_TENANT = 60, 50
#: The only queue with messages. Its name sorts far behind the first page.
BACKLOG = "tenant-57.jobs-42"


def publish(api: Api, exchange: str, key: str) -> None:
    api.post("exchanges", VHOST, exchange, "publish", body={"routing_key": key, "properties": {}, "payload": "", "payload_encoding": "string"})


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A separate node, so that the other tests do not wait for these queues to be deleted."""
    with Cluster(tmp_path_factory.mktemp("ui-large"), 1, shards=1) as cluster:
        declare_topology(cluster.api(1))
        yield cluster


def declare_topology(api: Api) -> None:
    """Binds each queue to its tenant's exchange and to `events`. All queues have a dead-letter exchange."""
    exchanges = {f"tenant-{n}": "direct" for n in range(TENANTS)}
    jobs = [(tenant, f"{tenant}.jobs-{n}", f"job.{n}", {}) for tenant in exchanges for n in range(QUEUES_PER_TENANT)]
    events = [("events", queue, f"event.{n}", {}) for n, (_, queue, _, _) in enumerate(jobs)]
    others = [("events", f"{MARKUP}é{n}", "odd", {}) for n in range(5)] + [("events", "audit", "all", {"region": "north"})]
    others += [("amq.topic", "audit", f"key.{n}", {}) for n in range(30)]
    api.put("vhosts", VHOST)
    definitions = shop.definitions(exchanges | {"events": "topic", "dead": "fanout"}, jobs + events + others)
    api.request("POST", "definitions", VHOST, body=definitions, timeout=120)
    api.put("policies", VHOST, "dead", body={"pattern": "", "apply-to": "queues", "definition": {"dead-letter-exchange": "dead"}})
    publish(api, "amq.default", BACKLOG)


def test_topology_collapses_all_but_the_busiest(api: Api, tab: Tab) -> None:
    tab.page.goto(f"{tab.origin}#/topology?vhost={VHOST}")
    drawn, queues = tab.main.locator(".box.exchange title"), tab.main.locator(".box.queue title")
    expect(queues.first).to_be_attached()
    assert tab.page.evaluate("document.documentElement.scrollHeight") < 2500
    expect(queues.first).to_have_text(BACKLOG)
    expect(drawn).to_have_text(["events", "tenant-57", "tenant-0", "dead"])
    tab.shoot("topology-large")

    tab.press("tenant-12")
    expect(drawn.first).to_have_text("tenant-12")
    expect(queues.first).to_have_text("tenant-12.jobs-0")
    tab.press("tenant-12")
    expect(drawn.first).to_have_text("events")

    def traffic_outranks_backlog() -> bool:
        publish(api, "tenant-59", "unbound")
        return drawn.first.text_content() == "tenant-59"

    eventually(traffic_outranks_backlog, 60)
    tab.fill(tab.main, Exchange="tenant-8", Routing_key="job.49")
    expect(tab.main.locator(".box.queue.lit title")).to_have_text(["tenant-8.jobs-49"])


def test_topology_filters_combine_and_survive_a_reload(tab: Tab) -> None:
    tab.page.goto(f"{tab.origin}#/topology?vhost={VHOST}")
    queues, active = tab.main.locator(".box.queue title"), tab.main.get_by_label("Only with traffic or messages")
    active.check()
    expect(queues).to_have_text([BACKLOG])
    tab.fill(tab.main, Type="topic")
    tab.page.reload()
    expect(tab.main.locator(".box.exchange title")).to_have_text(["events", "dead"])
    tab.fill(tab.main, Filter_by_name_or_key="tenant-9.jobs-49")
    expect(tab.main).to_contain_text("No bindings to show.")
    active.uncheck()
    expect(queues).to_have_text(["tenant-9.jobs-49"])


def test_bindings_are_grouped_after_the_busiest(tab: Tab) -> None:
    tab.go("exchanges", VHOST, "events")
    card = tab.card("Bindings from this exchange")
    peers = card.locator("td[data-title=To]")
    summary = [BACKLOG, "tenant-…3,000 bindings", f"{MARKUP}é…5 bindings", "audit"]
    expect(peers).to_have_text(summary)
    expect(tab.rows(BACKLOG).locator("[data-title=Messages]")).to_have_text("1")
    tab.shoot("bindings-grouped")
    tab.press("Delete")
    expect(tab.dialog).to_contain_text("Its bindings (3,006)")
    tab.press("Cancel")

    tab.press("tenant-…")
    expect(peers.nth(1)).to_have_text("tenant-57.jobs-…50 bindings")
    tab.press("tenant-1.jobs-…")
    expect(card).to_contain_text("1–20 of 50")
    tab.press("Next page")
    tab.page.reload()
    expect(card).to_contain_text("21–40 of 50")
    expect(peers).to_have_text([re.compile(r"^tenant-1\.jobs-\d+$")] * 20)
    tab.shoot("bindings-group")
    tab.press("Show all")
    expect(peers).to_have_text(summary)
    tab.press(f"{MARKUP}é…")
    expect(peers).to_have_text([f"{MARKUP}é{n}" for n in range(5)])


def test_bindings_are_filtered_from_either_end(api: Api, tab: Tab) -> None:
    search = tab.main.get_by_role("searchbox")
    tab.go("exchanges", VHOST, "events")
    for text, found in (("T-33.JOBS-17", "tenant-33.jobs-17"), ("north", "audit"), (r"^event\.50$", "tenant-1.jobs-0")):
        search.fill(text)
        expect(tab.main.locator("td[data-title=To]")).to_have_text([found])
    search.fill("^(")
    expect(tab.main).to_contain_text("not a valid regular expression")

    tab.go("queues", VHOST, "audit")
    expect(tab.main.locator("td[data-title=From]")).to_have_count(3)
    tab.press("amq.topic")
    expect(tab.card("Bindings")).to_contain_text("1–20 of 30")
    search.fill("key.29")
    expect(tab.rows(within=tab.card("Bindings"))).to_have_count(1)
    tab.destroy("Unbind", "audit")
    expect(tab.card("Bindings")).to_contain_text("No bindings match.")
    assert len(api.get("exchanges", VHOST, "amq.topic", "bindings", "source")) == 29
