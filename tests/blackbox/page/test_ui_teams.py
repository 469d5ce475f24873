"""The management UI for users who are not administrators."""

from __future__ import annotations

import json
import re
from collections.abc import Callable

import pytest
from playwright.sync_api import expect

from amqp import Connection
from browser import Tab
from launcher import Cluster
from links import Site, shovel
from targets import HOST

pytestmark = pytest.mark.suite("browser")


def tag(team: Site, tags: str) -> None:
    team.api.put("users", "member", body={"password": "p", "tags": tags})


def test_empty_list_of_consumers_says_whose_it_shows(team: Site, new_tab: Callable[..., Tab]) -> None:
    team.channel.queue_declare("q")
    team.channel.consume("q", "of-another-user")
    tab = new_tab().log_in("member", "p")
    tab.go("consumers")
    expect(tab.main).to_contain_text("Your user has no consumers. Those of other users need the monitoring tag")
    tab.shoot_both("consumers-of-member")
    tab.go("queues", team.vhost, "q")
    expect(tab.card("Consumers")).to_contain_text("of-another-user")


def test_connections_are_filtered_by_user(team: Site, tab: Tab) -> None:
    with Connection((HOST, team.port), vhost=team.vhost, user="member", password="p"):
        tab.go("connections")
        tab.main.get_by_role("searchbox").fill("membe")
        expect(tab.rows().locator("[data-title='User name']")).to_have_text(["member"])
        assert team.api.request("GET", "connections", query="page=1&name=membe")[1]["items"] == []


def test_policymaker_sees_only_the_shovels_of_own_vhosts(team: Site, vhost: str, new_tab: Callable[..., Tab]) -> None:
    tag(team, "policymaker")
    value = shovel(team.local_uri, team.local_uri, dest_queue="out")
    team.put("shovel", "ours", value)
    team.api.put("permissions", vhost, "guest", body=dict.fromkeys(("configure", "write", "read"), ".*"))
    team.api.put("parameters", "shovel", vhost, "theirs", body={"value": value})
    tab = new_tab().log_in("member", "p")
    tab.page.get_by_role("link", name="Shovels and federation").click()
    expect(tab.rows().locator("[data-title=Name]")).to_have_text(["ours"])
    tab.press("Pause")
    expect(tab.rows("ours")).to_contain_text("paused")


def test_demoted_administrator_loses_the_menu_without_navigating(team: Site, new_tab: Callable[..., Tab]) -> None:
    tag(team, "administrator")
    tab = new_tab().log_in("member", "p")
    tab.go("users")
    stored = team.api.get("users", "member")
    team.api.put("users", "member", body=stored | {"tags": "management"})
    expect(tab.page.get_by_role("link", name="Permissions")).to_have_count(0)
    expect(tab.main).to_contain_text("you do not have access to it")


def test_member_exports_the_vhost_and_undoes_own_changes(cluster: Cluster, team: Site, new_tab: Callable[..., Tab]) -> None:
    team.channel.queue_declare("q")
    cluster.api(1, "member", "p").post("bindings", team.vhost, "e", "amq.topic", "q", "q", body={"routing_key": "mistake"})
    tab = new_tab().log_in("member", "p")
    expect(tab.page.get_by_role("link", name="Top", exact=True)).to_have_count(0)
    tab.go("queues", team.vhost, "q")
    changes = tab.card("Your changes").get_by_role("listitem")
    expect(changes).to_have_text([re.compile("binding.declare")])
    tab.destroy("Undo", "Undo change", changes)
    expect(tab.card("Bindings")).not_to_contain_text("mistake")

    tab.go("definitions")
    expect(tab.card("Import definitions")).to_have_count(0)
    with tab.page.expect_download() as download:
        tab.press("Download broker definitions")
    assert [queue["name"] for queue in json.loads(download.value.path().read_text())["queues"]] == ["q"]
    tab.shoot_both("definitions-of-member")
