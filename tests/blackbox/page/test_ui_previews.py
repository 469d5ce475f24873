"""Forms show the messages that they would remove, and change only what the user has edited."""

import json

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.suite("browser")


def test_policy_needs_a_pattern_and_a_confirmation_of_its_losses(api, vhost, tab):
    api.put("queues", vhost, "backlog", body={"durable": True})
    for _ in range(3):
        api.post("exchanges", vhost, "amq.default", "publish", body={"routing_key": "backlog", "properties": {}, "payload": "", "payload_encoding": "string"})
    tab.go("definitions")
    file = {"policies": [{"vhost": vhost, "name": "none", "pattern": "", "definition": {"max-length": 0}}]}
    tab.main.get_by_label("Definitions file").set_input_files({"name": "d.json", "mimeType": "application/json", "buffer": json.dumps(file).encode()})
    expect(tab.main).to_contain_text("loses 3 of 3")

    tab.go("policies")
    tab.press("Add policy")
    tab.fill(tab.dialog, Name="short", Virtual_host=vhost, Definition="max-length = 1")
    expect(tab.dialog.locator("input:invalid")).to_have_attribute("name", "pattern")
    tab.fill(tab.dialog, Pattern="^backlog")
    tab.press("Save")
    expect(tab.dialog).to_contain_text("Press Save again")
    expect(tab.dialog).to_contain_text("loses 2 of 3")
    tab.shoot("policy-losses")
    assert api.get("policies", vhost) == []
    tab.submit()
    assert api.get("policies", vhost, "short")["definition"] == {"max-length": 1}


def test_edits_keep_untouched_fields_even_if_they_change_meanwhile(api, vhost, tab):
    def edit(path, before, meanwhile, **fields):
        api.put(*path, body=before)
        tab.go(path[0])
        tab.press("Edit", tab.rows(path[-1]))
        api.put(*path, body=before | meanwhile)
        tab.submit(**fields)
        return api.get(*path)

    saved = edit(("vhosts", vhost), {"default_queue_type": "stream"}, {}, Description="Events")
    assert (saved["default_queue_type"], saved["description"]) == ("stream", "Events")
    saved = edit(("users", "edited"), {"tags": ["administrator"]}, {"tags": ["monitoring", "management"]}, Password="p")
    assert saved["tags"] == ["monitoring", "management"]
    saved = edit(("permissions", vhost, "edited"), {"configure": "", "write": "", "read": ".*"}, {"read": "^r"}, Write_regexp="^w")
    assert (saved["read"], saved["write"]) == ("^r", "^w")
    policy = {"pattern": "", "priority": 2**53 + 1, "definition": {"max-length": 2**53 + 1}}
    assert policy.items() <= edit(("policies", vhost, "edited"), policy, {}, Apply_to="queues").items()
    api.delete("users", "edited")


def test_arguments_are_edited_in_place_after_a_confirmation_of_losses(api, vhost, tab):
    api.put("queues", vhost, "edited", body={"durable": True, "arguments": {"x-max-priority": 3, "note": "kept"}})
    for _ in range(3):
        api.post("exchanges", vhost, "amq.default", "publish", body={"routing_key": "edited", "properties": {}, "payload": "", "payload_encoding": "string"})
    tab.go("queues", vhost, "edited")
    tab.press("Edit arguments")
    tab.fill(tab.dialog, Arguments="note = kept\nx-max-length = 1")
    tab.press("Update")
    expect(tab.dialog).to_contain_text("Press Update again")
    expect(tab.dialog).to_contain_text("loses 2 of 3")
    tab.submit()
    assert api.get("queues", vhost, "edited")["arguments"] == {"note": "kept", "x-max-length": 1}
    expect(tab.main).to_contain_text("Previous arguments")

    api.put("exchanges", vhost, "edited")
    tab.go("exchanges", vhost, "edited")
    tab.press("Edit arguments")
    tab.submit(Arguments="alternate-exchange = amq.fanout")
    assert api.get("exchanges", vhost, "edited")["arguments"] == {"alternate-exchange": "amq.fanout"}
