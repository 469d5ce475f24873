"""The choices in the page's forms beyond their defaults. The API is the witness of what each did."""

from __future__ import annotations

import base64
import json

import pytest
from playwright.sync_api import expect

from targets import eventually

pytestmark = [pytest.mark.suite("browser"), pytest.mark.alone("a browser takes a whole processor")]


def tick(tab, **boxes):
    for label, checked in boxes.items():
        tab.dialog.get_by_label(label.replace("_", " ")).set_checked(checked)


def publish(api, vhost, queue, payload):
    api.post("exchanges", vhost, "amq.default", "publish", body={"routing_key": queue, "properties": {}, "payload": payload, "payload_encoding": "string"})


def test_flags_are_declared_and_bindings_made_from_either_end(api, vhost, tab):
    tab.go("queues")
    tab.press("Add queue")
    tick(tab, Durable=False, Auto=True)
    tab.press("x-max-length", tab.dialog)
    tab.page.keyboard.type("5\nx-größe = 1")
    tab.submit(Name="q", Virtual_host=vhost)
    expect(tab.page.get_by_role("status")).to_have_text("Saved, but these settings have no effect: x-größe")
    queue = api.get("queues", vhost, "q")
    assert (queue["durable"], queue["auto_delete"], queue["arguments"]["x-max-length"]) == (False, True, 5)
    tab.go("exchanges")
    tab.press("Add exchange")
    tick(tab, Durable=False, Auto=True, Internal=True)
    tab.submit(Name="inner", Virtual_host=vhost, Type="fanout")
    assert {"type": "fanout", "durable": False, "auto_delete": True, "internal": True}.items() <= api.get("exchanges", vhost, "inner").items()

    tab.go("queues", vhost, "q")
    tab.press("Bind")
    tab.submit(From_exchange="inner")
    tab.card("Bindings").get_by_role("link", name="inner").click()
    tab.press("Bind", tab.card("Bindings to this exchange"))
    tab.submit(From_exchange="amq.headers", Arguments="speed = 1")
    tab.press("Bind", tab.card("Bindings from this exchange"))
    tab.submit(To="amq.fanout", Destination_type="exchange")
    bound = [(b["source"], b["destination_type"], b["destination"], b["arguments"]) for b in api.get("bindings", vhost) if b["source"]]
    assert sorted(bound) == [("amq.headers", "exchange", "inner", {"speed": 1}), ("inner", "exchange", "amq.fanout", {}), ("inner", "queue", "q", {})]
    expect(tab.main.get_by_role("button", name="Publish message")).to_have_count(0)

    tab.main.get_by_role("link", name="Trace a message").click()
    expect(tab.notice("The message would be refused")).to_contain_text("internal")
    tab.fill(tab.main, Exchange="amq.headers")
    expect(tab.notice("The message would be unroutable")).to_contain_text("no binding of exchange 'amq.headers' matches")
    tab.fill(tab.main, Headers="speed = 1")
    expect(tab.notice("The message would reach 1 queue").locator("p")).to_have_text("q")
    tab.fill(tab.main, Virtual_host="/")
    expect(tab.notice("The message would be unroutable")).to_contain_text("has no bindings")


def test_durations_and_sizes_may_have_a_unit(api, vhost, tab):
    tab.go("queues")
    tab.press("Add queue")
    tab.submit(Name="q", Virtual_host=vhost, Arguments="x-message-ttl = 1h30m\nx-max-length-bytes = 1.5MiB\nexpires = 1h")
    expected = {"x-message-ttl": 5_400_000, "x-max-length-bytes": 1_572_864, "expires": "1h"}
    assert expected.items() <= api.get("queues", vhost, "q")["arguments"].items()

    tab.go("queues", vhost, "q")
    tab.press("Publish message")
    tab.submit(Headers="x-cache-ttl = 5s\nx-expires = 5s", Properties="expiration = 10m")
    [message] = api.get("queues", vhost, "q", "messages")
    assert message["properties"]["expiration"] == "600000"
    assert {"x-cache-ttl": 5000, "x-expires": "5s"}.items() <= message["properties"]["headers"].items()

    tab.go("policies")
    tab.press("Add policy")
    tab.submit(Name="p", Virtual_host=vhost, Pattern="^none$", Definition="message-ttl = 1.1s\nmax-length-bytes = 2kB\nmax-age = 1d")
    assert api.get("policies", vhost, "p")["definition"] == {"message-ttl": 1100, "max-length-bytes": 2000, "max-age": "86400s"}


