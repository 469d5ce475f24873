"""Columns, the refresh interval, the cluster name, tags and client certificates."""

from __future__ import annotations

from typing import Callable

import pika
import pytest
from playwright.sync_api import expect

from browser import MARKUP, Tab
from launcher import Cluster
from targets import Api, eventually

pytestmark = [pytest.mark.suite("browser"), pytest.mark.alone("a browser needs a whole CPU")]


def test_chosen_columns_survive_a_reload_and_sort(cluster: Cluster, vhost: str, tab: Tab) -> None:
    with pika.BlockingConnection(pika.ConnectionParameters(*cluster.amqp(2), virtual_host=vhost)) as connection:
        channel = connection.channel()
        for queue in ("a", "b", "c"):
            channel.queue_declare(queue, durable=True)
        channel.basic_consume("b", print)
        tab.go("queues")
        tab.fill(tab.page.locator("aside"), Virtual_host=vhost)
        tab.press("Columns")
        tab.dialog.get_by_label("Consumer capacity").check()
        tab.dialog.get_by_label("Type").uncheck()
        tab.shoot("columns")
        tab.submit()
        tab.page.reload()
        tab.press("Consumer capacity")
        expect(tab.main.locator("td[data-title='Consumer capacity']")).to_have_text(["100%", "0%", "0%"])
        expect(tab.main.locator("td[data-title=Type]")).to_have_count(0)
    tab.go("exchanges")
    expect(tab.main.locator("td[data-title=Type]").first).to_be_visible()


def test_refresh_interval_delays_or_stops_loads(new_tab: Callable[..., Tab]) -> None:
    tab = new_tab()
    tab.page.clock.install()
    tab.log_in().go("users")

    def loads_within(duration: str) -> int:
        tab.page.evaluate("""async () => {
            const view = document.querySelector('main .view');
            await view.refresh();
            window.loads = 0;
            view.refresh = () => window.loads++;
        }""")
        tab.page.clock.fast_forward(duration)
        return tab.page.evaluate("window.loads")

    for choice, duration, loads in (("Do not refresh", "10:00", 0), ("Refresh every 5 min", "02:00", 0), ("Refresh every 30 s", "00:31", 1)):
        tab.fill(tab.page.locator("aside"), Refresh_interval=choice)
        tab.page.reload()
        expect(tab.main.locator("h1")).to_be_visible()
        assert loads_within(duration) == loads, choice


def test_cluster_is_renamed(api: Api, tab: Tab) -> None:
    original = api.get("cluster-name")
    try:
        tab.press("Rename")
        tab.submit(Name=MARKUP)
        expect(tab.main).to_contain_text(f"Cluster {MARKUP}")
        assert api.get("cluster-name") == {"name": MARKUP}
    finally:
        api.put("cluster-name", body=original)


def test_vhost_tags_are_set_kept_and_cleared(api: Api, vhost: str, tab: Tab) -> None:
    tab.go("vhosts")
    for fields, tags in (({"Tags": "eu, test"}, ["eu", "test"]), ({"Description": "new"}, ["eu", "test"]), ({"Tags": ""}, [])):
        tab.press("Edit", tab.rows(vhost))
        tab.submit(**fields)
        assert api.get("vhosts", vhost)["tags"] == tags
        expect(tab.rows(vhost).locator(".badge")).to_have_text(tags)


def test_user_becomes_an_impersonator(api: Api, tab: Tab) -> None:
    tab.go("users")
    tab.press("Add user")
    tab.dialog.get_by_label("impersonator").check()
    tab.submit(Name="relay")
    assert api.get("users", "relay")["tags"] == ["impersonator"]
    api.delete("users", "relay")


def test_connection_shows_its_client_certificate(cluster: Cluster, api: Api, vhost: str, tab: Tab) -> None:
    certificate = {"peer_cert_subject": f"CN={MARKUP}", "peer_cert_issuer": "CN=authority", "peer_cert_validity": "2026 - 2036"}
    with pika.BlockingConnection(pika.ConnectionParameters(*cluster.amqp(2), virtual_host=vhost)):
        [connection] = eventually(lambda: api.get("vhosts", vhost, "connections"), 30, "the connection is listed")
        tab.pretend("connections/*", connection | certificate)
        tab.go("connections", connection["name"])
        expect(tab.main.locator("dt:has-text('Peer certificate') + dd")).to_have_text(list(certificate.values()))
