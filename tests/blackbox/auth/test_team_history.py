"""Exports, the routing history and undo for users who are not administrators."""

import itertools
import json

import pytest
from identity import STATIC_KEY, SigningKey, node_with, with_token
from programs import warrenctl
from targets import ApiError, eventually

KEY = SigningKey("k1", "ES256")
NUMBERS = itertools.count()
DURABLE = {"durable": True}
FEDERATING = {"pattern": "^federated$", "definition": {"federation-upstream-set": "all"}}


class Team:
    """A virtual host and a user of the same name."""

    def __init__(self, node):
        self.node, self.admin, self.name = node, node.api(), f"team{next(NUMBERS)}"
        self.api = node.api(self.name, "secret")
        self.admin.put("vhosts", self.name)
        self.set_tag("policymaker")
        self.permit()

    def set_tag(self, tag):
        self.admin.put("users", self.name, body={"password": "secret", "tags": tag})

    def permit(self, vhost=None, **patterns):
        self.admin.put("permissions", vhost or self.name, self.name, body={"configure": ".*", "write": ".*", "read": ".*"} | patterns)

    def ctl(self, *arguments, **options):
        return warrenctl(self.node, "--user", self.name, "--password", "secret", *arguments, **options)

    def history(self, query=""):
        return self.api.request("GET", "routing", "history", query=query)[1]

    def names(self, query=""):
        return [item["name"] for change in self.history(query)["changes"] for item in change["objects"]]

    def newest(self):
        """Returns the id of the newest change of any user."""
        return self.admin.get("routing", "history")["newest_id"]

    def undo(self, change, query=""):
        return self.api.request("POST", "routing", "history", str(change), "undo", query=query)[1]

    def refusal(self, change):
        """Returns the status and the reason with which both the undo and its dry run fail."""
        found = set()
        for query in "dry_run=true", "":
            with pytest.raises(ApiError) as error:
                self.undo(change, query)
            found.add((error.value.status, json.loads(error.value.body)["reason"]))
        (refusal,) = found
        return refusal

    def is_unknown(self, change):
        return self.refusal(change) == (404, f"no change {change} in the routing history")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("teams")
    (directory / "k1.pub").write_bytes(KEY.pem())
    with node_with(directory, {"auth.backends": ["internal", "oauth2"]} | STATIC_KEY) as node:
        # The first changes may precede the cluster's rise to the newest feature level.
        team = Team(node)
        eventually(lambda: team.api.put("exchanges", team.name, f"x{next(NUMBERS)}", body={"type": "direct"}) and team.names(), 30)
        yield node


@pytest.fixture
def team(node):
    return Team(node)


@pytest.fixture
def other(node):
    return Team(node)


def test_export_has_the_topology_without_secrets_and_applies_unchanged(team, other, tmp_path):
    other.api.put("queues", other.name, "theirs", body=DURABLE)
    team.api.put("queues", team.name, "orders", body=DURABLE)
    team.api.post("bindings", team.name, "e", "amq.topic", "q", "orders", body={"routing_key": "eu.#"})
    other.permit(team.name)
    other.api.put("policies", team.name, "federate", body=FEDERATING)
    team.admin.put("parameters", "federation-upstream", team.name, "up", body={"value": {"uri": "amqp://link:hunter2@/"}})
    whole = json.dumps(team.admin.get("definitions", team.name))
    assert "hunter2" in whole and other.name in whole

    team.ctl("definitions", "export", "team.json", "--vhost", team.name, cwd=tmp_path)
    text = (tmp_path / "team.json").read_text()
    counts = {kind: len(rows) for kind, rows in json.loads(text).items() if isinstance(rows, list)}
    assert counts == {"exchanges": 0, "queues": 1, "bindings": 1, "policies": 1, "parameters": 0}
    assert "hunter2" not in text and other.name not in text
    team.ctl("definitions", "plan", "team.json", "--vhost", team.name, "--prune", "--exit-code", cwd=tmp_path)
    for path, status in (("definitions", other.name), 404), (("definitions",), 401):
        with pytest.raises(ApiError, match=f"HTTP {status}"):
            team.api.get(*path)


def test_team_sees_and_undoes_only_its_own_changes(node, team, other):
    with node.connect(team.name, "secret", team.name) as connection:
        channel = connection.channel()
        channel.queue_declare("orders", durable=True)
        channel.queue_bind("orders", "amq.topic", "eu.#")
        channel.queue_delete("orders")
    own = team.newest()
    other.api.put("exchanges", other.name, "theirs", body={"type": "direct"})
    other.permit(team.name)
    other.api.put("exchanges", team.name, "visitor", body={"type": "direct"})
    assert team.is_unknown(team.newest()) and team.is_unknown(team.newest() + 1) and other.is_unknown(own)

    listed = json.loads(team.ctl("routing", "history", "-o", "json").stdout)
    assert [(change["via"], change["action"]) for change in listed] == [("amqp", "queue.delete"), ("amqp", "binding.declare"), ("amqp", "queue.declare")]
    assert team.names(f"vhost={other.name}") == team.names(f"user={other.name}") == []
    assert team.names(f"before={own - 1}") == ["orders"]
    assert f"change {own} was undone" in team.ctl("routing", "undo", str(own), "--yes").stderr
    assert [item["name"] for item in team.history("diff=true")["diff"]["objects"]] == ["orders", "amq.topic -> orders [eu.#]"]
    assert other.names() == ["visitor", "theirs"]


