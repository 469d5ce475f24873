"""Every route of the API: without a login, with one that may not, with a method that it does not have, on a node that has lost the others."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

GETS = ["top", "whoami", "overview", "cluster-name", "nodes", "nodes/node1", "nodes/node1/memory", "nodes/node1/memory/relative", "auth/attempts/node1", "auth/attempts/node1/source", "extensions", "feature-flags",
        "deprecated-features", "deprecated-features/used", "healthchecks/node", "healthchecks/node/node1", "definitions", "definitions/%2F", "all-configuration", "connections", "channels",
        "consumers", "consumers/%2F", "exchanges", "exchanges/%2F", "exchanges/%2F/amq.topic", "exchanges/%2F/amq.topic/bindings/source",
        "exchanges/%2F/amq.topic/bindings/destination", "queues", "queues/detailed", "queues/%2F", "bindings", "bindings/%2F", "vhosts", "vhosts/%2F", "vhosts/%2F/permissions",
        "vhosts/%2F/connections", "vhosts/%2F/channels", "users", "users/without-permissions", "users/guest", "users/guest/permissions", "users/guest/connections", "permissions",
        "permissions/%2F/guest", "topic-permissions", "topic-permissions/%2F/guest", "users/guest/topic-permissions", "vhosts/%2F/topic-permissions", "policies", "policies/%2F", "operator-policies", "operator-policies/%2F", "vhost-limits", "vhost-limits/%2F", "user-limits", "user-limits/guest", "parameters", "parameters/shovel", "parameters/shovel/%2F", "global-parameters", "connections/username/guest", "routing/digest", "routing/diff", "routing/explain", "ring", "ring/plan", "cluster", "cluster/verdict", "doctor", "aliveness-test/%2F",
        "health/checks/alarms", "health/checks/local-alarms", "health/checks/certificate-expiration/1/days", "health/checks/protocol-listener/amqp",
        "health/checks/virtual-hosts", "health/checks/node-is-quorum-critical", "health/checks/node-is-mirror-sync-critical",
        "health/checks/below-node-connection-limit", "health/checks/ready-to-serve-clients", "health/checks/is-in-service",
        "health/checks/metadata-store/initialized", "health/checks/metadata-store/initialized/with-data", "health/checks/reached-target-cluster-size",
        *(f"health/checks/quorum-queues-without-elected-leaders/{which}" for which in ("all-vhosts", "all-vhosts/pattern/^w", "vhost/%2F", "vhost/%2F/pattern/^w")),
        "stream/connections", "stream/connections/%2F", "stream/publishers", "stream/publishers/%2F", "stream/publishers/%2F/ws", "stream/consumers", "stream/consumers/%2F",
        "streams", "streams/%2F", "streams/%2F/ws", "streams/%2F/ws/messages", "queues/%2F/w/delayed", "queues/%2F/w/groups", "queues/%2F/w/unacked", "queues/%2F/w/settled", "retained/%2F", "stream/%2F/ws/tracking", "stream/super-streams", "stream/super-streams/%2F",
        "shovels", "shovels/%2F", "shovels/vhost/%2F/w", "federation-links", "federation-links/%2F", "federation-links/state/down", "federation-links/%2F/state/down",
        "federation-upstreams", "link-backlogs/%2F", "health/checks/links", "routing/history", "routing/observation", "routing/record/%2F", "exchanges/%2F/amq.topic/traffic",
        "session", "session/permissions/%2F", "history", "topology/%2F", "binding-summary/%2F", "totals/%2F", "policy-preview/%2F", "ring/what-if/node1",
        "ring/preview/drain/node1", "ring/preview/revive/node1", "ring/preview/rebalance",
        "log", "queues/%2F/w", "queues/%2F/w/bindings", "queues/%2F/w/messages", "queues/%2F/w/parked", "health/checks/parked-messages", "queues/quorum/%2F/w/status", "bindings/%2F/e/amq.topic/q/w", "bindings/%2F/e/amq.topic/q/w/k",
        "policies/%2F/w/deletion-preview", "operator-policies/%2F/w/deletion-preview", "parameters/shovel/%2F/w/deletion-preview",
        "policies/%2F/w", "operator-policies/%2F/w", "parameters/c/%2F/w", "global-parameters/w"]
#: What is answered without a login, as in RabbitMQ.
OPEN_CHECKS = {f"health/checks/{check}" for check in ("below-node-connection-limit", "ready-to-serve-clients", "is-in-service", "reached-target-cluster-size")}
#: What says something of the node itself, in whatever state it is.
OWN = {"top", "whoami", "overview", "cluster-name", "nodes", "nodes/node1", "nodes/node1/memory", "nodes/node1/memory/relative", "deprecated-features", "deprecated-features/used", "auth/attempts/node1", "auth/attempts/node1/source", "extensions", "feature-flags", "connections", "channels", "consumers",
       "routing/digest", "routing/diff", "ring", "ring/plan", "cluster", "cluster/verdict", "doctor", "log", "session", "history", "totals/%2F", "ring/what-if/node1",
       *(path for path in GETS if path.startswith(("stream/connections", "stream/publishers", "stream/consumers")))}


@pytest.fixture(scope="module", autouse=True)
def users(admin_cluster):
    node = admin_cluster[1]
    for name, tags in (("plain", ""), ("watcher", "monitoring"), ("manager", "management")):
        assert node.put(f"users/{name}", {"password": "p", "tags": tags}) in (201, 204)
    assert node.put("queues/%2F/w", {"durable": True}) in (201, 204)
    assert node.put("queues/%2F/ws", {"durable": True, "arguments": {"x-queue-type": "stream"}}) in (201, 204)
    assert node.put("exchanges/%2F/w", {"type": "direct"}) in (201, 204)
    assert node.ask("POST", "bindings/%2F/e/amq.topic/q/w", {"routing_key": "k"}).status == 201
    for path in ("policies/%2F/w", "operator-policies/%2F/w"):
        assert node.put(path, {"pattern": "^none$", "definition": {"max-length": 9}}) in (201, 204)
    for path in ("parameters/c/%2F/w", "global-parameters/w"):
        assert node.put(path, {"value": 1}) in (201, 204)
    assert node.ask("POST", "definitions/%2F", {"parameters": [{"component": "shovel", "name": "w", "value": {}}]}).status == 204
    assert node.put("topic-permissions/%2F/guest", {"exchange": "w", "write": ".*", "read": ".*"}) in (201, 204)
    yield
    for path in ("shovels/vhost/%2F/w", "topic-permissions/%2F/guest", "policies/%2F/w", "operator-policies/%2F/w", "parameters/c/%2F/w", "global-parameters/w", "queues/%2F/w", "queues/%2F/ws", "exchanges/%2F/w"):
        assert node.delete(path) == 204


@pytest.mark.parametrize("path", GETS)
def test_who_may_and_who_may_not(cluster, path):
    """Which tags and permissions open what is tested beside the code."""
    node = cluster[2]
    assert node.get(path).status == 200
    for options in ({"user": None}, {"password": "wrong"}, {"user": "nobody"}, {"user": "plain", "password": "p"}):
        answer = node.get(path, **options)
        if path in OPEN_CHECKS:
            assert answer.status == 200
        else:
            assert answer.status == 401 and answer.json["error"] == "not_authorised", (options, answer.body)
    if "%2F" in path:
        answer = node.get(path.replace("%2F", "no%20such"))
        if "/bindings" in path or path == "bindings/%2F/e/amq.topic/q/w":
            assert (answer.status, answer.json) == (200, [])
        else:
            assert answer.status == 404, answer.body
    assert node.ask("PATCH", path, {}).status == 405
    assert node.ask("HEAD", path).status == 200


#: Changes that only an administrator makes, or who has permissions.
CHANGES = [
    ("PUT", "vhosts/w", {}), ("DELETE", "vhosts/%2F", None), ("POST", "vhosts/%2F/deletion/protection", None), ("DELETE", "vhosts/%2F/deletion/protection", None), ("POST", "vhosts/%2F/start/node1", None), ("PUT", "users/w", {"tags": ""}), ("POST", "users/bulk-delete", {"users": ["w"]}), ("DELETE", "users/guest", None),
    ("PUT", "permissions/%2F/guest", {"configure": "", "write": "", "read": ""}), ("DELETE", "permissions/%2F/guest", None),
    ("PUT", "exchanges/%2F/w", {"type": "direct"}), ("DELETE", "exchanges/%2F/w", None), ("PUT", "queues/%2F/w", {}), ("DELETE", "queues/%2F/w", None),
    ("POST", "queues/%2F/w/update", {"remove": ["a"]}), ("POST", "exchanges/%2F/w/update", {"remove": ["a"]}),
    ("POST", "bindings/%2F/e/amq.topic/q/w", {}), ("POST", "definitions", {}), ("POST", "definitions/%2F", {}),
    ("POST", "definitions/%2F/plan", {"queues": []}), ("POST", "definitions/%2F/apply", {"queues": []}),
    ("POST", "exchanges/%2F/amq.topic/publish", {"properties": {}, "routing_key": "", "payload": "", "payload_encoding": "string"}),
    ("POST", "queues/%2F/w/get", {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}), ("DELETE", "queues/%2F/w/contents", None),
    ("POST", "streams/%2F/ws/truncate", {"all": True}), ("PUT", "streams/%2F/ws/offsets/a", {"offset": 1}), ("DELETE", "streams/%2F/ws/offsets/a", None),
    ("PUT", "stream/super-streams/%2F/ws", {"partitions": 1}), ("DELETE", "stream/super-streams/%2F/ws", None),
    ("PUT", "queues/%2F/w/pause", None), ("DELETE", "queues/%2F/w/pause", None), ("POST", "queues/%2F/w/move", {"queue": "w"}), ("POST", "queues/%2F/w/return", {}),
    ("DELETE", "queues/%2F/w/delayed/1-1-1", None), ("POST", "queues/%2F/w/delayed/purge", None), ("POST", "queues/%2F/w/consume", {"close": True}),
    ("POST", "retained/%2F/delete", {"filter": "none"}),
    ("POST", "queues/%2F/w/messages/search", {}), ("POST", "queues/%2F/w/messages/delete", {"message_id": "none"}),
    ("DELETE", "queues/%2F/w/parked", None), ("POST", "queues/%2F/w/parked/return", None), ("POST", "queues/%2F/w/parked/move", {"queue": "w"}),
    *(("POST", f"restores/{'0' * 32}/{step}", None) for step in ("check", "begin", "load", "finish", "links", "end")), ("POST", "restores/abort", None), ("POST", "restores/preview", {}),
    ("POST", "parameters/c/%2F/w/preview", {"value": 1}),
    ("POST", "exchanges/%2F/amq.topic/watch", {}), ("POST", "queues/%2F/w/import", {"messages": []}), ("POST", "backup", None),
    ("DELETE", "connections/username/guest", None), ("PUT", "policies/%2F/w", {"pattern": "", "definition": {"max-length": 1}}), ("DELETE", "policies/%2F/w", None),
    ("POST", "policies/%2F/w/preview", {"pattern": "", "definition": {"max-length": 0}}), ("POST", "operator-policies/%2F/w/preview", {"pattern": "", "definition": {"max-length": 0}}),
    ("PUT", "operator-policies/%2F/w", {"pattern": "", "definition": {"max-length": 1}}), ("DELETE", "operator-policies/%2F/w", None),
    ("PUT", "vhost-limits/%2F/max-queues", {"value": 1}), ("DELETE", "vhost-limits/%2F/max-queues", None),
    ("PUT", "user-limits/guest/max-channels", {"value": 1}), ("DELETE", "user-limits/guest/max-channels", None),
    ("PUT", "topic-permissions/%2F/guest", {"exchange": "amq.topic", "write": "", "read": ""}), ("DELETE", "topic-permissions/%2F/guest/amq.topic", None), ("DELETE", "topic-permissions/%2F/guest", None), ("POST", "all-configuration", {}),
    ("PUT", "parameters/c/%2F/w", {"value": 1}), ("DELETE", "parameters/c/%2F/w", None), ("PUT", "global-parameters/w", {"value": 1}), ("DELETE", "global-parameters/w", None), ("PUT", "cluster-name", {"name": "w"}), ("DELETE", "auth/attempts/node1", None), ("DELETE", "auth/attempts/node1/source", None),
    ("PUT", "shovels/vhost/%2F/w", {"value": {}}), ("DELETE", "shovels/vhost/%2F/w", None), ("DELETE", "shovels/vhost/%2F/w/restart", None), ("DELETE", "federation-links/vhost/%2F/0/node1/restart", None),
    *(("PUT", f"{kind}/%2F/w/{action}", None) for kind in ("shovels", "shovels/vhost", "federation-upstreams") for action in ("pause", "resume")),
    ("DELETE", "users/guest/connections", None), ("DELETE", "bindings/%2F/e/amq.topic/q/w/k", None), ("PUT", "queues/quorum/%2F/w/leader", {"node": "node1"}),
    ("POST", "queues/%2F/w/actions", {"action": "sync"}), ("POST", "rebalance/queues", None),
    ("PUT", "ring/settings/replicas", {"value": 3}), ("PUT", "ring/pins/0", {"node": "node1"}), ("DELETE", "ring/pins/0", None),
    ("PUT", "listeners/suspension", None), ("DELETE", "listeners/suspension", None), ("POST", "cluster/stop-turn", None), ("DELETE", "cluster/stop-turn", None),
    ("DELETE", "ring/shards/0", None), ("POST", "ring/shards/0/recovery", None), ("POST", "routing/history/1/undo", None),
    ("POST", "cluster/drain/node1", None), ("POST", "cluster/revive/node1", None), ("POST", "cluster/forget/node1", None),
    ("POST", "queues/quorum/replicas/on/node1/grow", None), ("DELETE", "queues/quorum/replicas/on/node1/shrink", None),
    ("PUT", "feature-flags/quorum_queue/enable", None), ("PUT", "nodes/node1/log-level", {"level": "info"}), ("PUT", "nodes/node1/watermarks", {"memory": {"of_memory": 0.6}}), ("DELETE", "reset", None), ("DELETE", "reset/node1", None)]


@pytest.mark.parametrize("method, path, body", CHANGES)
def test_who_may_not_change(cluster, method, path, body):
    for options in ({"user": None}, {"password": "wrong"}, {"user": "plain", "password": "p"}, {"user": "manager", "password": "p"}, {"user": "watcher", "password": "p"}):
        answer = cluster[1].ask(method, path, body, **options)
        # Who has no permissions in a virtual host does not learn that there is one.
        hidden = options.get("user") in ("manager", "watcher") and answer.json["reason"] in ("vhost '/' not found", "no change 1 in the routing history")
        assert answer.status == (404 if hidden else 401), (options, answer.status, answer.body)


def test_permissions_say_who_changes_exchanges_queues_and_bindings(cluster):
    """As over AMQP: configure on what is declared or deleted; to bind, write on the destination and read on the source."""
    node = cluster[2]
    assert node.put("permissions/%2F/manager", {"configure": "^mine", "write": "^mine", "read": "^(mine|amq.topic$)"}) == 201
    try:
        manager = {"user": "manager", "password": "p"}
        for method, path, body, expected in (
            ("PUT", "queues/%2F/w", {"durable": True}, "queue 'w'"), ("DELETE", "queues/%2F/w", None, "queue 'w'"),
            ("PUT", "exchanges/%2F/other", {"type": "direct"}, "exchange 'other'"), ("DELETE", "exchanges/%2F/w", None, "exchange 'w'"),
            ("PUT", "exchanges/%2F/mine", {"type": "direct", "arguments": {"alternate-exchange": "w"}}, "exchange 'w'"),
            ("POST", "bindings/%2F/e/amq.topic/q/w", {"routing_key": "k2"}, "queue 'w'"), ("DELETE", "bindings/%2F/e/amq.topic/q/w/k", None, "queue 'w'"),
            ("PUT", "queues/%2F/mine", {}, 201), ("PUT", "exchanges/%2F/mine", {"type": "direct"}, 201), ("POST", "bindings/%2F/e/amq.topic/q/mine", {"routing_key": "k"}, 201),
            ("POST", "bindings/%2F/e/amq.direct/q/mine", {"routing_key": "k"}, "exchange 'amq.direct'"), ("POST", "bindings/%2F/e/amq.topic/e/mine", {"routing_key": "k"}, 201),
            ("POST", "bindings/%2F/e/amq.topic/e/w", {"routing_key": "k"}, "exchange 'w'"), ("DELETE", "bindings/%2F/e/amq.topic/q/mine/k", None, 204),
            ("DELETE", "queues/%2F/mine", None, 204), ("DELETE", "exchanges/%2F/mine", None, 204),
        ):
            answer = node.ask(method, path, body, **manager)
            if isinstance(expected, int):
                assert answer.status == expected, (method, path, answer.status, answer.body)
            else:
                assert answer.status == 401 and expected in answer.json["reason"], (method, path, answer.status, answer.body)
        assert node.get("bindings/%2F/e/amq.topic/q/w/k").status == 200, "what was refused has changed nothing"
    finally:
        assert node.delete("permissions/%2F/manager") == 204


#: What needs no login: it says whether a node serves, how to log in, and how much of everything there is.
OPEN = ["/", "/web/app.js", "health", "auth", "version", "openapi.json", "/metrics", "/metrics/per-object", "/metrics/detailed"]


@pytest.mark.parametrize("path", OPEN)
def test_what_needs_no_login(cluster, path):
    assert cluster[1].get(path, user=None).status == 200
    assert cluster[1].ask("PUT", path, {}, user=None).status == 405


#: What names a client connection.
OF_CONNECTIONS = ["connections/{name}", "connections/{name}/channels", "connections/{name}/sessions", "channels/{name}"]


@pytest.mark.parametrize("path", OF_CONNECTIONS)
def test_a_connection_is_shown_to_its_user_and_to_who_monitors(cluster, eventually, segment, path):
    cluster[2].connect().channel()
    name = eventually(lambda: next((c["name"] for c in cluster[1].get("connections").json if c["channels"] == 1), None), "the connection is listed")
    name = f"{name} (1)" if path.startswith("channels") else name
    node, path = cluster[1], path.format(name=segment(name))
    assert node.get(path).status == 200 and node.get(path, user="watcher", password="p").status == 200
    for options in ({"user": None}, {"password": "wrong"}, {"user": "plain", "password": "p"}, {"user": "manager", "password": "p"}):
        assert node.get(path, **options).status == 401, options
    assert node.get(path.replace(segment(name), "none")).status == 404
    if path == f"connections/{segment(name)}":
        for user in ("plain", "manager", "watcher"):
            assert node.ask("DELETE", path, user=user, password="p").status == 401
        assert node.delete(path) == 204
        eventually(lambda: node.delete(path) == 404, "the connection is gone")


@pytest.mark.parametrize("method, path", [("PUT", "vhosts/bad"), ("PUT", "users/bad"), ("PUT", "permissions/%2F/guest"), ("PUT", "exchanges/%2F/bad"), ("PUT", "queues/%2F/bad"), ("PUT", "policies/%2F/bad"), ("PUT", "operator-policies/%2F/bad"), ("PUT", "global-parameters/bad"), ("PUT", "parameters/c/%2F/bad"), ("PUT", "vhost-limits/%2F/max-queues"), ("PUT", "user-limits/guest/max-channels"), ("PUT", "queues/quorum/%2F/w/leader"), ("PUT", "topic-permissions/%2F/guest"),
                                          ("POST", "bindings/%2F/e/amq.topic/q/bad"), ("POST", "definitions"), ("POST", "all-configuration"), ("POST", "users/bulk-delete"), ("POST", "exchanges/%2F/amq.topic/publish"), ("POST", "queues/%2F/bad/get"), ("POST", "queues/%2F/w/actions")])
@pytest.mark.parametrize("body", [b"{", b"[]", b"\"x\"", b"\xff", b"{\"arguments\": 5, \"tags\": 5, \"routing_key\": 5, \"users\": 5, \"count\": -1}"])
def test_bodies_that_make_no_sense(cluster, method, path, body):
    answer = cluster[1].ask(method, path, body)
    assert answer.status in (400, 404), (answer.status, answer.body)
    assert answer.json["reason"]


def test_what_does_not_exist(cluster):
    for path in ("nothing", "queues/%2F/none", "exchanges/%2F/none", "nodes/none", "users/none", "vhosts/none", "permissions/%2F/none", "connections/none",
                 "channels/none", "health/checks/none", "connections/none/channels", "policies/%2F/none", "operator-policies/%2F/none", "parameters/c/%2F/none",
                 "global-parameters/none", "queues/quorum/%2F/none/status", "user-limits/none",
                 "bindings/%2F/e/amq.topic/q/w/none", "users/none/permissions",
                 "users/none/topic-permissions", "topic-permissions/%2F/none", "nodes/none/memory"):
        answer = cluster[3].get(path)
        assert answer.status == 404 and answer.json["error"], path


def test_routes_that_stand_for_something_else_here(cluster, eventually):
    """RabbitMQ's ways to move replicas are those to drain and revive a node; what is not kept is not there to be reset or enabled."""
    node = cluster[1]

    def draining():
        return next(m for m in node.get("cluster").json["members"] if m["name"] == "node3")["draining"]

    grow = {"vhost_pattern": ".*", "queue_pattern": ".*", "strategy": "all"}
    assert node.delete("queues/quorum/replicas/on/node3/shrink") == 204 and draining()
    refused = node.ask("POST", "queues/quorum/replicas/on/node3/grow", {**grow, "queue_pattern": "^a"})
    assert refused.status == 400 and "queue_pattern" in refused.json["reason"] and draining()
    assert node.ask("POST", "queues/quorum/replicas/on/node3/grow", grow).status == 204 and not draining()
    for method, path, status in (("DELETE", "reset", 204), ("DELETE", "reset/node2", 204), ("DELETE", "reset/none", 404), ("PUT", "feature-flags/x/enable", 400),
                                 ("PUT", "feature-flags/quorum_queue/enable", 204), ("GET", "healthchecks/node/none", 404), ("DELETE", "queues/quorum/replicas/on/none/shrink", 404)):
        assert node.ask(method, path).status == status, path

    def ageless(path):
        return [queue | {"oldest_message_age_ms": "oldest_message_age_ms" in queue} for queue in node.get(path).json]

    eventually(lambda: ageless("queues/detailed") == ageless("queues"), "both say the same, once leaderships are back at node3")
    assert node.get("version").json == node.get("overview").json["rabbitmq_version"]
    assert node.get("nodes/node2/memory/relative").json["memory"]["total"] == 100


