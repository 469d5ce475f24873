"""The move from a real RabbitMQ and back, as `crates/docs/operate/migration.md` has it."""

from __future__ import annotations

import json

import pytest
from amqp import Connection
from launcher import Cluster
from programs import warrenctl
from rabbitmq import own_rabbitmq
from targets import HOST
from wire import V

# RabbitMQ's start takes a processor for many seconds.
pytestmark = [pytest.mark.suite("rabbitmq"), pytest.mark.alone]

EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
#: Every kind of object, by its path below /api.
OBJECTS = {
    "vhosts/shop": {"description": "Der Laden", "tags": "production,eu"},
    "users/alice": {"password": "alice-secret", "tags": "management,policymaker"},
    "users/locked": {"password_hash": "", "tags": ""},
    "permissions/shop/guest": EVERYTHING,
    "permissions/shop/alice": {**EVERYTHING, "configure": r"^(?!amq\.).*"},
    "topic-permissions/shop/alice": {"exchange": "events", "write": "^{username}", "read": ".*"},
    "vhost-limits/shop/max-queues": {"value": 100},
    "vhost-limits/shop/max-connections": {"value": 50},
    "user-limits/alice/max-channels": {"value": 20},
    "global-parameters/owner": {"value": {"team": "orders", "floors": [1, 2]}},
    "policies/shop/all": {"pattern": r"^(?!amq\.).*", "apply-to": "queues", "definition": {"max-length": 1000}},
    "policies/shop/retries": {"pattern": ".*", "apply-to": "queues", "priority": 1, "definition": {"delivery-limit": 5}},
    "operator-policies/shop/cap": {"pattern": ".*", "apply-to": "queues", "definition": {"max-length": 500}},
    "exchanges/shop/events": {"type": "topic", "durable": True, "arguments": {"alternate-exchange": "amq.fanout"}},
    "exchanges/shop/ring": {"type": "x-consistent-hash", "durable": True},
    "exchanges/shop/inner": {"type": "fanout", "durable": True, "internal": True},
    "queues/shop/orders": {"durable": True, "arguments": {"x-queue-type": "quorum"}},
    "queues/shop/grüße": {"durable": True, "arguments": {"x-message-ttl": 60000, "x-dead-letter-exchange": "events"}},
    "queues/shop/journal": {"durable": True, "arguments": {"x-queue-type": "stream"}},
}
BINDINGS = {
    "events/q/orders": {"routing_key": "order.#"},
    "events/q/journal": {"routing_key": "#"},
    "events/e/ring": {"routing_key": "a b/c~"},
    "ring/q/orders": {"routing_key": "3"},
    "amq.rabbitmq.trace/q/grüße": {"routing_key": "publish.#"},
    "amq.headers/q/grüße": {"arguments": {"x-match": "any", "region": "eu", "size": 3}},
}
#: Lists, and the fields of them that are to be the same on both sides.
COMPARED = {
    "vhosts/shop/permissions": "user configure write read",
    "users": "name tags password_hash limits",
    "topic-permissions": "user vhost exchange write read",
    "vhost-limits": "vhost value",
    "policies": "name pattern apply-to priority definition",
    "operator-policies": "name pattern apply-to priority definition",
    "exchanges/shop": "name type durable auto_delete internal arguments",
    "queues/shop": "name type durable auto_delete arguments",
    "bindings/shop": "source destination destination_type routing_key arguments properties_key",
}


@pytest.fixture(scope="module", params=["3.10.8", "4.2.5"])
def rabbit(request, tmp_path_factory):
    with own_rabbitmq(request.param, tmp_path_factory.mktemp("rabbitmq")) as rabbit:
        for path, body in OBJECTS.items():
            rabbit.api.put(*path.split("/"), body=body)
        for path, body in BINDINGS.items():
            rabbit.api.post("bindings", "shop", "e", *path.split("/"), body=body)
        yield rabbit


@pytest.fixture
def warren(tmp_path):
    with Cluster(tmp_path / "warren", 1) as cluster:
        yield cluster.nodes[0]


def listed(api, path, without=()):
    rows = (row for row in api.get(*path.split("/")) if not any(row.get(end) in without for end in ("name", "source", "destination")))
    return sorted(json.dumps({field: row[field] for field in COMPARED[path].split()}, sort_keys=True) for row in rows)


