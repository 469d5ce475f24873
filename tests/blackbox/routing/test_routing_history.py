"""`warrenctl routing history` and `routing undo`, and their HTTP routes."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from urllib.parse import urlencode

import pytest

from launcher import Cluster, Node, listen
from programs import warrenctl
from stream_client import OK, StreamClient
from targets import HOST, ApiError, eventually

pytestmark = pytest.mark.timeout(280)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("history")
    node = Node(folder, {"definitions.file": folder / "definitions.json"})
    (folder / "definitions.json").write_text(json.dumps({
        "vhosts": [{"name": "/"}],
        "users": [{"name": "guest", "password": "guest", "tags": ["administrator"]}],
        "permissions": [{"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}],
        "queues": [{"vhost": "/", "name": "at-startup", "durable": True}],
    }))
    node.stream = listen(node, "stream.listen")
    with node:
        yield node


@pytest.fixture
def channel(node):
    with node.connect() as connection:
        yield connection.channel()


def history(node, **query):
    return node.api().request("GET", "routing", "history", query=urlencode(query))[1]


def latest(node, **query):
    return history(node, limit=1, **query)["changes"][0]


def listed(node, *options):
    return json.loads(warrenctl(node, "routing", "history", "-o", "json", *options).stdout)


def undo(node, change, query=""):
    return node.api().request("POST", "routing", "history", str(change["id"]), "undo", query=query)[1]


def refusal(request, *arguments, **options):
    with pytest.raises(ApiError) as error:
        request(*arguments, **options)
    return error.value.status, json.loads(error.value.body)["reason"]


def import_bindings(node, queue, count, padding=0):
    binding = {"source": "amq.direct", "destination": queue, "destination_type": "queue", "arguments": {"p": "p" * padding}}
    bindings = [binding | {"routing_key": str(key)} for key in range(count)]
    node.api().post("definitions", "/", body={"queues": [{"name": queue, "durable": True}], "bindings": bindings})


def test_each_path_names_its_actor(node, channel):
    channel.queue_declare("by-amqp", durable=True)
    channel.queue_delete("by-amqp")
    node.api().put("queues", "/", "by-http", body={"durable": True})
    client = StreamClient((HOST, node.stream))
    assert client.create("by-stream") == OK
    client.drop()
    changes = listed(node, "--of-user", "guest", "--since", "1h", "--limit", "4")
    assert [(change["via"], change["action"]) for change in changes] == [
        ("stream", "queue.declare"), ("http", "queue.declare"), ("amqp", "queue.delete"), ("amqp", "queue.declare"),
    ]
    assert all(change["peer"].startswith(HOST) for change in changes)
    assert abs(datetime.fromisoformat(changes[0]["time"]) - datetime.now(UTC)) < timedelta(minutes=5)
    assert changes[1] in listed(node, "--since", changes[1]["time"], "--until", changes[1]["time"])
    assert listed(node, "--until", "1h") == []
    assert [(change["user"], change["via"]) for change in listed(node, "--queue", "at-startup")] == [("definitions.file", "startup")]


def test_automatic_deletions_name_their_cause(node, channel):
    channel.queue_declare("expires", durable=True, arguments={"x-expires": 100})
    channel.queue_declare("auto", durable=True, auto_delete=True)
    channel.basic_cancel(channel.basic_consume("auto", print))
    with node.connect() as connection:
        other = connection.channel()
        other.exchange_declare("unused", auto_delete=True)
        other.queue_declare("private", exclusive=True)
        other.queue_bind("private", "unused")
    shovel = {"src-uri": "amqp://", "src-queue": "at-startup", "dest-uri": "amqp://", "dest-queue": "shovelled", "src-delete-after": "queue-length"}
    node.api().put("parameters", "shovel", "/", "once", body={"value": shovel})
    expected = {"expired": "expires", "last-consumer-gone": "auto", "connection-closed": "unused", "shovel-finished": "once"}
    eventually(lambda: {c["cause"]: c["objects"][0]["name"] for c in history(node)["changes"] if c["cause"]} == expected, 60)
    assert listed(node, "--queue", "private") == []
    assert latest(node, queue="shovelled")["user"] == "(link)"
    assert "(expired)" in warrenctl(node, "routing", "history", "--queue", "expires").stdout


def test_deletion_of_many_exclusive_queues_names_the_cause(node):
    with node.connect() as connection:
        channel = connection.channel()
        channel.exchange_declare("unused", auto_delete=True)
        for number in range(513):
            channel.queue_declare(f"private{number}", exclusive=True)
        channel.queue_bind("private0", "unused")
    eventually(lambda: latest(node, exchange="unused")["via"] == "broker", 60)
    deletion = latest(node, exchange="unused")
    assert deletion["cause"] == "connection-closed"
    assert "queues do not return" in warrenctl(node, "routing", "undo", str(deletion["id"]), "--dry-run").stdout


def test_deleted_queue_returns_empty_with_its_bindings(node, channel):
    channel.confirm_delivery()
    channel.queue_declare("orders", durable=True, arguments={"x-max-length": 5})
    channel.queue_bind("orders", "amq.topic", "eu.#")
    channel.basic_publish("amq.topic", "eu.1", b"old")
    channel.queue_delete("orders")
    deletion = latest(node)
    command = ("routing", "undo", str(deletion["id"]))
    assert "+ binding amq.topic -> orders [eu.#]" in warrenctl(node, *command, "--dry-run").stdout
    assert "not confirmed" in warrenctl(node, *command, status=64).stderr
    assert refusal(undo, node, deletion, "dry_run=yes")[0] == 400
    assert latest(node) == deletion

    result = json.loads(warrenctl(node, *command, "--yes", "-o", "json").stdout)
    assert latest(node).items() >= (result | {"user": "guest", "undoes": deletion["id"]}).items()
    channel.basic_publish("amq.topic", "eu.2", b"new")
    assert channel.basic_get("orders", auto_ack=True)[2] == b"new"
    assert listed(node, "--since", str(deletion["id"]), "--diff") == []
    assert "queue 'orders' in vhost '/' has been created again" in warrenctl(node, *command, "--yes", status=65).stderr
    assert refusal(undo, node, result)[0] == 409


def test_undo_lists_redeclared_objects_and_departed_subscribers(node, channel):
    channel.exchange_declare("events", "topic", durable=True)
    for queue in ("service", "monitor"):
        channel.queue_declare(queue, durable=True, auto_delete=queue == "monitor")
        channel.queue_bind(queue, "events", "#")
    channel.exchange_delete("events")
    deletion = latest(node)
    channel.exchange_declare("events", "topic", durable=True)
    channel.queue_delete("monitor")
    assert warrenctl(node, "routing", "undo", str(deletion["id"]), "--yes").stdout.splitlines() == [
        "+ binding events -> service [#] in vhost /",
        "skipped: binding events -> monitor [#] in vhost / (temporary-object-gone)",
        "skipped: exchange events in vhost / (already-exists)",
    ]
    assert [binding["destination"] for binding in node.api().get("exchanges", "/", "events", "bindings", "source")] == ["service"]

    channel.queue_unbind("service", "events", "#")
    unbinding = latest(node)
    channel.queue_bind("service", "events", "#")
    assert "nothing was left" in warrenctl(node, "routing", "undo", str(unbinding["id"]), "--yes").stderr


def test_difference_shows_fields_but_no_secrets_or_control_characters(node):
    api = node.api()
    for number in (1, 2):
        since = str(latest(node)["id"] + 1)
        api.put("policies", "/", "p\x1b[2J", body={"pattern": f"^none{number}", "definition": {"max-length": 1}})
        api.put("users", "ann", body={"password": f"SECRET{number}", "tags": ""})
        api.put("parameters", "federation-upstream", "/", "u", body={"value": {"uri": f"amqp://ann:SECRET{number}@{HOST}:{node.amqp}"}})
    text = warrenctl(node, "routing", "history", "--since", since, "--diff").stdout
    assert all(part in text for part in ("pattern: ^none1 => ^none2", "password: changed", "value: changed")), text
    text += json.dumps(history(node))
    assert not any(part in text for part in ("SECRET", "hash", "\x1b"))


def test_objects_of_a_large_change_are_paged(node):
    import_bindings(node, "many", 2499)
    change = latest(node)
    assert (change["action"], len(change["objects"]), change["more_objects"]) == ("definitions.import", 1000, 1500)
    assert len(latest(node, offset=2000)["objects"]) == 500
    assert len({changed["name"] for changed in listed(node, "--queue", "many", "--diff")}) == 2500


def test_invalid_requests_are_refused(node):
    assert "RFC 3339" in warrenctl(node, "routing", "history", "--since", "yesterday", status=65).stderr
    for query in ({"until": "1.5"}, {"since": "9" * 50 + "d"}, {"limit": 0}, {"limit": 1001}, {"offset": -1}, {"diff": "true", "limit": 1}):
        assert refusal(history, node, **query)[0] == 400, query
    for unknown in (0, 2**64 - 1, "x"):
        assert refusal(undo, node, {"id": unknown})[0] == 404


@pytest.mark.suite("scenarios")
def test_history_stays_within_its_size(tmp_path):
    with Node(tmp_path) as node:
        for number in range(10):
            import_bindings(node, f"q{number}", 700, padding=10_000)
        import_bindings(node, "huge", 900, padding=10_000)
        node.stop()
        node.start()
        node.wait_ready()
        summary = latest(node)
        assert (summary["objects"], summary["summary"]) == ([], {"counts": {"queue": 1, "binding": 900}, "vhosts": ["/"]})
        assert refusal(undo, node, summary)[0] == 409
        assert [change["id"] for change in listed(node)] == list(range(11, 1, -1))
        assert "changes before 2 are no longer kept" in warrenctl(node, "routing", "history", "--since", "1").stderr
        assert "no longer kept" in refusal(undo, node, {"id": 1})[1]
        assert "shorter range" in refusal(history, node, diff="true")[1]


def test_history_survives_a_kill_a_replacement_and_a_forced_recovery(tmp_path):
    def everything(node):
        return listed(node, "--limit", "10000")

    with Cluster(tmp_path, 3, shards=1) as cluster:
        leader = cluster.leader(1)
        victim, writer, other = (cluster.nodes[(leader - 1 + step) % 3] for step in range(3))
        victim.api().put("queues", "/", "in-memory", body={"durable": False})
        writer.api().put("exchanges", "/", "x", body={"type": "direct", "durable": True})

        def bind(key):
            eventually(lambda: writer.api().request("POST", "bindings", "/", "e", "x", "e", "amq.fanout", body={"routing_key": str(key)}), 60)

        with ThreadPoolExecutor(4) as pool:
            for done, _ in enumerate(pool.map(bind, range(400))):
                if done == 100:
                    cluster.kill(leader)
        eventually(lambda: latest(other, queue="in-memory")["cause"] == "node-down", 60)
        assert sum(change["action"] == "binding.declare" for change in everything(other)) == 400

        cluster.start(leader)
        writer.api().delete("exchanges", "/", "x")
        undo(victim, latest(victim))
        assert len(other.api().get("exchanges", "/", "x", "bindings", "source")) == 400
        expected = everything(writer)
        assert everything(victim) == everything(other) == expected

        cluster.kill(leader)
        shutil.rmtree(victim.folder / "data")
        cluster.start(leader)
        assert everything(victim) == expected

        writer.api().put("queues", "/", "in-memory", body={"durable": False})
        cluster.kill(1, 2, 3)
        writer.run("force-new-cluster", "--yes")
        cluster.start(cluster.number_of(writer.name))
        loss, _, *older = everything(writer)
        assert (loss["cause"], older) == ("forced-recovery", expected)