def test_binary_long_and_many_messages_and_dead_letters_by_their_reason(api, vhost, tab):
    api.put("queues", vhost, "dead", body={"durable": True})
    tab.go("queues", vhost, "dead")
    binary = base64.b64encode(b"\xff\x00").decode()
    tab.press("Publish message")
    tick(tab, Persistent=False, Decode_from_base64=True)
    tab.submit(Payload=binary)
    for queue in ("full", "gone"):
        api.put("queues", vhost, queue, body={"durable": True, "arguments": {"x-max-length": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}})
        publish(api, vhost, queue, "d")
    for payload in ("x" * 20_001, *"1234567"):
        publish(api, vhost, "dead", payload)
    eventually(lambda: api.get("queues", vhost, "dead")["messages"] == 11, 30)
    api.delete("queues", vhost, "gone")

    messages = tab.card("Messages").locator("article")
    tab.press("Get messages")
    expect(messages).to_have_count(10)
    tab.press("Get 100")
    expect(messages).to_have_count(11)
    expect(messages.first.locator(".badge, pre")).to_contain_text(["2 B", "base64", binary])
    expect(messages.first).to_contain_text("delivery_mode1")
    assert len(messages.filter(has_text="truncated to 20,000 characters").locator("pre").inner_text()) == 20_000

    tab.press("Return dead letters")
    expect(tab.dialog.locator("td")).to_have_text(["full", "1"])
    expect(tab.dialog).to_contain_text("deleted queues will not be returned: gone")
    tab.fill(tab.dialog, Reason="expired")
    expect(tab.dialog).to_contain_text("No messages would be returned")
    tab.press("Cancel")
    expect(tab.dialog).to_have_count(0)
    tab.go("queues", vhost, "full")
    tab.card("Details").get_by_role("link", name="trace").click()
    expect(tab.notice("The message would reach 1 queue").locator("p")).to_have_text("dead")


@pytest.fixture
def user(api, vhost):
    api.put("users", "ann", body={"password": "old", "tags": "management"})
    api.put("permissions", vhost, "ann", body={"configure": "^c", "write": "^w", "read": "^r"})
    yield "ann"
    api.delete("users", "ann")


def test_edits_keep_what_they_do_not_change_and_a_dry_run_tells_what_would(cluster, api, vhost, user, tab):
    tab.go("users")
    tab.press("Edit", tab.rows(user))
    tab.submit(Password="new")
    assert cluster.api(1, user, "new").get("whoami")["tags"] == ["management"]
    tab.main.get_by_role("link", name=user).click()
    expect(tab.main.locator("h1")).to_have_text(f"Permissions of {user}")
    tab.press("Edit")
    tab.submit(Write_regexp="")
    assert {"configure": "^c", "write": "", "read": "^r"}.items() <= api.get("permissions", vhost, user).items()

    tab.go("vhosts")
    for protected in (True, False):
        tab.press("Edit", tab.rows(vhost))
        tick(tab, Protected=protected)
        tab.submit(**{"Default_queue_type": "quorum"} if protected else {})
        expect(tab.rows(vhost).get_by_role("button")).to_have_text(["Edit"] if protected else ["Edit", "Delete"])
        assert {"protected_from_deletion": protected, "default_queue_type": "quorum"}.items() <= api.get("vhosts", vhost).items()

    tab.go("definitions")
    file = {
        "users": [{**api.get("users", user), "tags": ["administrator"]}],
        "queues": [{"vhost": vhost, "name": "q", "durable": True, "arguments": {"x-typo": 1}}],
    }
    tab.main.get_by_label("Definitions file").set_input_files({"name": "more.json", "mimeType": "application/json", "buffer": json.dumps(file).encode()})
    expect(tab.rows(user).locator("td")).to_have_text([user, "tags"])
    expect(tab.rows("x-typo")).to_contain_text("queue 'q'")
    tab.shoot("definitions-warnings")
