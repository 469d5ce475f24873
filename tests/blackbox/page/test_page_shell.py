"""The frame around the views: addresses that lead nowhere, and what the tabs of one browser share."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from browser import Tab

pytestmark = [pytest.mark.suite("browser"), pytest.mark.alone("a browser takes a whole processor")]


def test_a_view_that_cannot_be_shown_says_why(tab):
    for address in ("#/nowhere", "#/queues/%E0"):
        tab.go("limits")
        tab.page.goto(tab.origin + address)
        expect(tab.notice("This page does not exist, or you do not have access to it.")).to_be_visible()
    tab.page.route("**/views/log.js", lambda route: route.abort())
    tab.page.get_by_role("link", name="Log", exact=True).click()
    expect(tab.notice("Failed to load this page")).to_contain_text("Reload the page")
    tab.page.goto(tab.origin + "#/ring?if=forgotten")
    expect(tab.main.get_by_role("alert")).to_contain_text("no node 'forgotten'")
    tab.main.get_by_role("link", name="Back to the list").click()
    expect(tab.card("Current placement")).to_be_visible()


def test_tabs_share_the_login_and_the_theme(cluster, tab):
    tab.press("Theme: auto")
    other = Tab(tab.page.context.new_page(), cluster.nodes[0].http)
    expect(other.main.locator("h1")).to_have_text("Overview")
    expect(other.page.locator("html")).to_have_css("color-scheme", "light")
    other.press("Log out")
    expect(tab.page.locator("h1")).to_have_text("Log in to Warren")
    other.page.close()
    assert not other.faults
