"""Regenerates the README's screenshot of the management UI. Run it with `cargo xtask screenshot`."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

import shop
from browser import MARKUP, Tab
from launcher import Cluster
from targets import REPOSITORY

IMAGE = REPOSITORY / "crates/docs/images/management-ui.png"
VIEWPORT = {"width": 1300, "height": 856}
BINDINGS = [binding for binding in shop.BINDINGS if MARKUP not in binding]


def main() -> None:
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), size=1) as cluster, sync_playwright() as playwright:
        definitions = shop.definitions(shop.EXCHANGES, BINDINGS)
        for queue in definitions["queues"]:
            queue["durable"] = True
        definitions["exchanges"][0]["arguments"] = {"alternate-exchange": "unrouted"}
        cluster.api(1).post("definitions", "/", body=definitions)

        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--disable-gpu", "--disable-quic"])
        tab = Tab(browser.new_context(viewport=VIEWPORT).new_page(), cluster.nodes[0].http).log_in()
        tab.page.goto(f"{tab.origin}#/topology?vhost=%2F&exchange=orders&key=order.paid.eu&headers=speed%3Dexpress")
        expect(tab.main).to_contain_text(f"{len(BINDINGS)} of {len(BINDINGS)} bindings")
        expect(tab.main).to_contain_text("Binding matches")
        tab.page.screenshot(path=IMAGE, animations="disabled")
        browser.close()
    print(f"wrote {IMAGE.relative_to(REPOSITORY)} ({IMAGE.stat().st_size // 1024} KiB)")


if __name__ == "__main__":
    main()