def test_actions_on_queues(cluster):
    """RabbitMQ's, of mirrored queues: they are taken for every type of queue, and there is nothing to do."""
    node = cluster[3]
    try:
        for name, body in (("act-q", {"durable": True, "arguments": {"x-queue-type": "quorum"}}), ("act-c", {"durable": True}), ("act-t", {"durable": False})):
            assert node.put(f"queues/%2F/{name}", body) == 201
            for action in ("sync", "cancel_sync"):
                answer = node.ask("POST", f"queues/%2F/{name}/actions", {"action": action})
                assert answer.status == 204 and answer.body == b"", (name, action)
            for body in ({"action": "shout"}, {"action": 5}, {}):
                answer = node.ask("POST", f"queues/%2F/{name}/actions", body)
                assert answer.status == 400 and "action" in answer.json["reason"], body
        for path in ("queues/%2F/none/actions", "queues/none/act-q/actions"):
            for body in ({"action": "sync"}, b"{"):
                assert node.ask("POST", path, body).status == 404, path
    finally:
        for name in ("act-q", "act-c", "act-t"):
            node.delete(f"queues/%2F/{name}")


# Last in this file: the others are away for a while.
@pytest.fixture(scope="module")
def alone(admin_cluster):
    """What node 1 answers without the others, when it has noticed, and in how many seconds: asked for side by side, since most answers wait for the others first."""
    admin_cluster[1].put("users/outsider", {"password": "guest", "tags": "management"})
    assert admin_cluster[1].put("queues/%2F/hidden", {"durable": True, "arguments": {"x-queue-type": "quorum"}}) == 201
    admin_cluster[2].kill()
    admin_cluster[3].kill()
    deadline = time.monotonic() + 30
    while admin_cluster[1].get("health").status != 503:
        assert time.monotonic() < deadline
        time.sleep(0.05)

    def timed(path):
        started = time.monotonic()
        answer = admin_cluster[1].get(path)
        return answer, time.monotonic() - started

    with ThreadPoolExecutor(12) as pool:
        answers = dict(zip(GETS, pool.map(timed, GETS)))
    answers["outsider"] = admin_cluster[1].get("health/checks/virtual-hosts", user="outsider")
    leaderless = "health/checks/quorum-queues-without-elected-leaders/all-vhosts"
    deadline = time.monotonic() + 30
    while admin_cluster[1].get(f"{leaderless}/pattern/hidden").status != 503:
        assert time.monotonic() < deadline
        time.sleep(0.05)
    answers["guesses"] = [admin_cluster[1].get(leaderless + path, user="outsider") for path in ("", "/pattern/hidden", "/pattern/absent")]
    admin_cluster.heal()
    admin_cluster[1].delete("users/outsider")
    admin_cluster[1].delete("queues/%2F/hidden")
    return answers


