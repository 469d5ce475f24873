"""Fixtures of the web page's tests. Each file has a cluster and a Chromium of its own; screenshots go to `target/screenshots`."""

from __future__ import annotations

import shutil
from typing import Any, Callable, Iterator

import pytest
from playwright.sync_api import Browser, sync_playwright

from browser import Tab
from own import OwnCluster, own_cluster
from targets import Api, eventually


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OwnCluster]:
    with own_cluster(tmp_path_factory.mktemp("page")) as cluster:

        def has_settled() -> bool:
            ring = cluster.api(1).get("ring")
            return not ring["moves"] and all(shard["leader"] and len(shard["replicas"] or []) == 3 for shard in ring["placements"])

        eventually(has_settled, 60, "all shards have their replicas and leaders")
        yield cluster


@pytest.fixture
def api(cluster: OwnCluster) -> Api:
    return cluster.api(1)


# Not for the whole session: Playwright keeps an event loop running in this thread, and other tests want their own.
@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    program = shutil.which("chromium")
    assert program, "chromium is not on the path: run through `cargo xtask test blackbox`"
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=["--disable-gpu", "--disable-quic"])
        yield browser
        browser.close()


@pytest.fixture
def new_tab(chromium: Browser, cluster: OwnCluster) -> Iterator[Callable[..., Tab]]:
    """Opens the page of a node in a fresh profile. An error in its scripts fails the test."""
    tabs: list[Tab] = []

    def new(node: int = 1, **options: Any) -> Tab:
        context = chromium.new_context(**{"viewport": {"width": 1360, "height": 860}, **options})
        tabs.append(Tab(context.new_page(), cluster.nodes[node - 1].http))
        return tabs[-1]

    yield new
    for tab in tabs:
        tab.page.context.close()
    assert not [fault for tab in tabs for fault in tab.faults]


@pytest.fixture
def tab(new_tab: Callable[..., Tab]) -> Tab:
    """The page of the first node, with an administrator logged in."""
    return new_tab().log_in()
