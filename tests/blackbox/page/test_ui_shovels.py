"""Adding, editing and restarting shovels in the management UI."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from playwright.sync_api import expect

from browser import MARKUP, Tab
from launcher import Cluster
from links import EVERYTHING, TEMPORARY_QUEUES, Site, shovel, until
from programs import warrenctl
from targets import Api, ApiError

pytestmark = pytest.mark.suite("browser")

#: `$&` has a meaning in JavaScript's replacement strings.
PASSWORD = "s3cret$&"
MASK = "••••••"


@pytest.fixture
def site(cluster: Cluster, api: Api) -> Iterator[Site]:
    """A virtual host with the queue `q`. Its `uri` logs in as the user `mover`."""
    site = Site(api, cluster.nodes[0].amqp)
    api.put("users", "mover", body={"password": PASSWORD, "tags": ""})
    api.put("permissions", site.vhost, "mover", body=EVERYTHING)
    site.uri = site.uri.replace("guest:guest", f"mover:{PASSWORD}")
    site.channel.queue_declare("q")
    yield site
    site.close()
    api.delete("users", "mover")


def stored(site: Site) -> dict[str, Any]:
    return site.api.get("parameters", "shovel", site.vhost, MARKUP)["value"]


def expect_refusal(tab: Tab, reason: str, **fields: str) -> None:
    tab.fill(tab.dialog, **fields)
    tab.press("Save")
    expect(tab.dialog.get_by_role("alert")).to_contain_text(reason)


def test_added_shovel_reconnects_on_restart(site: Site, tab: Tab) -> None:
    def channels() -> set[str]:
        return {consumer["channel_details"]["name"] for consumer in site.api.get("consumers", site.vhost)}

    tab.go("links")
    tab.press("Add shovel")
    tab.submit(Name=MARKUP, Virtual_host=site.vhost, Source_URI=site.uri, Source_queue="q", Destination_URI=site.local_uri, Destination_queue="out")
    before = until(channels)
    expect(tab.rows(MARKUP)).to_contain_text("running")
    expect(tab.main.get_by_role("button", name="Delete")).to_be_in_viewport(ratio=1)
    tab.shoot("shovels")
    tab.destroy("Restart", MARKUP)
    until(lambda: channels() - before)
    site.fill("q", [b"moved"])
    assert site.take_bodies("out", 1) == [b"moved"]


def test_edit_keeps_passwords_and_other_settings(site: Site, tab: Tab) -> None:
    value = shovel(site.uri, site.uri, dest_queue=None, dest_exchange="", dest_exchange_key="old", src_consumer_name="5")
    value |= {"src-uri": [site.uri, f"{site.uri}?heartbeat=7"], "src-consumer-args": {"id": 2**53 + 1, "share": 1.0}}
    site.put("shovel", MARKUP, value)
    site.channel.queue_declare("new")
    tab.go("links")
    tab.press("Edit")
    masked = site.uri.replace(PASSWORD, MASK)
    expect(tab.dialog.get_by_label("Source URI")).to_have_value(f"{masked}\n{masked}?heartbeat=7")
    assert "s3cret" not in tab.page.content()
    tab.shoot("shovel-edit")
    others = tab.dialog.get_by_label("Other settings").input_value().replace("reconnect-delay = 0.1", "src-prefetch-count = 7")
    tab.submit(Destination_key="new", Destination_URI=f"{masked}?heartbeat=9", Other_settings=others)
    del value["reconnect-delay"]
    value |= {"dest-exchange-key": "new", "dest-uri": f"{site.uri}?heartbeat=9", "src-prefetch-count": 7}
    assert json.dumps(stored(site), sort_keys=True) == json.dumps(value, sort_keys=True)
    until(lambda: [consumer["prefetch_count"] for consumer in site.api.get("consumers", site.vhost)] == [7])
    site.fill("q", [b"moved"])
    assert site.take_bodies("new", 1) == [b"moved"]


def test_password_does_not_follow_a_changed_login(cluster: Cluster, site: Site, tab: Tab) -> None:
    site.put("shovel", MARKUP, shovel(site.uri, site.local_uri, dest_queue="out"))
    tab.go("links")
    for old, new in ((f":{site.port}/", f":{cluster.nodes[1].amqp}/"), ("mover", "guest"), ("amqp:", "amqps:"), (MASK, MASK[1:])):
        tab.press("Edit")
        expect_refusal(tab, "Enter the whole password again", Source_URI=site.uri.replace(PASSWORD, MASK).replace(old, new))
        tab.press("Cancel")
    assert stored(site)["src-uri"] == site.uri
    tab.press("Edit")
    tab.submit(Source_URI=(retyped := site.uri.replace(f"mover:{PASSWORD}", "guest:guest")))
    assert stored(site)["src-uri"] == retyped


def test_edit_keeps_a_pause_and_respects_other_changes(site: Site, tab: Tab) -> None:
    value = shovel(site.local_uri, site.local_uri, dest_queue="out")
    site.put("shovel", MARKUP, value)
    tab.go("links")
    tab.press("Pause")
    site.await_shovel(state="paused")
    tab.press("Edit")
    expect_refusal(tab, "ack-mode", Other_settings="ack-mode = never")
    tab.submit(Other_settings="", Destination_queue="new")
    site.await_shovel(state="paused", dest_queue="new")
    tab.press("Resume")
    site.await_shovel(state="running", dest_queue="new")

    tab.press("Edit")
    expect(tab.dialog).to_be_visible()
    site.put("shovel", MARKUP, value)
    expect_refusal(tab, "has changed since you opened it", Destination_queue="stale")
    assert stored(site) == value
    site.api.delete("parameters", "shovel", site.vhost, MARKUP)
    with pytest.raises(ApiError, match="no shovel"):
        site.api.put("shovels", "vhost", site.vhost, MARKUP, body={"value": value})


@pytest.mark.parametrize("action", ["pause", "resume"])
def test_edit_does_not_inherit_the_rights_of_the_author(cluster: Cluster, site: Site, new_tab: Callable[..., Tab], action: str) -> None:
    site.put("shovel", MARKUP, shovel(site.local_uri, site.local_uri, dest_queue="out"))
    site.api.put("shovels", "vhost", site.vhost, MARKUP, action)
    site.api.put("users", "mover", body={"password": PASSWORD, "tags": "monitoring"})
    with pytest.raises(ApiError) as refusal:
        cluster.api(1, "mover", PASSWORD).get("shovels", "vhost", site.vhost, MARKUP)
    assert refusal.value.status == 401

    site.api.put("users", "mover", body={"password": PASSWORD, "tags": "monitoring,policymaker"})
    site.api.put("permissions", site.vhost, "mover", body=EVERYTHING | {"read": "^mine"})
    tab = new_tab().log_in("mover", PASSWORD)
    tab.go("links")
    tab.press("Edit")
    expect_refusal(tab, "'q'", Destination_queue="mine")
    tab.submit(Source_queue="mine-too")
    [exported] = site.api.get("definitions", site.vhost)["parameters"]
    assert "mover" in json.dumps(exported["author"])


def test_dialogs_count_the_messages_that_would_be_discarded(site: Site, tab: Tab) -> None:
    site.channel.queue_declare("full", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    site.api.put("permissions", site.vhost, "mover", body=TEMPORARY_QUEUES)
    site.put("shovel", MARKUP, shovel(site.uri, site.local_uri, src_queue=None, src_exchange="amq.fanout", dest_queue="full"))
    site.await_shovel(state="running")
    for _ in range(4):
        assert site.channel.routed("amq.fanout", "")
    site.await_shovel(forwarded=1, pending=3)
    tab.go("links")
    for verb in "Pause", "Edit", "Restart", "Delete":
        tab.press(verb)
        expect(tab.dialog).to_contain_text("This discards 3 messages")
        tab.press("Cancel")
        expect(tab.dialog).to_have_count(0)
    site.await_shovel(state="running", pending=3)


def test_deleting_a_federated_exchange_or_its_vhost_counts_the_backlog(site: Site, tab: Tab) -> None:
    site.subscribe()
    site.api.put("policies", site.vhost, "full", body={"pattern": "^inbox$", "definition": {"max-length": 1, "overflow": "reject-publish"}})
    site.federate(site.uri, "exchanges", exchange="amq.topic")
    site.await_links("running")
    for _ in range(4):
        assert site.channel.routed("amq.topic", "k")
    until(lambda: site.api.get("link-backlogs", site.vhost)[0]["lost_on_delete"] == 3)
    tab.go("exchanges", site.vhost, "fed")
    tab.press("Delete")
    expect(tab.dialog).to_contain_text("This discards 3 messages")
    tab.press("Cancel")
    tab.go("vhosts")
    tab.page.get_by_role("row").filter(has_text=site.vhost).get_by_role("button", name="Delete").click()
    expect(tab.dialog).to_contain_text("This discards 3 messages")


def test_stuck_shovel_looks_stuck_until_its_destination_has_room(cluster: Cluster, site: Site, tab: Tab) -> None:
    site.channel.queue_declare("short", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    site.fill("q", [b"m"] * 3)
    site.put("shovel", "mover", shovel(site.local_uri, site.local_uri, dest_queue="short"))
    tab.go("links")
    expect(tab.rows("mover").locator(".badge.bad")).to_have_text("stuck")
    expect(tab.rows("mover")).to_contain_text("The destination has refused 2 pending messages for")
    tab.shoot_both("shovel-stuck")
    assert site.await_shovel(state="running")["stuck"].startswith("the destination has refused")
    assert " stuck " in warrenctl(cluster.nodes[1], "shovel", "list").stdout
    assert " running " in warrenctl(cluster.nodes[1], "shovel", "list", "--quiet").stdout
    tab.go("")
    expect(tab.main).to_contain_text(f"The shovel 'mover' in vhost '{site.vhost}' is stuck")

    site.take("short", 3)
    assert "stuck" not in site.await_shovel(forwarded=3, pending=0)
    assert "shovel-stuck" not in [finding["check"] for finding in site.api.get("doctor")["findings"]]
