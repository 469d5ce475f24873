"""Commands say which messages and rights they remove, and remove no message that they have not written."""

import http.server
import json
import signal
import threading
from types import SimpleNamespace

import pytest

from launcher import Cluster, Node
from programs import warrenctl
from targets import HOST, eventually


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("previews")) as node:
        yield node


def fill(node, queue, count, durable=True):
    with node.connect() as connection:
        channel = connection.channel()
        channel.queue_declare(queue, durable=durable)
        channel.tx_select()
        for number in range(count):
            channel.basic_publish("", queue, b"%04d" % number)
        channel.tx_commit()


def depth(node, queue):
    with node.connect() as connection:
        return connection.channel().queue_declare(queue, passive=True).method.message_count


def printed(node, *arguments, **options):
    return json.loads(warrenctl(node, *arguments, "-o", "json", **options).stdout)


def losses(preview):
    return {queue["name"]: (queue["overflowed"], queue["accuracy"]) for queue in preview["queues"]}


@pytest.mark.parametrize("noun", ["policy", "operator-policy"])
def test_policy_reports_its_losses_without_a_prompt(node, noun):
    fill(node, noun, 10)
    fill(node, f"{noun}.short", 2)
    command = (noun, "declare", "limit", "--pattern", f"^{noun}", "--set", "max-length-bytes=13")
    preview = printed(node, *command, "--dry-run")
    assert (preview["added"], losses(preview), depth(node, noun)) == (1, {noun: (7, "exact")}, 10)
    assert "add --allow-loss" in warrenctl(node, *command, "--yes", status=65).stderr
    warrenctl(node, noun, "show", "limit", status=65)
    assert "loses 7 of 10 messages" in warrenctl(node, *command, "--quiet", "--allow-loss").stderr
    eventually(lambda: depth(node, noun) == 3, 30)


def test_deletion_import_and_undo_preview_the_policy_that_takes_over(node):
    policy = {"vhost": "/", "name": "generous", "pattern": "^orders", "priority": 1, "definition": {"max-length": 100}}
    node.api().put("policies", "/", "strict", body={"pattern": "^orders", "definition": {"max-length": 4}})
    node.api().put("policies", "/", "generous", body=policy)
    [change] = printed(node, "routing", "history", "--limit", "1")
    fill(node, "orders", 10)
    file = json.dumps({"policies": [policy | {"priority": -1}]})
    for command in (("policy", "delete", "generous"), ("routing", "undo", str(change["id"])), ("definitions", "import")):
        report = printed(node, *command, "--dry-run", stdin=file)
        assert losses(report.get("preview", report)) == {"orders": (6, "exact")}
        assert "add --allow-loss" in warrenctl(node, *command, "--yes", stdin=file, status=65).stderr
        declined = warrenctl(node, *command, "--allow-loss", stdin=file, status=64)
        assert "loses 6 of 10" in declined.stdout + declined.stderr
    assert depth(node, "orders") == 10
    assert "loses 6 of 10" in warrenctl(node, "definitions", "import", "--yes", "--allow-loss", stdin=file).stderr
    eventually(lambda: depth(node, "orders") == 4, 30)
    cap = json.dumps({"pattern": "^orders", "definition": {"max-length": 1}})
    assert "add --allow-loss" in warrenctl(node, "parameter", "set", "cap", cap, "--component", "operator_policy", status=65).stderr
    assert "loses 3 of 4" in warrenctl(node, "set_parameter", "operator_policy", "cap", cap).stderr


def test_preview_lists_indirect_losses(node):
    def effects(queue, definition):
        rows = printed(node, "policy", "declare", "p", "--pattern", f"^{queue}$", *(f"--set={pair}" for pair in definition.split()), "--dry-run")["queues"]
        return {row["name"]: (row["overflowed"], row["at_risk"], row["deletes_queue"]) for row in rows}

    fill(node, "source", 300)
    with node.connect() as connection:
        channel = connection.channel()
        channel.queue_declare("dead", durable=True, arguments={"x-max-length": 100})
        channel.queue_bind("dead", "amq.direct", "source")
        assert effects("dead", "expires=1000") == {"dead": (0, 0, True)}
        assert effects("source", "max-length=10 dead-letter-exchange=amq.direct") == {"source": (290, 0, False), "dead": (0, 190, False)}
        for _ in range(5):
            channel.basic_get("source")
        assert effects("source", "max-length=298") == {"source": (0, 2, False)}


