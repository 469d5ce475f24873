"""Real responses match the OpenAPI document, and have no field that it does not describe.

The operations come from the document, so a new `GET` route is checked at once. Any other operation
with a response body fails the test until `CHANGES` has a request for it.
"""

import contextlib
import copy
import http.client
import json
import re
import ssl
from urllib.parse import quote

import jsonschema
import pytest

from amqp import Connection
from amqp10_client import Client
from amqp10_types import Described, Message, Symbol
from stream_client import OK, data_section
from stream_nodes import stream_cluster
from targets import HOST, eventually

TIMEOUT_S = 60
PROPERTIES = {
    **dict.fromkeys(("content_type", "content_encoding", "correlation_id", "reply_to", "message_id", "type", "app_id", "cluster_id"), "x"),
    **{"delivery_mode": 2, "priority": 1, "timestamp": 1, "expiration": "3600000", "user_id": "guest", "headers": {"x-deduplication-header": "x"}},
}
MESSAGE = {"properties": PROPERTIES, "routing_key": "k", "payload": "x", "payload_encoding": "string"}
GET = {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}
#: Nothing listens on this loopback port, so links to it fail.
CLOSED = f"amqp://{HOST}:1"

#: The objects that the responses describe. They use as many optional fields as possible.
OBJECTS = {
    "vhosts/v": {"description": "d", "tags": "t", "default_queue_type": "classic", "protected_from_deletion": True},
    "users/idle": {"password": "p", "tags": ""},
    "topic-permissions/v/guest": {"exchange": "x", "write": ".*", "read": ".*"},
    "vhost-limits/v/max-queues": {"value": 100},
    "user-limits/guest/max-channels": {"value": 100},
    "global-parameters/n": {"value": [1]},
    "policies/v/n": {"pattern": "^[qx]$", "definition": {"max-length": 100, "alternate-exchange": "amq.fanout"}},
    "operator-policies/v/n": {"pattern": "^q$", "apply-to": "queues", "definition": {"max-length": 50}},
    "exchanges/v/x": {"type": "topic", "durable": True},
    "queues/v/q": {"durable": True, "arguments": {"x-queue-type": "quorum", "x-group-by": "routing-key", "x-dead-letter-exchange": "missing"}},
    "queues/v/unique": {"durable": True, "arguments": {"x-message-deduplication": True}},
    "queues/v/idle": {"durable": True},
    "queues/v/s": {"durable": True, "arguments": {"x-queue-type": "stream"}},
    "stream/super-streams/v/super": {"partitions": 1},
    "parameters/shovel/v/n": {"value": {"src-uri": "amqp:///v", "src-queue": "idle", "dest-uri": "amqp:///v", "dest-queue": "unique"}},
    "parameters/shovel/v/failing": {"value": {"src-uri": CLOSED, "src-exchange": "x", "dest-uri": "amqp:///v", "dest-exchange": "x"}},
    "parameters/federation-upstream/v/n": {"value": {"uri": CLOSED}},
    "policies/v/federated": {"pattern": "^(idle|amq.direct)$", "definition": {"federation-upstream": "n"}},
}
PATH_VALUES = {
    **{"vhost": "v", "user": "guest", "node": "node1", "name": "n", "component": "shovel", "queue": "q", "exchange": "x"},
    **{"source": "x", "kind": "q", "destination": "q", "properties_key": "k"},
    **{"within": "9999", "unit": "years", "port": "1", "protocol": "amqp", "pattern": ".*"},
}
#: Queries that add fields to a response. A route ignores the parameters that it does not have.
OPTIONS = "health=true&queues=true&memory=true&partial=true&user=guest&header=a%3D1&exchange=x&key=k&pattern=.*&name=q"
SAMPLES = "&".join(f"{kind}_age=60&{kind}_incr=30" for kind in ("lengths", "msg_rates", "data_rates"))
QUERIES = ["", f"vhost=v&{OPTIONS}&{SAMPLES}", "page=1&diff=true"]

