"""The management UI under `http.path_prefix`."""

from __future__ import annotations

from pathlib import Path

import pytest

from browser import Tab
from launcher import Cluster
from playwright.sync_api import Browser, expect

pytestmark = pytest.mark.suite("browser")


def test_ui_stays_under_its_prefix(chromium: Browser, tmp_path: Path) -> None:
    with (
        Cluster(tmp_path, 1, {"http.path_prefix": "/mq"}, shards=2) as cluster,
        chromium.new_context() as context,
    ):
        cluster.api(1).put("queues", "/", "orders", body={"durable": True})
        # The login at the root belongs to another cluster, as far as the browser can tell.
        tab = Tab(context.new_page(), cluster.nodes[0].http).log_in()
        tab.page.goto("about:blank")
        urls: list[str] = []
        tab.page.on("request", lambda request: urls.append(request.url))
        tab.page.goto(f"{tab.origin}mq")
        tab.log_in().go("queues")
        expect(tab.rows("orders")).to_be_visible()
        assert [url for url in urls if not url.startswith(f"{tab.origin}mq")] == []
        assert tab.faults == []