def test_displaced_or_detached_policy_is_reported(node):
    fill(node, "guarded", 1)
    node.api().put("exchanges", "/", "guarded", body={"type": "direct"})
    definition = {"dead-letter-exchange": "amq.fanout", "alternate-exchange": "amq.fanout", "ha-mode": "all"}
    node.api().post("definitions", "/", body={"policies": [{"name": "net", "pattern": "^guarded", "definition": definition}]})
    detached = "queue 'guarded' in vhost '/' no longer gets dead-letter-exchange from policy 'net'"
    displace = ("policy", "declare", "ttl", "--pattern", "^guarded", "--priority", "1", "--set", "message-ttl=60000")
    text = warrenctl(node, *displace, "--dry-run").stdout
    assert detached in text and "exchange 'guarded' in vhost '/' loses its alternate exchange" in text
    assert "message-ttl: - => 60000 (policy 'ttl')" in text
    assert detached in warrenctl(node, *displace, "--quiet").stderr
    assert "policy 'net'" not in warrenctl(node, "policy", "delete", "ttl", "--yes").stderr
    warnings = warrenctl(node, "queue", "update", "guarded", "--argument", "x-queue-type=quorum").stderr
    assert "queue 'guarded' in vhost '/' skips policy 'net', because quorum queues do not support ha-mode" in warnings
    assert "dead-letter" not in warnings


def test_policy_that_loses_only_by_its_name_is_reported(node):
    fill(node, "tied", 1)
    node.api().put("exchanges", "/", "tied", body={"type": "direct"})

    def declare(name, priority, setting="max-length=9"):
        return warrenctl(node, "policy", "declare", name, "--pattern", "^tied$", "--priority", str(priority), "--set", setting).stderr

    assert "does not get" not in declare("tie-a", 0)
    effect = "'tied' in vhost '/' does not get policy 'tie-b', because 'tie-a' has the same priority"
    assert f"exchange {effect}" in declare("tie-b", 0, "alternate-exchange=amq.fanout")
    warnings = declare("tie-b", 0)
    assert f"queue {effect}" in warnings and "exchange" not in warnings
    assert "does not get" not in declare("tie-c", -1) + declare("tie-b", 1)


