"""Each view and each action of the web page, on a cluster with traffic. The API is the witness of what a button did."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import statistics
from pathlib import Path

import pika
import pytest
from playwright.sync_api import Error, expect

import shop
from browser import MARKUP
from targets import ApiError, eventually

pytestmark = [pytest.mark.suite("browser"), pytest.mark.alone("a browser takes a whole processor")]

#: Names of screenshots, the addresses of their views, and a text that each must show.
VIEWS = {
    "overview": ([""], "shipping.express"), "queues": (["queues"], MARKUP),
    "queue": (["queues", "/", "billing"], re.compile(r"Acknowledged[\d.]+ per second.*billing-worker")),
    "exchanges": (["exchanges"], "amq.default"), "exchange": (["exchanges", "/", "notify"], MARKUP), "topology": (["topology"], "10 of 10 bindings"),
    "doctor": (["doctor"], "default-credentials"), "nodes": (["nodes"], "3 of 3 nodes running"), "node": (["nodes", "node2"], "File descriptors"),
    "consumers": (["consumers"], "billing-worker"),
    "ring": (["ring"], "node3"), "connections": (["connections"], MARKUP), "channels": (["channels"], "(1)"), "policies": (["policies"], "catch-all"),
    "links": (["links"], "Federation upstreams"), "limits": (["limits"], "No limits"), "vhosts": (["vhosts"], "1 virtual host"), "users": (["users"], "administrator"),
    "permissions": (["permissions"], ".*"), "definitions": (["definitions"], "dry run"), "log": (["log"], "INFO"),
    "retained": (["retained"], "No retained message"), "top": (["top"], "Total: "),
}
#: The shop's messages a second. Of the five of a round, three reach three queues with consumers, and two reach two.
RATES = {"publish": shop.A_SECOND, "deliver": shop.A_SECOND * (3 * 3 + 2 * 2) / 5}


@pytest.fixture(scope="module", autouse=True)
def traffic(cluster):
    with shop.running(cluster):
        yield


@pytest.fixture
def log_in_as(cluster, api, tab):
    """Gives the tab to a user with one tag and all permissions in the shop; the API as that user."""

    def log_in(tag):
        api.put("users", "tagged", body={"password": "p", "tags": tag})
        api.put("permissions", "/", "tagged", body={"configure": ".*", "write": ".*", "read": ".*"})
        tab.press("Log out")
        tab.log_in("tagged", "p")
        return cluster.api(1, "tagged", "p")

    yield log_in
    api.delete("users", "tagged")


def status(api, *path, method="GET", body=None):
    try:
        return api.request(method, *path, body=body)[0]
    except ApiError as error:
        return error.status


def test_a_login_holds_on_every_node_until_it_ends(cluster, api, new_tab):
    api.put("users", "zoë", body={"password": "sécret:1", "tags": "management"})
    tab = new_tab()
    tab.fill(tab.page.locator("form"), Username="zoë", Password="wrong")
    tab.press("Login")
    expect(tab.page.get_by_role("alert")).to_contain_text("Login failed")
    tab.shoot("login")
    tab.log_in("zoë", "sécret:1").page.reload()
    expect(tab.main).to_contain_text("You have no access to any virtual host")
    kept = tab.page.evaluate("({...localStorage, ...sessionStorage})")
    assert list(kept) == ["warren.token"] and not tab.page.context.cookies()
    elsewhere = cluster.api(3)
    elsewhere.authorization = f"Bearer {kept['warren.token']}"
    assert elsewhere.get("whoami")["name"] == "zoë"
    tab.press("Log out")
    expect(tab.page.locator("h1")).to_have_text("Log in to Warren")
    assert status(elsewhere, "whoami") == 401
    tab.log_in("zoë", "sécret:1")
    api.delete("users", "zoë")
    expect(tab.page.locator("form")).to_contain_text("Your session has ended")


@pytest.mark.suite("standard")
def test_the_browser_refuses_markup_from_text(new_tab):
    tab = new_tab()
    policy = tab.page.reload().headers["content-security-policy"]
    assert "default-src 'none'; script-src 'self';" in policy and "unsafe" not in policy
    with pytest.raises(Error, match="TrustedHTML"):
        tab.page.evaluate("document.body.innerHTML = '<b>x</b>'")
    tab.page.close()
    tab.faults.clear()


def test_buttons_follow_permissions(cluster, api, new_tab):
    api.put("users", "reader", body={"password": "p", "tags": "management"})
    api.put("permissions", "/", "reader", body={"configure": "", "write": "", "read": "(?i)^REFUNDS$"})
    tab = new_tab().log_in("reader", "p")
    assert {"Ring", "Users", "Permissions", "Definitions", "Log"} & set(tab.page.locator("nav a").all_inner_texts()) == {"Definitions"}
    for address in (["queues"], ["queues", "/", "billing"], ["exchanges"], ["exchanges", "/", "orders"], ["policies"], ["limits"], ["vhosts"]):
        tab.go(*address)
        expect(tab.main.locator("button:not(th *, :text-is('Columns'))")).to_have_count(0)
    tab.go("queues", "/", "refunds")
    expect(tab.main.locator("button.danger")).to_have_text(["Purge"])
    reader = cluster.api(1)
    reader.authorization = "Bearer " + tab.page.evaluate("localStorage['warren.token']")
    assert [status(reader, "queues", "/", name, "contents", method="DELETE") for name in ("refunds", "billing")] == [204, 401]
    api.delete("users", "reader")


def test_a_policymaker_makes_policies_but_no_operator_policies(api, tab, log_in_as):
    policymaker = log_in_as("policymaker")
    tab.go("policies")
    expect(tab.main.get_by_role("button", name="Add")).to_have_text(["Add policy"])
    tab.press("Add policy")
    tab.submit(Name="mine", Pattern="^nothing$", Definition="max-length = 1")
    policy = api.get("policies", "/", "mine")
    assert status(policymaker, "operator-policies", "/", "mine", method="PUT", body=policy) == 401
    tab.destroy("Delete", "mine", tab.rows("mine"))


def test_a_monitor_sees_the_ring_and_all_connections_but_closes_only_its_own(cluster, tab, log_in_as):
    monitor = log_in_as("monitoring")
    sections = set(tab.page.locator("nav a").all_inner_texts())
    assert sections & {"Ring", "Users", "Permissions", "Definitions", "Log"} == {"Ring", "Definitions"}
    tab.go("ring")
    expect(tab.main).to_contain_text("node3")
    with pika.BlockingConnection(pika.ConnectionParameters(*cluster.amqp(1), credentials=pika.PlainCredentials("tagged", "p"))):
        for row, user, buttons in (("tagged", "tagged", 1), (MARKUP, "guest", 0)):
            tab.go("connections")
            tab.rows(row).get_by_role("link").click()
            expect(tab.main).to_contain_text(f"Connection of {user}")
            expect(tab.main.get_by_role("button", name="Close")).to_have_count(buttons)
    assert status(monitor, "connections", tab.main.locator("h1").inner_text(), method="DELETE") == 401
    assert status(monitor, "users") == 401


@pytest.mark.suite("standard")
def test_a_queue_and_an_exchange_from_declaration_to_deletion(api, vhost, tab):
    tab.go("queues")
    tab.press("Add queue")
    tab.submit(Name=MARKUP, Virtual_host=vhost, Type="quorum", Arguments="x-max-length = 7")
    assert api.get("queues", vhost, MARKUP)["arguments"] == {"x-queue-type": "quorum", "x-max-length": 7}
    tab.go("exchanges")
    tab.press("Add exchange")
    assert sorted(tab.dialog.get_by_label("Type").locator("option").all_inner_texts()) == [kind["name"] for kind in api.get("overview")["exchange_types"]]
    tab.submit(Name=MARKUP, Virtual_host=vhost)
    tab.main.get_by_role("link", name=MARKUP).click()
    tab.press("Bind", tab.card("Bindings from this exchange"))
    tab.submit(To=MARKUP, Routing_key=MARKUP)
    tab.press("Publish message")
    tab.press("Publish message", tab.dialog)
    expect(tab.dialog).to_contain_text("not routed to any queue")
    expect(tab.dialog.locator("button.primary")).to_be_focused()
    tab.submit(Routing_key=MARKUP, Payload="hello", Headers="id = 9007199254740993", Properties="message_id = 12")
    [message] = api.post("queues", vhost, MARKUP, "get", body={"count": 9, "ackmode": "ack_requeue_true", "encoding": "auto"})
    assert (message["payload"], message["properties"]) == ("hello", {"delivery_mode": 2, "message_id": "12", "headers": {"id": 9007199254740993}})
    tab.destroy("Unbind", MARKUP)
    assert api.get("exchanges", vhost, MARKUP, "bindings", "source") == []
    tab.destroy("Delete", MARKUP)
    assert status(api, "exchanges", vhost, MARKUP) == 404
    tab.go("queues", vhost, MARKUP)
    tab.press("Delete")
    tab.shoot("delete")
    tab.page.keyboard.press("Enter")
    expect(tab.dialog).to_have_count(0)
    assert api.get("queues", vhost, MARKUP)["messages"] == 1, "a stray Enter cancels"
    tab.destroy("Purge", MARKUP)
    eventually(lambda: api.get("queues", vhost, MARKUP)["messages"] == 0, 30)
    tab.destroy("Delete", MARKUP)
    assert status(api, "queues", vhost, MARKUP) == 404


def take(api, vhost, queue, ackmode):
    return eventually(lambda: api.post("queues", vhost, queue, "get", body={"count": 1, "ackmode": ackmode, "encoding": "auto"}), 30)[0]


def holds(api, vhost, queue, **fields):
    eventually(lambda: fields.items() <= api.get("queues", vhost, queue).items(), 30, f"{queue} has {fields}")


def test_messages_are_looked_at_returned_and_moved(api, vhost, tab):
    api.put("queues", vhost, "dead", body={"durable": True})
    api.put("queues", vhost, "work", body={"durable": True, "arguments": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead", "x-max-length": 500}})
    api.put("policies", vhost, "hour", body={"pattern": "work", "definition": {"message-ttl": 3_600_000}})
    api.put("operator-policies", vhost, "cap", body={"pattern": "work", "definition": {"max-length": 99}})
    tab.go("queues", vhost, "work")
    for rule, source in (("dead-letter-routing-key dead", "argument"), ("message-ttl 3600000", "policy hour"), ("max-length 99", "operator policy cap")):
        expect(tab.rows(rule).locator("td").last).to_have_text(source)
    expect(tab.rows("message-ttl").locator("small")).to_have_text("1 h")
    expect(tab.card("Details")).to_contain_text("x-max-length: 500")
    tab.press("Publish message")
    tab.submit(Payload=MARKUP, Headers=f"note = {MARKUP}\nid = 9007199254740993")
    expect(tab.card("Details")).to_contain_text(re.compile(r"Oldest message\d.*sent to amq.default with routing key dead"))
    tab.press("Pause")
    holds(api, vhost, "work", paused=True, messages=1)
    expect(tab.notice("The queue is paused")).to_be_visible()
    tab.press("Get messages")
    expect(tab.card("Messages").locator("pre")).to_have_text(MARKUP)
    expect(tab.card("Messages")).to_contain_text("9007199254740993")
    expect(tab.card("Messages")).to_contain_text(re.compile(r"\d m?s old"))
    assert tab.card("Messages").locator("pre").bounding_box()["height"] < 40, "a payload of one line takes one line"
    tab.shoot("queue-messages")
    tab.press("Resume")
    assert not take(api, vhost, "work", "reject_requeue_false")["redelivered"], "a look leaves no mark"
    holds(api, vhost, "dead", messages=1)
    tab.go("queues", vhost, "dead")
    tab.press("Return dead letters")
    expect(tab.dialog.locator("td")).to_have_text(["work", "1"])
    holds(api, vhost, "dead", messages=1)
    tab.submit()
    holds(api, vhost, "work", messages_ready=1)
    holds(api, vhost, "dead", messages=0)
    tab.go("queues", vhost, "work")
    tab.press("Move messages")
    tab.submit(Destination_queue="dead", Count="1")
    holds(api, vhost, "dead", messages=1)


def test_parked_messages_are_told_of_and_dealt_with(api, vhost, tab):
    api.put("queues", vhost, "other", body={"durable": True})
    api.put("queues", vhost, "work", body={"durable": True, "arguments": {"x-dead-letter-exchange": "amq.direct"}})
    for _ in range(2):
        api.post("exchanges", vhost, "amq.default", "publish", body={"routing_key": "work", "properties": {}, "payload": "p", "payload_encoding": "string"})

    def park_one():
        take(api, vhost, "work", "reject_requeue_false")
        holds(api, vhost, "work", messages_parked=1)
        tab.page.reload()

    park_one()
    tab.go("doctor")
    tab.main.locator(".notice", has_text="1 parked message").get_by_role("link", name="work").click()
    parked = tab.card("Parked messages")
    tab.press("Get messages", parked)
    expect(parked).to_contain_text("rejected")
    tab.press("Return to the queue")
    holds(api, vhost, "work", messages_parked=0, messages_ready=2)
    park_one()
    tab.press("Move messages", parked)
    tab.submit(Destination_queue="other")
    holds(api, vhost, "other", messages=1)
    park_one()
    tab.destroy("Discard", "1 parked message of queue “work”")
    holds(api, vhost, "work", messages_parked=0, messages_ready=0)


def test_queues_are_found_and_sorted_by_keyboard(tab):
    tab.go("queues")
    tab.page.keyboard.type("/ship")
    names = tab.rows().get_by_role("link")
    expect(names).to_have_text(["shipping.express", "shipping.standard"])
    expect(tab.main.get_by_role("searchbox")).to_be_focused()
    tab.page.keyboard.press("Tab")
    expect(tab.main.get_by_role("button", name="Columns")).to_be_focused()
    tab.page.keyboard.press("Tab")
    for order in ("ascending", "descending"):
        tab.page.keyboard.press("Enter")
        expect(tab.main.locator("th").first).to_have_attribute("aria-sort", order)
    tab.page.reload()
    expect(names).to_have_text(["shipping.standard", "shipping.express"])
    names.first.press("Enter")
    expect(tab.main.locator("h1")).to_have_text("shipping.standard")


def test_a_list_has_no_dead_end(api, vhost, tab):
    api.post("definitions", vhost, body=shop.definitions({"fan": "direct"}, [("fan", "q", f"key-{n:02}", {}) for n in range(21)]))
    tab.go("exchanges", vhost, "fan")
    tab.press("q")  # Opens the group of the 21 bindings.
    for turn, rows in (("Next page", 1), ("Previous page", 20), ("Next page", 1)):
        tab.press(turn)
        expect(tab.rows()).to_have_count(rows)
    tab.destroy("Unbind", "fan")
    expect(tab.rows()).to_have_count(20)
    tab.page.goto(tab.origin + "#/queues?name=^(bill")
    expect(tab.main).to_contain_text("not a valid regular expression")
    tab.fill(tab.main, Filter_queues="^(bill|mail)")
    expect(tab.rows().get_by_role("link")).to_have_text(["billing", "mail"])


def test_what_others_add_and_delete_meanwhile_is_told_of(api, tab, vhost):
    api.put("queues", vhost, "mail", body={"durable": True})
    tab.go("queues")
    expect(tab.rows("mail").locator("td:nth-child(2)")).to_have_text(["/", vhost])
    expect(tab.page.get_by_label("Virtual host")).to_contain_text(vhost)
    tab.go("queues", vhost, "mail")
    tab.page.route("**/pause", lambda route: api.delete("queues", vhost, "mail") and route.continue_())
    tab.press("Pause")
    expect(tab.page.get_by_role("status")).to_contain_text("Failed: no queue 'mail'")
    tab.page.reload()
    tab.main.get_by_role("link", name="Back to the list").click()
    expect(tab.main.locator("h1")).to_have_text("Queues")


def test_every_node_knows_the_lag_of_replicas(cluster, tab):
    tab.go("queues", "/", "refunds")
    expect(tab.rows(within=tab.card("Replicas"))).to_have_text([re.compile(r"(leader|follower)\d+$")] * 3)
    for node in cluster.all():
        eventually(lambda: len(cluster.api(node).get("queues", "quorum", "/", "refunds", "status")["lags"]) == 3, 30)


def test_the_way_of_a_message_lights_up(tab):
    tab.go("topology")
    lit = tab.main.locator(".box.queue.lit title")
    tab.fill(tab.main, Exchange="orders", Routing_key="order.paid.eu", Headers="speed = express")
    expect(lit).to_have_text(["audit", "billing", "shipping.express"])
    expect(tab.rows("refunds")).to_contain_text("word 2 ('refund') does not match the routing key")
    tab.shoot("topology-traced")
    tab.fill(tab.main, Headers='speed = "standard"')
    expect(lit).to_have_text(["audit", "billing", "shipping.standard"])
    tab.fill(tab.main, Headers='speed = "5"')
    expect(lit).to_have_text(["audit", "billing"])
    tab.fill(tab.main, Routing_key="typo", Headers="")
    expect(lit).to_have_text(["lost-and-found"])

    def width(edge):
        return float(tab.main.locator(".edge", has_text=edge).locator("path").get_attribute("stroke-width"))

    eventually(lambda: width("orders → billing") > width("notify → mail") > width("orders → refunds"), 30)


def test_a_thousand_bindings_and_a_cycle_stay_readable(api, vhost, tab):
    bindings = [("devices", f"device-{n}", f"id.{n}", {}) for n in range(1000)] + [("devices", "echo", "echo", {}), ("echo", "devices", "", {})]
    api.post("definitions", vhost, body=shop.definitions({"devices": "direct", "echo": "fanout"}, bindings))
    tab.fill(tab.page.locator("aside"), Virtual_host=vhost)
    tab.go("topology")
    expect(tab.main).to_contain_text("7 of 1,002 bindings shown")
    tab.fill(tab.main, Exchange="devices", Routing_key="id.777")
    expect(tab.main.locator(".box.queue.lit title")).to_have_text(["device-777"])
    tab.shoot("topology-folded")
    tab.main.locator(".box.fold", has_text="995 more").press("Enter")
    expect(tab.main).to_contain_text("41 of 1,002 bindings shown")
    expect(tab.main.locator(".box.fold")).to_be_focused()
    tab.page.keyboard.press("Enter")
    expect(tab.main).to_contain_text("7 of 1,002 bindings shown")
    tab.fill(tab.main, Exchange="", Filter_by_name_or_key="ID.555")
    expect(tab.main.locator(".box.queue title")).to_have_text(["device-555"])
    api.post("bindings", vhost, "e", "amq.headers", "q", "device-1", body={"arguments": {"x-match": "all", "speed": "express"}})
    tab.fill(tab.main, Filter_by_name_or_key="speed")
    expect(tab.main.locator(".edge text")).to_have_text(['speed="express"'])


def test_of_many_exchanges_the_quieter_are_left_out_and_counted(api, vhost, tab):
    names = [f"x{n:02}" for n in range(43)]
    api.post("definitions", vhost, body=shop.definitions(dict.fromkeys(names, "fanout"), [(name, "q", "", {}) for name in names]))
    tab.fill(tab.page.locator("aside"), Virtual_host=vhost)
    tab.go("topology")
    drawn, told = tab.main.locator(".box.exchange title"), tab.main.get_by_text("bindings shown")
    expect(told).to_have_text("21 of 43 bindings shown; 3 less active exchanges hidden")
    expect(drawn).to_have_count(21)
    collapsed = tab.main.get_by_role("group", name="Collapsed exchanges").locator("strong")
    quiet, busy, _ = set(names) - set(drawn.all_text_contents() + collapsed.all_text_contents())

    def is_drawn_with_traffic():
        api.post("exchanges", vhost, busy, "publish", body={"routing_key": "", "properties": {}, "payload": "p", "payload_encoding": "string"})
        tab.refresh()
        return busy in drawn.all_text_contents()

    eventually(is_drawn_with_traffic, 30)
    tab.fill(tab.main, Filter_by_name_or_key=quiet)
    expect(drawn).to_have_text([quiet])
    expect(told).to_have_text("1 of 43 bindings shown")


@pytest.mark.parametrize("noun, route, outlook", [("policy", "policies", "billing: “bounded” takes precedence"), ("operator policy", "operator-policies", "billing")])
def test_a_policy_shows_its_matches_before_it_is_saved(api, tab, noun, route, outlook):
    tab.go("policies")
    tab.press(f"Add {noun}")
    tab.fill(tab.dialog, Name=MARKUP, Pattern="(")
    expect(tab.dialog).to_contain_text("not a valid regular expression")
    tab.fill(tab.dialog, Pattern="ing", Definition="max-length = 90000")
    expect(tab.dialog.locator(".badge")).to_have_text([outlook, "shipping.express", "shipping.standard"])
    tab.shoot(f"{route}-preview")
    tab.submit()
    tab.press("Edit", tab.rows(MARKUP))
    tab.submit(Priority="2")
    saved = api.get(route, "/", MARKUP)
    assert (saved["pattern"], saved["priority"], saved["definition"]) == ("ing", 2, {"max-length": 90000})
    tab.destroy("Delete", MARKUP, tab.rows(MARKUP))
    assert status(api, route, "/", MARKUP) == 404


def test_a_tenant_is_set_up_and_taken_away(cluster, api, tab):
    tab.go("vhosts")
    tab.press("Add virtual host")
    tab.submit(Name=MARKUP)
    tab.press("Edit", tab.rows(MARKUP))
    tab.submit(Description="A tenant")
    assert api.get("vhosts", MARKUP)["description"] == "A tenant"
    tab.go("users")
    tab.press("Add user")
    for name, refusal in (("guest", "That name is already in use"), ("..", "cannot be used in a URL")):
        tab.fill(tab.dialog, Name=name)
        tab.press("Save")
        expect(tab.dialog).to_contain_text(refusal)
    tab.submit(Name=MARKUP, Password="p")
    expect(tab.rows("No permissions").get_by_role("link")).to_have_text([MARKUP])
    tab.press("Edit", tab.rows(MARKUP))
    tab.dialog.get_by_label("monitoring").check()
    tab.submit()
    assert cluster.api(1, MARKUP, "p").get("whoami")["tags"] == ["monitoring"], "its password stays"
    both = {"User": MARKUP, "Virtual_host": MARKUP}
    for view, card, fields, route, saved in (
        ("permissions", "Current permissions", {**both, "Read regexp": "^r"}, ["users", MARKUP, "permissions"], {"read": "^r"}),
        ("permissions", "Current topic permissions", {**both, "Exchange": "amq.topic", "Write regexp": "^w"}, ["topic-permissions"], {"write": "^w"}),
        ("limits", "Virtual hosts", {"Virtual_host": MARKUP, "Limit": "max-queues", "Value": "3"}, ["vhost-limits"], {"value": {"max-queues": 3}}),
        ("limits", "Users", {"User": MARKUP, "Value": "4"}, ["user-limits"], {"value": {"max-connections": 4}}),
    ):
        tab.go(view)
        tab.press("Set", tab.card(card))
        tab.submit(**fields)
        assert saved.items() <= api.get(*route)[0].items()
        tab.destroy("Remove", MARKUP, tab.rows(MARKUP, tab.card(card)).filter(has_not_text="guest"))
        assert api.get(*route) == []
    for view in ("users", "vhosts"):
        tab.go(view)
        tab.destroy("Delete", MARKUP, tab.rows(MARKUP))
        assert status(api, view, MARKUP) == 404


def test_default_limits_are_edited(cluster, tab):
    card = tab.card("Defaults at creation")
    tab.go("limits")
    tab.press("Edit", card)
    tab.submit(Entries_as_JSON='[{"pattern": "^team-", "max-publish-byte-rate": 2048}]')
    expect(card).to_contain_text(re.compile(r"\^team-.*max-publish-byte-rate 2(\.0)? KiB/s"))
    assert cluster.api(1).delete("global-parameters", "default_vhost_limits") == 204


def test_a_connection_is_looked_at_and_closed(cluster, tab):
    connection = pika.BlockingConnection(pika.ConnectionParameters(*cluster.amqp(3), client_properties={"connection_name": "stray", MARKUP: MARKUP}))
    connection.channel().basic_consume("refunds", print, consumer_tag=MARKUP)
    tab.go("connections")
    tab.rows("stray").get_by_role("link").click()
    expect(tab.card("Client properties")).to_contain_text(MARKUP)
    tab.shoot("connection")
    tab.card("Channels").get_by_role("link").click()
    expect(tab.card("Consumers")).to_contain_text(MARKUP)
    tab.shoot("channel")
    tab.page.go_back()
    tab.destroy("Close", "of guest")
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
        connection.sleep(30)


def test_definitions_go_out_and_come_in_after_a_dry_run(api, vhost, tab):
    tab.go("definitions")
    tab.fill(tab.page.locator("aside"), Virtual_host="/")
    with tab.page.expect_download() as download:
        tab.press("Download broker definitions")
    exported = download.value.path().read_bytes()
    assert len(json.loads(exported)["bindings"]) == len(shop.BINDINGS)
    tab.fill(tab.page.locator("aside"), Virtual_host=vhost)
    expect(tab.main).to_contain_text(f"Definitions of virtual host “{vhost}”")
    for content, said in ((b"{", "cannot be imported"), (exported, "Dry run of")):
        tab.main.get_by_label("Definitions file").set_input_files({"name": "shop.json", "mimeType": "application/json", "buffer": content})
        expect(tab.main).to_contain_text(said)
    expect(tab.rows("bindings").locator("td")).to_have_text(["bindings", "10", "10", "0"])
    tab.shoot("definitions-dry-run")
    assert api.get("queues", vhost) == []
    tab.destroy("Import", vhost)
    assert len(api.get("queues", vhost)) == 8


def test_the_log_is_live_unless_it_is_paused(cluster, api, tab):
    def refuse(user):
        with contextlib.suppress(ApiError):
            cluster.api(1, user, "p").get("whoami")
        return f"there is no user '{user}'"

    log = tab.main.locator(".log")
    tab.go("log")
    tab.fill(tab.main, Filter_lines="<b>nobody")
    expect(tab.main).to_contain_text("No lines")
    tab.press("Pause")
    expect(tab.main.get_by_role("button")).to_have_text("Follow")
    # What was asked before the pause may still bring lines.
    [request for request in tab.page.requests() if "/api/log" in request.url][-1].response()
    held = refuse("<b>nobody")
    eventually(lambda: any(held in line["text"] for line in api.get("log")["lines"]), 30, "the node has the line")
    # Another search loads the view anew, so the lines that come up are of a time when the node had that one.
    tab.fill(tab.main, Filter_lines="")
    expect(log).to_be_visible()
    assert held not in log.text_content()
    tab.press("Follow")
    expect(log).to_contain_text(held)
    expect(log).to_contain_text(refuse("<i>nobody"))


def facts(card):
    return dict(card.locator("dt").evaluate_all("all => all.map(term => [term.textContent, term.nextSibling.textContent])"))


def size(words):
    """The bytes that a text begins with."""
    number, unit = words.replace(",", "").split()[:2]
    return float(number) * 1024 ** ["B", "KiB", "MiB", "GiB", "TiB"].index(unit)


def test_the_overview_has_the_load_memory_disk_and_links_of_each_node(cluster, api, tab):
    def is_true(node):
        tab.refresh()
        shown = facts(tab.card(node.name))
        assert re.fullmatch(r"[\d.]+% of \d+ cores?", shown.get("CPU", "")), shown
        assert re.findall(r"(node\d) · [\d.,]+ ms", shown["Cluster links"]) == [other.name for other in cluster.nodes if other is not node]
        [resident_kib] = re.findall(r"VmRSS:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())
        assert size(shown["Memory"]) == pytest.approx(1024 * int(resident_kib), rel=0.1)
        assert size(shown["Disk space"]) == pytest.approx(shutil.disk_usage(node.folder).free, rel=0.1)
        return True

    for node in cluster.nodes:
        eventually(lambda: is_true(node), 30, f"the figures of {node.name} are the system's")
        eventually(lambda: api.get("history")["loads"].get(node.name, {}).get("processors_used"), 30, f"{node.name} has a load")

    # Nodes of one machine have much the same figures, which would hide one on the wrong card.
    nodes, history = api.get("nodes"), api.get("history")
    nodes[1].update(processors=8, mem_used=900 * 2**20, mem_limit=2**30, disk_free=2.5 * 2**40)
    history["loads"]["node2"] = {"processors_used": 2, "round_trips_ms": {"node1": 0.5, "node3": 120}}
    tab.pretend("nodes", nodes)
    tab.pretend("history*", history)
    tab.refresh()
    card = tab.card("node2")
    expect(card.locator(".gauge")).to_have_text(["25% of 8 cores", "900 MiB of 1 GiB"])
    assert facts(card)["Disk space"] == "2.5 TiB free"
    expect(card.locator("dt:text-is('Cluster links') + dd .badge")).to_have_text(["node1 · 0.5 ms", "node3 · 120 ms"])
    assert card.locator("progress").evaluate_all("all => all.map(bar => [bar.position, bar.className])") == [[2 / 8, ""], [900 / 1024, "warn"]]


def test_history_is_there_at_the_first_look_and_true(cluster, new_tab):
    def is_true():
        samples = cluster.api(3).get("history")["samples"]
        assert len(samples) >= 4
        assert {kind: statistics.median(sample[kind] for sample in samples) for kind in RATES} == pytest.approx(RATES, rel=0.1)
        return True

    def is_shown():
        tab.refresh()
        figures = tab.card("Message rates (per second)").locator(".figures")
        shown = {kind: figures.locator(f".{kind} strong").inner_text() for kind in RATES}
        assert "–" not in shown.values()
        assert {kind: float(rate) for kind, rate in shown.items()} == pytest.approx(RATES, rel=0.1)
        return True

    eventually(is_true, 60, "a node that nobody looked at has recorded the rates at another")
    tab = new_tab(3).log_in()
    eventually(is_shown, 30, "the page has the rates of now")
    expect(tab.card("node2")).to_contain_text(f"amqp {cluster.amqp(2)[1]}")
    chart = tab.card("Message rates (per second)").get_by_role("group")
    assert sum(line.get_attribute("d").count(" ") for line in chart.locator(".publish .line").all()) >= 4
    eventually(lambda: chart.press("ArrowLeft") or re.search(r"Publish \d", chart.inner_text()), 30, "the arrow keys read a sample")
    chart.blur()
    expect(chart).to_contain_text("10 min ago")
    box = chart.locator(".publish .line").last.bounding_box()
    tab.page.mouse.move(box["x"] + box["width"] / 2, box["y"] + box["height"] / 2)
    expect(chart).to_contain_text(re.compile(r"Publish \d"))


@pytest.mark.suite("standard")
@pytest.mark.parametrize("suffix, options", [("", {}), ("-phone-dark", {"viewport": {"width": 390, "height": 800}, "color_scheme": "dark"})])
def test_every_view(new_tab, suffix, options):
    tab = new_tab(**options).log_in()
    assert tab.page.locator("nav a").count() == len({address[0] for address, _ in VIEWS.values()})
    for name, (address, text) in VIEWS.items():
        tab.go(*address)
        expect(tab.main).to_contain_text(text)
        tab.shoot(name + suffix)
        assert tab.main.locator(".scrolls:has(table)").evaluate_all("all => all.every(box => box.scrollWidth <= box.clientWidth)"), f"{name} cuts a table off"
