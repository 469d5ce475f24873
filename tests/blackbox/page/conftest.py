"""Fixtures of the web page's tests. The files share a cluster and a Chromium; screenshots go to `target/screenshots`."""

from __future__ import annotations

import shutil
from typing import Any, Callable, Iterator

import pytest
from playwright.sync_api import Browser, Page, sync_playwright

from browser import Tab
from launcher import Cluster
from links import EVERYTHING, Site
from targets import Api

WIDE = {"width": 1360, "height": 860}


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("page")) as cluster:
        cluster.settle()
        yield cluster


@pytest.fixture
def api(cluster: Cluster) -> Api:
    return cluster.api(1)


@pytest.fixture
def vhost(api: Api) -> Iterator[str]:
    """A virtual host beside the shop's. It comes before `tab` among a test's fixtures, so that the login knows of it."""
    api.put("vhosts", "lab")
    yield "lab"
    api.delete("vhosts", "lab")


@pytest.fixture
def team(cluster: Cluster, api: Api) -> Iterator[Site]:
    """A new virtual host with a channel, and the user `member`, who has all permissions in it and the tag `management`."""
    site = Site(api, cluster.nodes[0].amqp)
    api.put("users", "member", body={"password": "p", "tags": "management"})
    api.put("permissions", site.vhost, "member", body=EVERYTHING)
    yield site
    site.close()
    api.delete("users", "member")


# Not for the whole session: Playwright keeps an event loop running in this thread, and other tests want their own.
@pytest.fixture(scope="package")
def chromium() -> Iterator[Browser]:
    program = shutil.which("chromium")
    if not program:
        pytest.skip("Chromium is not installed")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=["--disable-gpu", "--disable-quic"])
        yield browser
        browser.close()


@pytest.fixture
def new_tab(chromium: Browser, cluster: Cluster) -> Iterator[Callable[..., Tab]]:
    """Opens the page of a node in a fresh profile. An error in its scripts fails the test."""
    tabs: list[Tab] = []

    def new(node: int = 1, **options: Any) -> Tab:
        context = chromium.new_context(**{"viewport": WIDE, **options})
        tabs.append(Tab(context.new_page(), cluster.nodes[node - 1].http))
        return tabs[-1]

    yield new
    for tab in tabs:
        tab.page.context.close()
    assert not [fault for tab in tabs for fault in tab.faults]


@pytest.fixture(scope="package")
def window(chromium: Browser) -> Page:
    """One for all tests that take `tab`: a fresh profile costs more than most of them."""
    return chromium.new_context(viewport=WIDE).new_page()


@pytest.fixture
def tab(window: Page, cluster: Cluster) -> Iterator[Tab]:
    """The page of the first node, loaded anew, with an administrator logged in. An error in its scripts fails the test."""
    tab = Tab(window, cluster.nodes[0].http)
    try:
        yield tab.log_in()
    finally:
        window.evaluate("localStorage.clear(), sessionStorage.clear()")
        window.goto("about:blank")
        window.unroute_all()
        window.set_viewport_size(WIDE)
    assert not tab.faults