def test_policy_is_not_set_if_its_preview_times_out():
    changes = []

    class Overloaded(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            self.respond(408)

        def do_PUT(self):
            changes.append(self.path)
            self.respond(204)

        def respond(self, status):
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(status)
            self.end_headers()

    with http.server.HTTPServer((HOST, 0), Overloaded) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        command = (SimpleNamespace(http=server.server_port), "policy", "declare", "cap", "--pattern", ".", "--set", "max-length=1")
        try:
            assert "add --allow-loss" in warrenctl(*command, status=69).stderr
            assert changes == []
            warrenctl(*command, "--allow-loss")
            assert changes == ["/api/policies/%2F/cap"]
        finally:
            server.shutdown()


def test_prompts_count_the_messages_at_stake(node):
    def prompt(*command):
        return warrenctl(node, *command, stdin="n\n", status=64).stderr

    fill(node, "counted", 3)
    warrenctl(node, "stream", "declare", "counted.stream")
    warrenctl(node, "message", "publish", "--queue", "counted.stream", "--payload", "x")
    with node.connect() as connection:
        channel = connection.channel()
        channel.basic_get("counted")
        assert "(3 messages)? [y/N]" in prompt("queue", "delete", "counted")
        assert "(2 messages)? [y/N]" in prompt("queue", "purge", "counted")
    assert "(0 messages)? [y/N]" in prompt("queue", "parked", "counted", "--delete")
    assert "(0 messages)? [y/N]" in prompt("queue", "delayed", "counted", "--cancel-all")
    assert "(1 message)? [y/N]" in prompt("stream", "delete", "counted.stream")


@pytest.mark.parametrize("noun", ["policy", "operator-policy"])
def test_skipped_policy_is_reported_by_command_preview_and_doctor(node, noun):
    queue = f"mixed.{noun}"
    fill(node, queue, 0)
    command = (noun, "declare", "mixed", "--pattern", f"^{queue}$", "--set", "max-length=5", "--set", "delivery-limit=5")
    skips = f"'{queue}' in vhost '/' skips {noun.replace('-', ' ')} 'mixed', because classic queues do not support delivery-limit"
    assert skips in warrenctl(node, *command, "--dry-run").stdout
    assert skips in warrenctl(node, *command).stderr
    assert f"Queue {skips}." in [finding["summary"] for finding in node.api().get("doctor")["findings"] if finding["check"] == "policy-skipped"]


def test_dead_letters_are_followed_over_new_routes_and_through_full_queues(node):
    for queue in ("hop1", "hop2", "hop3"):
        fill(node, queue, 5)
    limits = {"hop1": 2, "hop2": 5, "hop3": 5}
    queues = [{"name": name, "arguments": {"x-max-length": limit, "x-dead-letter-exchange": name}} for name, limit in limits.items()]
    bindings = [{"source": source, "destination": queue, "destination_type": "queue", "routing_key": ""} for source, queue in (("hop1", "hop2"), ("hop2", "hop3"))]
    file = {"exchanges": [{"name": name, "type": "fanout"} for name in limits], "queues": queues, "bindings": bindings}
    rows = node.api().post("definitions", "/", "plan", body=file)["queues"]
    assert {row["name"]: (row["overflowed"], row["at_risk"]) for row in rows} == {"hop1": (3, 0), "hop2": (0, 3), "hop3": (0, 3)}


def test_waiting_dead_letters_are_announced_if_a_change_releases_them(node):
    api, vhost = node.api(), "waiting"
    api.put("vhosts", vhost)

    def file(target="full", exchange="failed", overflow="reject-publish", **more_queues):
        queues = {
            "source": {"x-max-length": 0, "x-dead-letter-exchange": exchange},
            "full": {"x-max-length": 2, "x-overflow": overflow},
            "ring": {"x-max-length": 4},
            "bytes": {"x-max-length-bytes": 16},
        }
        routes = {"failed": target, "other": "ring"}
        return {
            "exchanges": [{"name": name, "type": "fanout"} for name in routes],
            "queues": [{"name": name, "arguments": arguments} for name, arguments in (queues | more_queues).items()],
            "bindings": [{"source": source, "destination": queue, "destination_type": "queue", "routing_key": ""} for source, queue in routes.items()],
        }

    def at_risk(changed):
        plan = api.request("POST", "definitions", vhost, "plan", body=changed, query="prune=true")[1]
        assert plan["needs_allow_loss"] == bool(plan["queues"])
        return {row["name"]: row["at_risk"] for row in plan["queues"]}

    def bodies(queue):
        return [message["payload"] for message in api.request("GET", "queues", vhost, queue, "messages", query="count=100")[1]]

    api.post("definitions", vhost, "apply", body=file())
    with node.connect(vhost=vhost) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for queue, count in (("full", 2), ("ring", 3), ("bytes", 4), ("source", 5)):
            for number in range(count):
                channel.basic_publish("", queue, b"%s%03d" % (queue[:1].encode(), number))
    eventually(lambda: api.get("queues", vhost, "source").get("messages_dead_lettering") == 5, 30)

    assert at_risk(file(overflow="drop-head")) == {"full": 5}
    assert at_risk(file(target="ring")) == at_risk(file(exchange="other")) == {"ring": 4}
    assert at_risk(file(target="bytes"))["bytes"] >= 5
    assert at_risk(file(target="new", new={"x-max-length": 2})) == {"new": 3}
    unrelated = file()
    unrelated["bindings"][1]["destination"] = "bytes"
    assert at_risk(unrelated) == {}
    update = ("queue", "update", "full", "--vhost", vhost, "--argument", "x-overflow=drop-head")
    assert "--allow-loss" in warrenctl(node, *update, status=None).stderr

    # The old target would accept them now, but is no longer on their route.
    api.request("POST", "definitions", vhost, "apply", body=file(exchange="other", overflow="drop-head"), query="allow_loss=true")
    eventually(lambda: api.get("queues", vhost, "source").get("messages_dead_lettering") == 0, 30)
    assert bodies("full") == ["f000", "f001"]


def test_dead_letters_are_followed_through_a_new_default_exchange_route(node):
    fill(node, "retried", 3)
    with node.connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("retry", durable=True)
        channel.exchange_declare("retry", "fanout")
        channel.queue_bind("retry", "retry")
        for _ in range(2):
            channel.basic_publish("retry", "retried", b"m")
    queues = [{"name": "retry", "arguments": {"x-max-length": 0, "x-dead-letter-exchange": ""}}, {"name": "retried", "arguments": {"x-max-length": 3}}]
    rows = node.api().post("definitions", "/", "plan", body={"queues": queues})["queues"]
    assert {row["name"]: (row["overflowed"], row["at_risk"]) for row in rows} == {"retry": (2, 0), "retried": (0, 2)}


@pytest.mark.suite("scenarios")
def test_every_node_previews_a_backlog_that_outlives_a_ttl_policy_and_its_leader(tmp_path):
    with Cluster(tmp_path, 3, shards=1) as cluster:
        fill(cluster.nodes[0], "q", 3000)
        cluster.api(1).put("policies", "/", "p", body={"pattern": "q", "definition": {"message-ttl": 1, "expiry": "exact"}})
        fill(cluster.nodes[0], "q", 10)
        leader = cluster.api(1).get("queues", "/", "q")["node"]
        cluster.kill(cluster.number_of(leader))
        command = ("policy", "declare", "p", "--pattern", "q", "--set", "max-length-bytes=400", "--dry-run")
        survivors = [node for node in cluster.nodes if node.name != leader]
        eventually(lambda: all(losses(printed(node, *command)) == {"q": (2900, "exact")} for node in survivors), 60)


@pytest.mark.suite("scenarios")
def test_unreachable_source_of_dead_letters_needs_consent(tmp_path):
    with Cluster(tmp_path, 3, shards=1) as cluster:
        local = {"x-queue-leader-locator": "client-local"}
        with cluster.nodes[0].connect() as near, cluster.nodes[2].connect() as far:
            for name in ("dead", "unrelated"):
                near.channel().queue_declare(name, arguments=local | {"x-max-length": 10, "x-overflow": "reject-publish"})
            far.channel().queue_declare("source", arguments=local | {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})

        def update(name):
            return cluster.nodes[0], "queue", "update", name, "--argument", "x-overflow=drop-head"

        cluster.nodes[2].process.send_signal(signal.SIGSTOP)
        try:
            eventually(lambda: losses(printed(*update("dead"), "--dry-run")) == {"source": (0, "unknown")}, 20)
            assert "--allow-loss" in warrenctl(*update("dead"), status=None).stderr
            assert losses(printed(*update("unrelated"), "--dry-run")) == {}
        finally:
            cluster.nodes[2].process.send_signal(signal.SIGCONT)


def test_take_removes_only_messages_that_it_has_written(node):
    fill(node, "taken", 1200, durable=False)
    take = ("message", "get", "taken", "--take", "--count")
    for option in ("--columns", "--sort"):
        assert "did you mean 'payload'" in warrenctl(node, *take, "5", option, "paylod", status=64).stderr
    for redirection in ("> /dev/full", "| true"):
        warrenctl(node, *take, "5", within=("bash", "-o", "pipefail", "-c", f'"$@" {redirection}', "-"), status=74)
    assert depth(node, "taken") == 1200
    assert [int(row["payload"]) for row in printed(node, *take, "1100")] == list(range(1100))
    assert depth(node, "taken") == 100


def test_removed_rights_are_reported(node):
    def warnings(*command, stdin=""):
        return warrenctl(node, *command, "--quiet", stdin=stdin).stderr

    assert warnings("user", "declare", "ops", "--tags", "administrator,monitoring,management") == ""
    assert warnings("user", "set-tags", "ops", "administrator", "management") == "warning: user 'ops' loses the tag monitoring\n"
    assert warnings("permission", "set", "ops", "--read", ".*", "--write", ".*") == ""
    assert "loses write access in vhost '/'" in warnings("permission", "set", "ops", "--read", ".*")
    assert "loses read access to the topics" in warnings("topic-permission", "set", "ops", "amq.topic", "--write", ".*")
    file = json.dumps({
        "users": [{"name": "ops", "password": "SECRET", "tags": ["administrator"]}],
        "permissions": [{"user": "ops", "vhost": "/", "configure": "", "write": "", "read": "^a"}],
        "global_parameters": [{"name": "token", "value": "SECRET"}],
    })
    preview = printed(node, "definitions", "import", "--dry-run", stdin=file)["preview"]
    assert (preview["added"], preview["changed"]) == (1, 2) and "SECRET" not in str(preview)
    imported = warnings("definitions", "import", "--yes", stdin=file)
    assert "loses the tag management" in imported and "may lose some read access" in imported
    assert "loses the tag administrator" in warnings("user", "declare", "ops", "--new-password", "other")