def test_virtual_hosts_that_are_down_are_named_only_to_users_who_may_know_them(alone):
    assert "/" in alone["health/checks/virtual-hosts"][0].json["virtual-hosts"]
    assert (alone["outsider"].status, alone["outsider"].json["virtual-hosts"]) == (503, [])


def test_pattern_of_a_health_check_reveals_no_queue_of_another_vhost(alone):
    without_pattern, right, wrong = alone["guesses"]
    assert (without_pattern.status, without_pattern.json["queues"]) == (503, [])
    assert (right.status, right.json) == (wrong.status, wrong.json)


@pytest.mark.parametrize("path", GETS)
def test_a_node_that_has_lost_the_others_answers_in_time(alone, path):
    answer, took = alone[path]
    assert took < 3.5, f"{path} took too long"
    if path in OWN or path in {"health/checks/alarms", "health/checks/local-alarms", "connections/username/guest", "users/guest/connections",
                               "vhosts/%2F/connections", "vhosts/%2F/channels", "consumers/%2F"}:
        assert answer.status == 200, answer.body
    elif path.startswith(("health/checks/", "healthchecks/")):
        assert answer.status in (200, 503)
        if path.endswith(("ready-to-serve-clients", "is-in-service", "virtual-hosts")):
            assert answer.status == 503 and answer.json["status"] == "failed"
    else:
        assert answer.status == 503 and answer.json["reason"], (answer.status, answer.body)
