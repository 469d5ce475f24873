"""The UI does no more than its dialog showed, and reports what has happened."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import paho.mqtt.publish
import pytest
from playwright.sync_api import Browser, Locator, Route, expect

from browser import MARKUP, Tab
from launcher import Cluster, Node
from links import EVERYTHING, Site, numbered, shovel, until
from targets import HOST, Api

pytestmark = pytest.mark.suite("browser")

ASKS_AGAIN = "affects more than was shown"
HOUR_MS = 3_600_000


@pytest.fixture
def site(cluster: Cluster, api: Api) -> Iterator[Site]:
    """A virtual host with the queues `q` and `other`."""
    site = Site(api, cluster.nodes[0].amqp)
    for queue in ("q", "other"):
        site.channel.queue_declare(queue)
    yield site
    site.close()


def confirm(tab: Tab) -> None:
    tab.dialog.locator("button.primary").click()


def toast(tab: Tab) -> Locator:
    return tab.page.locator(".toasts")


def lengths(site: Site) -> tuple[int, int]:
    return site.counts("q")[0], site.counts("other")[0]


def find(tab: Tab, site: Site, matches: int, **fields: str) -> Locator:
    tab.go("queues", site.vhost, "q")
    card = tab.card("Messages")
    tab.press("Search", card)
    tab.fill(card, **fields)
    tab.press("Find")
    expect(card.locator("article")).to_have_count(matches)
    return card


def test_saving_a_policy_shows_the_present_loss(site: Site, tab: Tab) -> None:
    site.fill("q", numbered(0, 50))
    tab.go("policies")
    tab.press("Add policy")
    tab.fill(tab.dialog, Name="short", Virtual_host=site.vhost, Pattern="^q$", Definition="max-length = 40")
    expect(tab.dialog).to_contain_text("loses 10 of 50")
    for question, loss in (("Press Save again", "loses 210 of 250"), (ASKS_AGAIN, "loses 410 of 450")):
        site.fill("q", numbered(0, 200))
        confirm(tab)
        expect(tab.dialog.get_by_role("alert")).to_contain_text(question)
        expect(tab.dialog).to_contain_text(loss)
        assert site.api.get("policies", site.vhost) == []
    tab.shoot("confirm-policy")
    tab.submit()
    expect(toast(tab)).to_have_text("Saved. That removes about 410 messages.")
    until(lambda: lengths(site) == (40, 0))


@pytest.mark.parametrize(
    ("button", "figure", "result"),
    [
        ("Purge", "ready messages ({})", "That deleted 43 messages."),
        ("Delete", "Its messages ({})", "It held 43 messages."),
        ("Truncate", "deletes {0} of {0} messages", "Deleted 43 messages; 0 left."),
    ],
)
def test_dialog_asks_again_after_a_burst(site: Site, tab: Tab, button: str, figure: str, result: str) -> None:
    site.channel.queue_declare("busy", arguments={"x-queue-type": "stream" if button == "Truncate" else "quorum"})
    tab.go("queues", site.vhost, "busy")
    site.fill("busy", numbered(0, 3))
    tab.press(button)
    if button == "Truncate":
        tab.dialog.get_by_label("All messages").check()
    expect(tab.dialog).to_contain_text(figure.format(3))
    site.fill("busy", numbered(0, 40))
    confirm(tab)
    expect(tab.dialog.get_by_role("alert")).to_contain_text(ASKS_AGAIN)
    expect(tab.dialog).to_contain_text(figure.format(43))
    assert site.api.get("queues", site.vhost, "busy")["messages"] == 43
    tab.submit()
    expect(toast(tab)).to_contain_text(result)


def test_steady_traffic_does_not_prevent_a_purge(site: Site, tab: Tab) -> None:
    def publish_first(route: Route) -> None:
        site.fill("q", numbered(0, 10))
        route.continue_()

    tab.go("queues", site.vhost, "q")
    tab.fill(tab.page.locator("aside"), Refresh_interval="Do not refresh")
    tab.page.route(re.compile(rf"/api/queues/{site.vhost}/q$"), publish_first)
    tab.destroy("Purge", "q")
    expect(toast(tab)).to_contain_text("Done: purge")


def test_cancelling_during_the_recount_changes_nothing(site: Site, tab: Tab) -> None:
    site.fill("q", numbered(0, 3))
    tab.go("queues", site.vhost, "q")
    tab.fill(tab.page.locator("aside"), Refresh_interval="Do not refresh")
    tab.press("Purge")
    expect(tab.dialog).to_contain_text("ready messages (3)")
    held: list[Route] = []
    tab.page.route(re.compile(rf"/api/queues/{site.vhost}/q$"), lambda route: held.append(route), times=1)
    with tab.page.expect_request(re.compile("/q$")):
        confirm(tab)
    tab.press("Cancel")
    with tab.page.expect_request_finished(lambda request: request.url.endswith("/q")):
        held[0].continue_()
    tab.press("Get messages")
    expect(tab.card("Messages").locator("article")).to_have_count(3)
    assert lengths(site) == (3, 0)


@pytest.mark.parametrize(("button", "result", "moved"), [("Move matches", "Moved", 3), ("Delete matches", "Deleted", 0)])
def test_age_refers_to_the_time_of_the_search(site: Site, tab: Tab, button: str, result: str, moved: int) -> None:
    def await_old(count: int) -> None:
        body = {"min_age_ms": 1000, "dry_run": True}
        until(lambda: site.api.post("queues", site.vhost, "q", "messages", "delete", body=body)["messages"] == count)

    site.fill("q", [b"old"] * 3)
    await_old(3)
    find(tab, site, 3, **{"Older than (s)": "1"})
    site.fill("q", [b"new"] * 20)
    await_old(23)
    tab.press(button)
    expect(tab.dialog).to_contain_text(re.compile(r"Older than1 s at .*\D3 messages"))
    tab.submit(**({"Destination_queue": "other"} if moved else {}))
    expect(toast(tab)).to_have_text(f"{result} 3 messages.")
    assert (site.channel.bodies("q"), site.channel.bodies("other")) == ([b"new"] * 20, [b"old"] * moved)


def test_match_dialog_shows_the_submitted_conditions_and_all_matches(site: Site, tab: Tab) -> None:
    site.fill("q", [f"bad {MARKUP}".encode()] * 25 + [b"good"] * 5)
    card = find(tab, site, 10, Body_contains=MARKUP)
    tab.fill(card, Body_contains="good")
    tab.press("Move matches")
    expect(tab.dialog.locator("dd")).to_have_text([MARKUP])
    expect(tab.dialog).to_contain_text(re.compile("You have edited the form.*This moves 25 messages"))
    tab.shoot("confirm-matches")
    tab.press("Cancel")

    tab.press("Delete matches")
    expect(tab.dialog).to_contain_text("25 messages will be permanently deleted")
    site.fill("q", [MARKUP.encode()] * 10)
    confirm(tab)
    expect(tab.dialog).to_contain_text(re.compile(f"35 messages will be permanently deleted.*{ASKS_AGAIN}"))
    tab.press("Cancel")

    tab.fill(card, Body_contains="")
    tab.press("Find")
    expect(card.get_by_role("button", name="matches")).to_have_text(["Move matches", "Next matches"])
    tab.press("Move matches")
    expect(tab.dialog).to_contain_text(re.compile("has no conditions.*This moves 40 messages"))
    assert lengths(site) == (40, 0)


def test_move_counts_the_messages_that_its_destination_drops(site: Site, tab: Tab) -> None:
    site.channel.queue_declare("short", arguments={"x-max-length": 2})
    site.fill("q", numbered(0, 7))
    tab.go("queues", site.vhost, "q")
    tab.press("Move messages")
    tab.fill(tab.dialog, Destination_queue="short")
    tab.dialog.get_by_label("Allow loss").check()
    expect(tab.dialog).to_contain_text("“short” is full, and will drop about 5 messages")
    tab.submit()
    expect(toast(tab)).to_have_text("Moved 7 messages. “short” dropped about 5 messages.")


def test_deleting_retained_messages_counts_all_matches(chromium: Browser, tmp_path: Path) -> None:
    def retain(*topics: str) -> None:
        messages: list[Any] = [{"topic": topic, "payload": "x", "qos": 1, "retain": True} for topic in topics]
        paho.mqtt.publish.multiple(messages, HOST, node.mqtt, auth={"username": "guest", "password": "guest"})

    with Node(tmp_path, protocols=True) as node, chromium.new_context() as context:
        retain("kept", *(f"sensors/{number}" for number in range(25)))
        tab = Tab(context.new_page(), node.http).log_in()
        tab.go("retained")
        expect(tab.main.locator("article").first.locator(".badge").first).to_have_text("QoS 1")
        expect(tab.main).not_to_contain_text("AMQP 1.0")
        tab.fill(tab.main, Filter="sensors/#")
        tab.press("Delete matching")
        expect(tab.dialog).to_contain_text(re.compile("“sensors/#”.*25 retained messages will"))
        retain(*(f"sensors/new/{number}" for number in range(5)))
        confirm(tab)
        expect(tab.dialog).to_contain_text(re.compile(f"30 retained messages will.*{ASKS_AGAIN}"))
        assert node.api().get("retained", "/")["total"] == 31
        tab.submit()
        expect(toast(tab)).to_have_text("Deleted 30 retained messages.")
        assert [message["topic"] for message in node.api().get("retained", "/")["messages"]] == ["kept"]
        assert not tab.faults


def test_deleting_a_vhost_counts_its_present_messages(site: Site, tab: Tab) -> None:
    site.channel.queue_declare("parks", arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "missing"})
    tab.go("vhosts")
    tab.fill(tab.page.locator("aside"), Refresh_interval="Do not refresh")
    site.fill("q", numbered(0, 40))
    site.fill("parks", [b"parked"])
    site.channel.publish_confirmed("", "other", b"delayed", headers={"x-delivery-delay": HOUR_MS})
    until(lambda: site.api.get("queues", site.vhost, "parks")["messages_parked"] == 1)
    # An administrator needs no permissions to delete a virtual host.
    site.api.delete("permissions", site.vhost, "guest")
    tab.press("Delete", tab.rows(site.vhost))
    expect(tab.dialog).to_contain_text("queues (3), messages (42)")
    tab.shoot("confirm-vhost")
    tab.submit()
    expect(toast(tab)).to_contain_text("It held 42 messages in 3 queues.")
    site.api.put("vhosts", site.vhost)


def test_closing_a_connection_counts_its_temporary_queues(site: Site, tab: Tab) -> None:
    site.channel.queue_declare("private", durable=False, exclusive=True)
    site.channel.queue_declare("subscription", auto_delete=True)
    site.channel.queue_declare("unconsumed", auto_delete=True)
    for queue in ("private", "subscription", "unconsumed", "q"):
        site.fill(queue, numbered(0, 2))
    site.channel.consume("subscription")
    [connection] = site.api.get("vhosts", site.vhost, "connections")
    tab.go("connections", connection["name"])
    tab.press("Close")
    expect(tab.dialog).to_contain_text("This deletes 2 temporary queues with 4 messages.")
    tab.submit()
    until(lambda: [queue["name"] for queue in site.api.get("queues", site.vhost)] == ["other", "q", "unconsumed"])


def test_closing_a_connection_of_a_shovel_spares_the_others(site: Site, tab: Tab) -> None:
    def connections() -> list[dict[str, Any]]:
        return [row for row in site.api.get("vhosts", site.vhost, "connections") if "(direct)" in row["name"]]

    for number in range(6):
        site.put("shovel", f"s{number}", shovel(site.local_uri, site.local_uri, dest_queue="other"))
    until(lambda: [row["state"] for row in site.shovels()] == ["running"] * 6)
    before = connections()
    assert len({row["node"] for row in before}) > 1
    assert len({row["name"] for row in before}) == len(before)
    chosen = max(before, key=lambda row: row["node"])
    tab.go("connections", chosen["name"])
    expect(tab.card("Details")).to_contain_text(chosen["node"])
    tab.destroy("Close", chosen["name"])
    until(lambda: chosen["name"] not in [row["name"] for row in connections()])
    others = {row["name"] for row in before if row["user_provided_name"] != chosen["user_provided_name"]}
    assert len(others) >= len(before) - 2
    assert others <= {row["name"] for row in connections()}


def test_shovel_form_refuses_a_uri_without_its_virtual_host(site: Site, tab: Tab) -> None:
    tab.go("links")
    tab.press("Add shovel")
    tab.fill(tab.dialog, Name="s", Virtual_host=site.vhost, Source_queue="q", Destination_queue="other")
    for end, source, destination in (("source", "amqp://", "amqp://"), ("destination", site.local_uri, "amqp://guest@/?heartbeat=5")):
        tab.fill(tab.dialog, Source_URI=source, Destination_URI=destination)
        confirm(tab)
        expect(tab.dialog.get_by_role("alert")).to_contain_text(re.compile(f"The {end} URI .*{site.local_uri} .*amqp:///%2F"))
    assert site.shovels() == []
    tab.submit(Destination_URI="amqp:///%2F", Destination_queue="", Destination_exchange="amq.fanout")
    expect(tab.rows(site.vhost).locator("[data-title=From] div")).to_have_text(f"q in {site.vhost}")
    expect(tab.rows(site.vhost).locator("[data-title=To] div")).to_have_text("amq.fanout in /")
    tab.press("Edit", tab.rows(site.vhost))
    tab.fill(tab.dialog, Source_URI="amqp://")
    confirm(tab)
    expect(tab.dialog.get_by_role("alert")).to_contain_text("The source URI has no virtual host")


@pytest.fixture
def ann(site: Site) -> Iterator[dict[str, str]]:
    """Creates the user `ann`, and returns her permissions."""
    narrow = {"configure": "", "write": "^w", "read": "^r"}
    site.api.put("users", "ann", body={"password": "first", "tags": "management"})
    site.api.put("permissions", site.vhost, "ann", body=narrow)
    yield narrow
    site.api.delete("users", "ann")


def test_setting_permissions_starts_from_the_present_ones(site: Site, ann: dict[str, str], tab: Tab) -> None:
    tab.go("permissions")
    tab.press("Set", tab.card("Current permissions"))
    tab.fill(tab.dialog, User="ann", Virtual_host=site.vhost)
    expect(tab.dialog.get_by_label("Write regexp")).to_have_value("^w")
    tab.shoot("confirm-permissions")
    tab.submit(Read_regexp=".*")
    assert (ann | {"read": ".*"}).items() <= site.api.get("permissions", site.vhost, "ann").items()

    # Enter submits the form before it has loaded the present values.
    tab.press("Set", tab.card("Current permissions"))
    tab.fill(tab.dialog, Virtual_host=site.vhost)
    expect(tab.dialog.locator("button.primary")).to_be_enabled()
    tab.fill(tab.dialog, User="ann")
    tab.page.keyboard.press("Enter")
    expect(tab.dialog).to_have_count(0)
    assert (ann | {"read": ".*"}).items() <= site.api.get("permissions", site.vhost, "ann").items()


def test_hidden_login_of_a_shovel_is_typed_again(site: Site, ann: dict[str, str], new_tab: Callable[..., Tab]) -> None:
    site.api.put("users", "ann", body={"password": "first", "tags": "monitoring,policymaker"})
    site.api.put("permissions", site.vhost, "ann", body=EVERYTHING)
    site.put("shovel", "s", shovel(f"amqp://guest:guest@/{site.vhost}", site.local_uri, dest_queue="other"))
    tab = new_tab().log_in("ann", "first")
    tab.go("links")
    tab.press("Edit", tab.rows(site.vhost))
    expect(tab.dialog).to_contain_text("Another user wrote this shovel")
    tab.fill(tab.dialog, Destination_queue="new")
    confirm(tab)
    expect(tab.dialog.get_by_role("alert")).to_contain_text("enter the login")
    tab.submit(Source_URI=(retyped := f"amqp://ann:first@/{site.vhost}"))
    assert site.api.get("parameters", "shovel", site.vhost, "s")["value"]["src-uri"] == retyped


@pytest.mark.parametrize("change", ["password", "deletion"])
def test_ended_session_stays_ended(site: Site, ann: dict[str, str], new_tab: Callable[..., Tab], change: str) -> None:
    tab = new_tab().log_in("ann", "first")
    # An open page would discard its token as soon as the session ends.
    tab.page.goto("about:blank")
    user = site.api.get("users", "ann")
    if change == "password":
        site.api.put("users", "ann", body={"password": "second", "tags": "management"})
    else:
        site.api.delete("users", "ann")
    site.api.put("users", "ann", body={key: user[key] for key in ("password_hash", "hashing_algorithm", "tags")})
    tab.page.goto(tab.origin)
    expect(tab.page.get_by_label("Username")).to_be_visible()
    tab.log_in("ann", "first")


def test_partly_accepted_publish_names_the_queues(site: Site, tab: Tab) -> None:
    site.channel.queue_declare("full", arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
    for queue in ("q", "other", "full"):
        site.channel.queue_bind(queue, "amq.fanout")
    tab.go("exchanges", site.vhost, "amq.fanout")
    tab.press("Publish message")
    confirm(tab)
    expect(tab.dialog.get_by_role("alert")).to_contain_text("accepted by queues 'other', 'q', but not by queue 'full'")
    assert lengths(site) == (1, 1)


def test_import_counts_imported_and_skipped_entries(site: Site, tab: Tab) -> None:
    def choose(*queues: str) -> None:
        rows = [{"vhost": site.vhost, "name": name, "durable": True, "arguments": {"x-max-length": 5}} for name in queues]
        file = {"name": f"{len(queues)}.json", "mimeType": "application/json", "buffer": json.dumps({"queues": rows}).encode()}
        tab.main.get_by_label("Definitions file").set_input_files(file)
        expect(tab.main).to_contain_text(f"Dry run of “{file['name']}”")

    tab.go("definitions")
    choose("q", "other")
    expect(tab.main).to_contain_text("Nothing can be imported: the file has 2 definitions")
    tab.destroy("Import", "2.json")
    expect(toast(tab)).to_have_text("Imported 0 of 2 definitions: 0 new, 0 changed, 0 unchanged, 2 skipped.")
    choose("q", "other", "new")
    tab.destroy("Import", "3.json")
    expect(toast(tab)).to_have_text("Imported 1 of 3 definitions: 1 new, 0 changed, 0 unchanged, 2 skipped.")


def test_move_that_stops_halfway_refreshes_the_list(site: Site, tab: Tab) -> None:
    site.channel.queue_declare("short", arguments={"x-max-length": 2})
    site.fill("q", numbered(0, 5))
    tab.go("queues", site.vhost, "q")
    tab.press("Get messages")
    tab.press("Move messages")
    tab.fill(tab.dialog, Destination_queue="short")
    confirm(tab)
    expect(tab.dialog).to_contain_text(re.compile("This moves 3 messages.*stopped after 2 messages"))
    expect(tab.main.locator("article pre")).to_have_text(["2", "3", "4"])


@pytest.mark.parametrize("loss", [lambda route: route.abort(), lambda route: route.fulfill(status=504)], ids=["reset", "proxy"])
def test_move_without_a_response_has_an_unknown_outcome(site: Site, tab: Tab, loss: Callable[[Route], None]) -> None:
    def lose_response(route: Route) -> None:
        route.fetch()
        loss(route)

    site.fill("q", numbered(0, 3))
    tab.go("queues", site.vhost, "q")
    tab.press("Get messages")
    tab.page.route(re.compile("/move$"), lose_response)
    tab.press("Move messages")
    tab.fill(tab.dialog, Destination_queue="other", Count="2")
    confirm(tab)
    expect(tab.dialog.get_by_role("alert")).to_contain_text("The outcome is unknown")
    expect(tab.main.locator("article pre")).to_have_text(["2"])
    assert lengths(site) == (1, 2)
