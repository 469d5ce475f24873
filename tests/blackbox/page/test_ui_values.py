"""Header values, names and keys keep their exact meaning in forms, lists and traces."""

from __future__ import annotations

import json
from pathlib import Path
from urllib.parse import urlencode

import pytest
from playwright.sync_api import expect

from browser import PHONE, Tab
from links import Site

pytestmark = pytest.mark.suite("browser")

LARGE = 2**53 + 1
#: Values as they are typed and shown, with their meaning.
VALUES = {"1": 1, '"1"': "1", "1.5": 1.5, '"true"': "true", "007": "007", str(LARGE): LARGE}


def test_header_values_mean_the_same_everywhere(team: Site, tab: Tab) -> None:
    for number, typed in enumerate(VALUES):
        team.channel.queue_declare(f"q{number}")
        tab.go("queues", team.vhost, f"q{number}")
        tab.press("Bind")
        tab.submit(From_exchange="amq.headers", Arguments=f"n = {typed}")
        expect(tab.rows("amq.headers", tab.card("Bindings")).locator("code")).to_have_text(f"n: {typed}")
    assert [binding["arguments"]["n"] for binding in team.api.get("exchanges", team.vhost, "amq.headers", "bindings", "source")] == list(VALUES.values())

    for number, typed in enumerate(VALUES):
        tab.page.goto(f"{tab.origin}#/topology?" + urlencode({"vhost": team.vhost, "exchange": "amq.headers", "headers": f"n = {typed}"}))
        expect(tab.notice("The message would reach 1 queue").locator("p")).to_have_text(f"q{number}")

    tab.go("exchanges", team.vhost, "amq.headers")
    tab.press("Publish message")
    tab.submit(Payload="quoted", Headers='n = "true"')
    tab.shoot_both("header-bindings")
    tab.go("queues", team.vhost, "q3")
    messages = tab.card("Messages")
    tab.press("Search", messages)
    tab.fill(messages, Header='n = "true"')
    tab.press("Find")
    expect(messages.locator("article dd").last).to_have_text('"true"')


def test_whole_number_in_a_setting_is_an_integer(team: Site, tab: Tab) -> None:
    tab.go("queues")
    tab.press("Add queue")
    tab.submit(Name="q", Virtual_host=team.vhost, Arguments="x-max-length = 1e3")
    assert repr(team.api.get("queues", team.vhost, "q")["arguments"]["x-max-length"]) == "1000"


@pytest.mark.parametrize("key", [".", ".."])
def test_binding_with_a_dot_segment_is_removed(team: Site, tab: Tab, key: str) -> None:
    team.channel.queue_declare("q")
    for bound in (key, "%2E" * len(key)):
        team.channel.queue_bind("q", "amq.direct", bound)
    tab.go("queues", team.vhost, "q")
    tab.destroy("Unbind", "amq.direct", tab.rows("amq.direct").filter(has=tab.page.get_by_text(key, exact=True)))
    assert [binding["routing_key"] for binding in team.api.get("bindings", team.vhost, "e", "amq.direct", "q", "q")] == ["%2E" * len(key)]


def test_surprising_names_get_a_remark(tab: Tab) -> None:
    tab.go("users")
    tab.press("Add user")
    remark = tab.dialog.locator("small")
    tab.fill(tab.dialog, Name="a:b ")
    expect(remark).to_have_text("The spaces at its start or end are part of it. A user with a colon in the name cannot log in to this UI or the HTTP API.")
    tab.shoot_both("name-remark")
    tab.fill(tab.dialog, Name="a b")
    expect(remark).to_be_hidden()


def test_topology_shows_the_matched_key_and_delayed_messages(team: Site, tab: Tab) -> None:
    team.channel.queue_declare("later")
    for key in "abcde":
        team.channel.queue_bind("later", "amq.direct", key)
    assert team.channel.routed("amq.direct", "e", headers={"x-delivery-delay": 3_600_000})
    tab.page.goto(f"{tab.origin}#/topology?vhost={team.vhost}")
    expect(tab.main.locator(".edge text").first).to_have_text("e +4")
    expect(tab.main.locator(".box.queue .note")).to_contain_text("1 message")


def test_long_payloads_and_match_counts_fit(team: Site, tab: Tab) -> None:
    team.channel.queue_declare("q")
    team.channel.queue_bind("q", "amq.topic", "#")
    tab.go("exchanges", team.vhost, "amq.topic")
    tab.press("Watch messages")
    expect(tab.card("Live messages")).to_contain_text("Waiting for messages")
    assert team.channel.routed("amq.topic", "k", b"x" * 500)
    expect(tab.card("Live messages")).to_contain_text("500 bytes")
    tab.shoot_both("watch-long-payload")
    tab.page.set_viewport_size(PHONE)
    expect(tab.card("Bindings from this exchange").locator("[data-title=Matched]")).to_be_visible()


def test_changed_definitions_file_must_be_chosen_again(tab: Tab, tmp_path: Path) -> None:
    file = tmp_path / "shop.json"
    file.write_text(json.dumps({"vhosts": [{"name": "from-file"}]}))
    tab.go("definitions")
    tab.page.get_by_label("Definitions file").set_input_files(file)
    expect(tab.card("Dry run of “shop.json”")).to_be_visible()
    file.write_text("{}")
    tab.press("Import")
    expect(tab.dialog).to_contain_text("“shop.json” has changed or is no longer readable. Choose the file again.")


def test_errors_name_the_controls_of_the_dialog(team: Site, tab: Tab) -> None:
    team.channel.queue_declare("q")
    team.channel.queue_declare("short", arguments={"x-max-length": 1})
    for queue in ("q", "short"):
        team.fill(queue, [b"m"])
    tab.go("queues", team.vhost, "q")
    tab.press("Move messages")
    tab.fill(tab.dialog, Destination_queue="short")
    tab.press("Move messages", tab.dialog)
    expect(tab.dialog.get_by_role("alert")).to_contain_text("make room in the queue, or select “Allow loss”")
    tab.go("users")
    tab.press("Delete", tab.rows("guest"))
    tab.press("Delete", tab.dialog)
    expect(tab.dialog.get_by_role("alert")).to_have_text("no administrator who can log in would remain without 'guest'; create another administrator first")