#: The body for each operation other than `GET` whose response has one, in the order of the requests.
CHANGES = {
    ("post", "/api/policies/{vhost}/{name}/preview"): {"pattern": "", "definition": {"max-length": 0}},
    ("post", "/api/operator-policies/{vhost}/{name}/preview"): {"pattern": "", "definition": {"max-length": 0}},
    ("post", "/api/parameters/{component}/{vhost}/{name}/preview"): {"value": {"src-uri": "amqp://", "src-queue": "q", "dest-uri": "amqp://", "dest-queue": "other"}},
    ("post", "/api/exchanges/{vhost}/{exchange}/publish"): MESSAGE,
    ("post", "/api/exchanges/{vhost}/{exchange}/watch"): {"truncate": 100},
    ("post", "/api/queues/{vhost}/{queue}/get"): GET,
    ("post", "/api/queues/{vhost}/{queue}/messages/search"): {"min_age_ms": 0},
    ("post", "/api/queues/{vhost}/{queue}/messages/delete"): {"message_id": "none"},
    ("post", "/api/queues/{vhost}/{queue}/return"): {"dry_run": True},
    ("post", "/api/queues/{vhost}/{queue}/move"): {"queue": "idle", "count": 1},
    ("post", "/api/queues/{vhost}/{queue}/parked/move"): {"queue": "idle"},
    ("post", "/api/queues/{vhost}/{queue}/parked/return"): None,
    ("delete", "/api/queues/{vhost}/{queue}/parked"): None,
    ("post", "/api/queues/{vhost}/{queue}/delayed/purge"): None,
    ("post", "/api/retained/{vhost}/delete"): {"filter": "#"},
    ("post", "/api/queues/{vhost}/{queue}/consume"): {"count": 1},
    ("post", "/api/streams/{vhost}/{queue}/truncate"): {"before": 1},
    ("post", "/api/queues/{vhost}/{queue}/update"): {"arguments": {"x-max-length": 1000}},
    ("post", "/api/exchanges/{vhost}/{exchange}/update"): {"arguments": {"alternate-exchange": "amq.fanout"}},
    ("post", "/api/auth/explain"): {"user": "guest", "password": "guest"},
    ("post", "/api/restores/{id}/check"): None,
    ("post", "/api/restores/{id}/begin"): None,
    ("post", "/api/restores/preview"): {"vhost": "v", "definitions": {}, "queues": [], "follows_dead_letters": True},
    ("post", "/api/session"): None,
    ("post", "/api/routing/history/{id}/undo"): None,
    ("post", "/api/definitions"): {"users": [{"name": "idle", "password": "q", "tags": ""}]},
    ("post", "/api/all-configuration"): {},
    ("post", "/api/definitions/{vhost}"): {"parameters": [{"component": "shovel", "name": "invalid", "value": {}}]},
    ("post", "/api/definitions/{vhost}/plan"): {"queues": [{"name": "planned"}]},
    ("post", "/api/definitions/{vhost}/apply"): {"queues": [{"name": "planned"}]},
    ("put", "/api/queues/quorum/{vhost}/{queue}/leader"): {"node": "node2"},
    ("post", "/api/cluster/drain/{node}"): None,
    ("post", "/api/cluster/revive/{node}"): None,
    ("post", "/api/cluster/stop-turn"): None,
}
#: These need an identity provider, a lost shard or a dead node. Their schemas come from their types.
NOT_REQUESTED = {
    ("post", "/api/auth/sso/authorize"),
    ("post", "/api/auth/sso/token"),
    ("get", "/api/ring/shards/{shard}/recovery"),
    ("post", "/api/ring/shards/{shard}/recovery"),
    ("post", "/api/cluster/forget/{node}"),
}


