"""Regenerates the README's screenshot of the management UI. Run it with `cargo xtask screenshot`."""

from __future__ import annotations

import itertools
import shutil
import tempfile
import time
from pathlib import Path

import pika
from playwright.sync_api import expect, sync_playwright

import shop
from browser import MARKUP, Tab
from launcher import Cluster
from targets import REPOSITORY

IMAGE = REPOSITORY / "crates/docs/images/management-ui.png"
VIEWPORT = {"width": 1300, "height": 856}
BINDINGS = [binding for binding in shop.BINDINGS if MARKUP not in binding]
#: Exchange, routing key and the header `speed` of the messages that are published in every tenth of a second.
ROUND = [*[("orders", "order.paid.eu", "standard")] * 9, *[("orders", "order.paid.us", "express")] * 3, *[("orders", "order.new.eu", "")] * 6, *[("notify", "mail", "")] * 4]
#: Rates take this long to settle.
TRAFFIC_S = 20


def publish(cluster: Cluster) -> None:
    with cluster.nodes[0].connect() as connection:
        channel, begun = connection.channel(), time.monotonic()
        for queue in shop.CONSUMED:
            channel.basic_consume(queue, lambda *_: None, auto_ack=True)
        for tenth, messages in enumerate(itertools.repeat(ROUND, 10 * TRAFFIC_S)):
            connection.sleep(max(0, begun + tenth / 10 - time.monotonic()))
            for exchange, key, speed in messages:
                channel.basic_publish(exchange, key, b"{}", pika.BasicProperties(headers={"speed": speed}))


def main() -> None:
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), size=1) as cluster, sync_playwright() as playwright:
        definitions = shop.definitions(shop.EXCHANGES, BINDINGS)
        for queue in definitions["queues"]:
            queue["durable"] = True
        definitions["exchanges"][0]["arguments"] = {"alternate-exchange": "unrouted"}
        cluster.api(1).post("definitions", "/", body=definitions)

        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--disable-gpu", "--disable-quic"])
        tab = Tab(browser.new_context(viewport=VIEWPORT).new_page(), cluster.nodes[0].http).log_in()
        publish(cluster)
        tab.page.goto(f"{tab.origin}#/topology?vhost=%2F")
        expect(tab.main).to_contain_text(f"{len(BINDINGS)} of {len(BINDINGS)} bindings")
        expect(tab.main.locator(".edge .rate").first).to_be_visible()
        tab.page.screenshot(path=IMAGE, animations="disabled")
        browser.close()
    print(f"wrote {IMAGE.relative_to(REPOSITORY)} ({IMAGE.stat().st_size // 1024} KiB)")


if __name__ == "__main__":
    main()