@pytest.mark.parametrize("how", ["http", "ctl"])
def test_an_export_is_in_after_one_import_and_after_two(rabbit, warren, how, tmp_path):
    file, api = tmp_path / "rabbit.json", warren.api()
    if how == "ctl":
        rabbit.ctl("export_definitions", str(file))
    else:
        file.write_text(json.dumps(rabbit.api.get("definitions")))
    # rabbitmqctl exports no internal exchanges.
    without = {"inner"} if how == "ctl" else set()
    for _ in range(2):
        told = warrenctl(warren, "definitions", "import", str(file), "--yes").stderr
        skipped = {line.strip() for line in told.splitlines() if "not imported" in line}
        assert skipped <= {f"global parameter '{name}': not imported" for name in ("internal_cluster_id", "cluster_tags")}
        for path in COMPARED:
            assert listed(api, path) == listed(rabbit.api, path, without), path
        shop = api.get("vhosts", "shop")
        # Over HTTP, RabbitMQ 3.10 exports only the names of virtual hosts.
        if how == "ctl" or rabbit.api.get("overview")["rabbitmq_version"] != "3.10.8":
            assert (shop["description"], shop["tags"]) == ("Der Laden", ["production", "eu"])
        assert api.get("global-parameters", "owner")["value"] == OBJECTS["global-parameters/owner"]["value"]
        assert [api.get("queues", "shop", name)["policy"] for name in ("orders", "grüße")] == ["retries", "all"]
        warren.connect("alice", "alice-secret", "shop").close()


def test_no_field_is_null_where_rabbitmq_has_a_number(rabbit, warren, eventually):
    api = warren.api()
    api.post("definitions", body=rabbit.api.get("definitions"))
    for path, measured in [("nodes", "mem_used"), ("queues", "memory")]:
        eventually(lambda: any(measured in row for row in rabbit.api.get(path)), f"RabbitMQ has measured its {path}", 60)
        numbers = {field for row in rabbit.api.get(path) for field, value in row.items() if type(value) in (int, float)}
        assert not numbers & {field for row in api.get(path) for field, value in row.items() if value is None}, path


def test_bindings_have_the_same_names_whatever_their_arguments_are(rabbit, warren):
    numbers = [V("l", sign * number) for sign in (1, -1) for number in (1, 2**27 - 1, 2**27, 2**27 + 1, 2**40 + 5, 2**63 - 1)]
    texts = ["abcdefghijklmnopqrstuvwxyü"[:length] for length in range(27)]
    typed = [V(tag, 7) for tag in "bBsuIiTfd"]
    values = [*numbers, *texts, *typed, 0, -0.1, True, False, None, V("x", b"raw"), [], [1, "a", [True]], {}, {"b": 1, "a": {"c": "d"}}]

    def names(port, api):
        with Connection((HOST, port)) as connection:
            channel = connection.channel()
            channel.queue_declare("named")
            for number, value in enumerate(values):
                channel.queue_bind("named", "amq.direct", str(number), {"z": value, "a": "first"})
            found = {row["properties_key"] for row in api.get("bindings", "/", "e", "amq.direct", "q", "named")}
            channel.queue_delete("named")
        assert len(found) == len(values)
        return found

    assert names(warren.amqp, warren.api()) == names(rabbit.amqp, rabbit.api)


def test_messages_move_by_shovel_and_all_finds_its_way_back(rabbit, warren, tmp_path, eventually):
    api, file = warren.api(), tmp_path / "warren.json"
    assert api.request("POST", "definitions", body=rabbit.api.get("definitions"))[0] == 204
    old, new = (f"amqp://alice:alice-secret@{HOST}:{port}/shop" for port in (rabbit.amqp, warren.amqp))

    def move(queue, source, destination, sending, receiving):
        bodies = [b"%d" % number for number in range(20)]
        with Connection((HOST, sending), vhost="shop") as here, Connection((HOST, receiving), vhost="shop") as there:
            publishing, consuming = here.channel(), there.channel()
            publishing.confirm_select()
            publishing.confirms([publishing.publish("", queue, body) for body in bodies])
            shovel = {"src-uri": source, "src-queue": queue, "dest-uri": destination, "dest-queue": queue, "ack-mode": "on-confirm"}
            rabbit.api.put("parameters", "shovel", "shop", queue, body={"value": shovel})
            consuming.consume(queue, no_ack=True)
            assert [message.body for message in consuming.deliveries(len(bodies), 60)] == bodies
            rabbit.api.delete("parameters", "shovel", "shop", queue)

    move("orders", old, new, rabbit.amqp, warren.amqp)
    assert api.put("users", "bob", body={"password": "bob-secret", "tags": "management"}) == 201
    assert api.put("queues", "shop", "later", body={"durable": True}) == 201
    told = warrenctl(warren, "definitions", "export", str(file), "--for-rabbitmq").stderr
    assert 'user "bob" has no password' in told and "alice" not in told
    rabbit.api.post("definitions", body=json.loads(file.read_text()))
    assert rabbit.api.get("users", "bob")["tags"] == ["management"]
    move("later", new, old, warren.amqp, rabbit.amqp)