@pytest.mark.parametrize("patterns", [{"configure": "^$"}, {"write": "^$"}, {"read": "^orders$"}])
def test_undo_needs_the_permissions_for_the_objects_that_return(team, patterns):
    team.api.put("queues", team.name, "orders", body=DURABLE)
    team.api.post("bindings", team.name, "e", "amq.topic", "q", "orders", body={"routing_key": "#"})
    team.api.delete("queues", team.name, "orders")
    deletion = team.newest()
    team.permit(**patterns)
    assert team.refusal(deletion)[0] == 401
    assert team.admin.get("queues", team.name) == []
    team.permit()
    assert len(team.undo(deletion)["objects"]) == 2


def test_undo_needs_the_rights_for_removals_updates_and_policies(team):
    team.api.put("exchanges", team.name, "added", body={"type": "direct"})
    team.api.put("queues", team.name, "orders", body=DURABLE)
    team.api.post("queues", team.name, "orders", "update", body={"arguments": {"x-max-length": 5}})
    team.api.put("policies", team.name, "short", body={"pattern": "^none$", "definition": {"max-length": 1}})
    policy, update, _, exchange = (change["id"] for change in team.history()["changes"])
    team.set_tag("management")
    team.permit(configure="^$")
    assert [team.refusal(change)[0] for change in (policy, update, exchange)] == [401] * 3
    team.set_tag("policymaker")
    team.permit()
    assert all(team.undo(change)["id"] for change in (policy, update, exchange))


@pytest.mark.parametrize("is_deleted", [True, False])
def test_federation_policy_returns_with_the_rights_of_the_user_who_undoes(team, is_deleted):
    team.admin.put("policies", team.name, "federate", body=FEDERATING)
    if is_deleted:
        team.api.delete("policies", team.name, "federate")
    else:
        team.api.put("policies", team.name, "federate", body=FEDERATING | {"definition": {"max-length": 1}})
    team.undo(team.newest())
    (policy,) = team.admin.get("definitions", team.name)["policies"]
    assert (policy["definition"], policy["author"]) == (FEDERATING["definition"], {"user": team.name})


def test_users_of_different_backends_do_not_share_changes(node, team):
    scopes = " ".join(f"warren.{access}:{team.name}/*/*" for access in ("configure", "write", "read"))
    token = KEY.token(f"{scopes} warren.tag:management", sub=team.name)
    team.api.put("exchanges", team.name, "internal", body={"type": "direct"})
    internal = team.newest()
    assert with_token(node.http, token, f"exchanges/{team.name}/external", "PUT", {"type": "direct"}).ok
    external = team.newest()
    assert team.names() == ["internal"] and team.is_unknown(external)
    team.admin.delete("users", team.name)
    changes = with_token(node.http, token, "routing/history").json()["changes"]
    assert [(change["id"], change["user"], change["via"]) for change in changes] == [(external, team.name, "http")]
    statuses = [with_token(node.http, token, f"routing/history/{change}/undo", "POST").status_code for change in (internal, external)]
    assert statuses == [404, 200]


@pytest.mark.parametrize(("kind", "bindings"), [("users", 0), ("vhosts", 0), ("vhosts", 3000)])
def test_successor_of_a_name_inherits_no_changes(team, kind, bindings):
    team.api.put("exchanges", team.name, "old", body={"type": "direct"})
    team.api.delete("exchanges", team.name, "old")
    old = team.newest()
    binding = {"source": "amq.direct", "destination": "amq.topic", "destination_type": "exchange"}
    team.admin.post("definitions", team.name, body={"bindings": [binding | {"routing_key": str(key)} for key in range(bindings)]})
    team.admin.delete(kind, team.name)
    team.admin.put("vhosts", team.name)
    team.set_tag("policymaker")
    team.permit()
    team.api.put("exchanges", team.name, "new", body={"type": "direct"})
    assert team.names() == ["new"]
    assert team.names(f"until={old}") == [] and team.is_unknown(old)


def test_former_administrator_keeps_only_the_part_that_a_team_may_see(team, other):
    team.set_tag("administrator")
    exchanges = [{"vhost": owner.name, "name": f"of-{owner.name}", "type": "direct"} for owner in (team, other)]
    team.api.post("definitions", body={"exchanges": exchanges, "users": [{"name": f"user-of-{team.name}", "password": "p", "tags": []}]})
    imported = team.newest()
    team.api.put("operator-policies", team.name, "cap", body={"pattern": "^none$", "definition": {"max-length": 1}})
    operator_policy = team.newest()
    team.api.put("parameters", "notes", team.name, "parameter", body={"value": 1})
    team.set_tag("policymaker")
    assert team.names() == ["parameter", "cap", f"of-{team.name}"]
    assert team.refusal(imported) == (401, f"change {imported} includes objects that you may not access; ask an administrator to undo it")
    assert team.refusal(operator_policy) == (401, "Not administrator user")
    team.set_tag("management")
    assert team.names() == ["cap", f"of-{team.name}"]
    team.admin.delete("permissions", team.name, team.name)
    assert team.names() == []


def test_undo_checks_a_binding_whose_end_is_removed_only_in_another_vhost(team, other):
    team.admin.put("exchanges", other.name, "x", body={"type": "direct"})
    binding = {"vhost": other.name, "source": "x", "destination": "amq.topic", "destination_type": "exchange", "routing_key": "k"}
    team.set_tag("administrator")
    team.api.post("definitions", body={"exchanges": [{"vhost": team.name, "name": "x", "type": "direct"}], "bindings": [binding]})
    imported = team.newest()
    team.set_tag("management")
    team.permit(other.name, write="^$", read="^$")
    assert team.refusal(imported)[0] == 401
    team.permit(other.name)
    assert len(team.undo(imported)["objects"]) == 2