class Broker:
    """The API of a cluster that has `OBJECTS`, and clients of each protocol."""

    def __init__(self, cluster):
        self.api = cluster.api(1)
        self.document = self.api.get("openapi.json")
        self.schemas = {name: strict(schema) for name, schema in self.document["components"]["schemas"].items()}

    def send(self, method, target, body=None):
        with contextlib.closing(http.client.HTTPConnection(HOST, self.api.port, timeout=TIMEOUT_S)) as connection:
            connection.request(method.upper(), target, None if body is None else json.dumps(body), {"Authorization": self.api.authorization})
            response = connection.getresponse()
            return str(response.status), json.loads(response.read() or "null")

    def target(self, path):
        values = dict(PATH_VALUES)
        if "restores" in path:
            values["id"] = "0" * 32
        if path.endswith("/undo"):
            self.api.put("exchanges", "v", "undone", body={"type": "direct"})
            values["id"] = str(self.api.request("GET", "routing", "history", query="exchange=undone")[1]["changes"][0]["id"])
        if "stream" in path:
            values["queue"] = "s"
        if kind := re.search(r"(stream/connections|connections|channels)/(\{vhost\}/)?\{name\}", path):
            rows = [row for row in self.api.get(*kind[1].split("/")) if ("container_id" in row) == path.endswith("/sessions")]
            names = [row["name"] for row in rows if row.get("type") != "direct" and row.get("consumer_count") != 0]
            assert names, f"no node has reported its {kind[1]}"
            values["name"] = names[0]
        return path.format_map({name: quote(value, safe="") for name, value in values.items()})

    def mismatches(self, method, path, query="", body=None):
        """Sends a request until it gets one of the operation's own statuses, and validates the response."""
        responses = self.document["paths"][path][method]["responses"]

        def attempt():
            status, response = self.send(method, f"{self.target(path)}?{query}", body)
            assert "content" in responses.get(status, {}), (method, path, query, status, response)
            return responses[status]["content"]["application/json"]["schema"], response

        return [f"{method} {path}?{query}: {found}" for found in mismatches(self.schemas, *eventually(attempt, TIMEOUT_S))]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with stream_cluster(tmp_path_factory.mktemp("responses"), 3) as (cluster, connect), contextlib.ExitStack() as clients:
        api = cluster.api(1)
        for path, body in OBJECTS.items():
            api.put(*path.split("/"), body=body)
        session = clients.enter_context(Client(cluster.amqp(2), vhost="v")).session()
        session.sender(None).send(Message(value=[1], properties={"to": "/queues/s"}, footer={"x-sum": 1}))
        session.receiver("/queues/s", source={"filter": {Symbol("f"): Described(Symbol("rabbitmq:stream-offset-spec"), "first")}})
        for kind, destination in (("q", "q"), ("q", "unique"), ("e", "amq.topic")):
            api.post("bindings", "v", "e", "x", kind, destination, body={"routing_key": "k"})
        for _ in range(3):
            api.post("exchanges", "v", "x", "publish", body=MESSAGE)
        api.post("exchanges", "v", "x", "publish", body=MESSAGE | {"properties": {"headers": {"x-delivery-delay": 3_600_000}}})
        api.post("queues", "v", "q", "get", body=GET | {"ackmode": "reject_requeue_false"})

        tls = ssl.create_default_context(cafile=cluster.authority.folder / "ca.pem")
        client = connect(1, vhost="v", tls=tls)
        assert client.declare_publisher("s", "writer") == OK
        client.publish([data_section(b"x")])
        assert client.subscribe("s", properties={"name": "reader"}) == OK
        api.put("streams", "v", "s", "offsets", "reader", body={"offset": 0})

        with Connection(cluster.amqp(2), vhost="v") as connection:
            channel = connection.channel()
            channel.qos(1)
            channel.consume("q")
            channel.deliveries(1)
            eventually(lambda: api.get("queues", "v", "q")["messages_parked"], TIMEOUT_S)
            eventually(lambda: api.get("overview")["failed_link_count"] >= 3, TIMEOUT_S)
            yield Broker(cluster)


def strict(schema):
    """Converts an OpenAPI 3.0 schema to a JSON schema that rejects the fields that it does not list."""
    schema = dict(schema)
    for key in ("items", "additionalProperties"):
        if isinstance(schema.get(key), dict):
            schema[key] = strict(schema[key])
    for key in schema.keys() & {"oneOf", "anyOf", "allOf"}:
        schema[key] = [strict(part) for part in schema[key]]
    if schema.get("type") == "object":
        schema["properties"] = {name: strict(field) for name, field in schema.get("properties", {}).items()}
        schema.setdefault("additionalProperties", False)
    if schema.get("nullable") and "type" in schema:
        schema["type"] = [schema["type"], "null"]
    return schema


def mismatches(schemas, schema, response):
    """Validates a response against a schema, which may refer to the named `schemas`."""

    def leaves(error):
        return [leaf for inner in error.context for leaf in leaves(inner)] or [f"{error.json_path}: {error.message[-200:]}"]

    validator = jsonschema.Draft4Validator(strict(schema) | {"components": {"schemas": schemas}})
    return sorted({leaf for error in validator.iter_errors(response) for leaf in leaves(error)})


def operations_with_json(document):
    for path, item in document["paths"].items():
        for method in item.keys() - {"parameters"}:
            if "application/json" in item[method]["responses"].get("200", {}).get("content", {}):
                yield method, path


def test_reads_match_the_document(broker):
    paths = [path for method, path in operations_with_json(broker.document) if method == "get" and (method, path) not in NOT_REQUESTED]
    assert len(paths) > 100
    found = [mismatch for path in paths for query in QUERIES for mismatch in broker.mismatches("get", path, query)]
    assert not found, "\n".join(found)


def test_undocumented_field_is_a_mismatch(broker):
    schema = {"$ref": "#/components/schemas/Queue"}
    queue = eventually(lambda: (found := broker.api.get("queues", "v", "q")).get("consumer_details") and len(found) >= 42 and found, TIMEOUT_S)
    for name, field in (("Queue", "messages_parked"), ("Consumer", "consumer_tag"), ("Rate", "rate")):
        schemas = copy.deepcopy(broker.schemas)
        del schemas[name]["properties"][field]
        assert any(f"'{field}' was unexpected" in found for found in mismatches(schemas, schema, queue)), field


def test_changes_match_the_document(broker):
    changes = {(method, path) for method, path in operations_with_json(broker.document) if method != "get"}
    assert changes - NOT_REQUESTED == set(CHANGES)
    found = [mismatch for (method, path), body in CHANGES.items() for mismatch in broker.mismatches(method, path, "report=true" * ("/queues/" not in path), body)]
    assert not found, "\n".join(found)
