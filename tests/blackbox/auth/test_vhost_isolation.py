"""A policymaker of one virtual host can neither read nor change another.

The routes come from the OpenAPI document. A new route is therefore tested at once, and a new path
parameter or request schema fails the test until the tables below have a value for it.

All virtual hosts have objects named `known`, so that requests find something. Almost everything else
in the other virtual hosts contains the word `hush`, which no response to the tenant may contain.
"""

import contextlib
import http.client
import itertools
import json
import re
from urllib.parse import quote, urlencode

import pytest
from amqp import Connection, ConnectionClosed
from amqp10_client import Client, Closed, Detached
from amqp10_types import ACCEPTED, RELEASED, Message, Symbol
from identity import node_with
from links import EVERYTHING, until
from ports import free_ports
from stream_client import OK, VHOST_REFUSED, Refused, StreamClient
from targets import HOST, ApiError

SECRET = "hush"
OWN, VICTIM, MISSING = "tenant", "victim", "absent"
#: The default virtual host is a victim too, because routes and URIs fall back to it.
OTHERS = [VICTIM, "/"]
#: A queue and an exchange that only the others have. The tenant names them, so they cannot be secret.
FOREIGN = "foreign"
#: The number of protocols, each with one connection to each virtual host.
PROTOCOLS = 3

PATH_VALUES = {
    "queue": ["known", "known-stream"],
    "exchange": ["known"],
    "source": ["known"],
    "destination": ["known"],
    "kind": ["q"],
    "properties_key": ["key"],
    "name": ["known", "cluster_name"],
    "component": ["shovel", "federation-upstream", "operator_policy", "vhost-limits", "vhost-metadata", "other"],
    "user": ["owner"],
    "pattern": ["known"],
    "id": ["0"],
    "shard": ["0"],
    "port": ["1"],
    "protocol": ["amqp"],
    "within": ["1"],
    "unit": ["days"],
}
#: A valid body for each schema of the routes that the tenant may call in its own virtual host.
BODIES = {
    "NewExchange": {"type": "direct", "durable": True},
    "NewQueue": {"durable": True, "arguments": {"x-dead-letter-exchange": "open-missing"}},
    "NewBinding": {"routing_key": "added"},
    "NewMessage": {"properties": {}, "routing_key": "key", "payload": "forged", "payload_encoding": "string"},
    "NewGet": {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"},
    "NewConsume": {"close": True},
    "WatchRequest": {"truncate": 100},
    "NewMove": {"queue": "moved"},
    "NewReturn": {"dry_run": False},
    "NewSearch": {"min_age_ms": 0},
    "NewMessageDeletion": {"min_age_ms": 1},
    "NewRetainedDeletion": {"filter": "#"},
    "ArgumentUpdate": {"arguments": {"note": "changed"}},
    "Definitions": {"queues": [{"name": "applied"}]},
    "NewTruncation": {"all": True},
    "NewOffset": {"offset": 0},
    "NewSuperStream": {"partitions": 1},
    "NewPolicy": {"pattern": "known", "definition": {"max-length": 0}},
    "NewParameter": {"value": "changed"},
    "NewSignOn": {"ui_url": "http://localhost/"},
    "NewGrant": {"ui_url": "http://localhost/"},
}


class Broker:
    """A node with the tenant's virtual host and two others, all with the same kinds of objects."""

    def __init__(self, node, stream_port):
        self.node, self.admin, self.tenant = node, node.api(), node.api(OWN, "p")
        self.stream_address, self.clients = (HOST, stream_port), []
        self.admin.put("users", OWN, body={"password": "p", "tags": "management,policymaker"})
        self.admin.put("users", "owner", body={"password": "p", "tags": "policymaker"})
        self.channels = {vhost: self.furnish(vhost, SECRET, "owner") for vhost in OTHERS}
        for channel in self.channels.values():
            channel.exchange_declare(FOREIGN, "direct"), channel.queue_declare(FOREIGN), channel.queue_bind(FOREIGN, "known", "key")
        self.own = self.furnish(OWN, "open", OWN)
        until(lambda: all(shovel["state"] != "starting" for shovel in self.admin.get("shovels")))

    def connect(self, vhost, user, **options):
        self.clients.append(Connection((HOST, self.node.amqp), vhost=vhost, user=user, password="p", timeout=60, **options))
        channel = self.clients[-1].channel()
        channel.confirm_select()
        return channel

    def session(self, vhost, user, **options):
        """Returns an AMQP 1.0 session on a new connection."""
        self.clients.append(Client((HOST, self.node.amqp), user, "p", vhost, timeout=60, **options))
        return self.clients[-1].session()

    def furnish(self, vhost, word, user):
        put = self.admin.put
        put("vhosts", vhost, body={"description": word, "tracing": True})
        put("permissions", vhost, user, body=EVERYTHING)
        put("permissions", vhost, "guest", body=EVERYTHING)
        channel = self.connect(vhost, user, properties={"connection_name": word})
        for name in "known", word:
            channel.exchange_declare(name, "direct", durable=True, arguments={"note": word})
        for name in "known", "moved", word, f"{word}-idle":
            channel.queue_declare(name, arguments={"x-dead-letter-exchange": f"{word}-missing"})
        channel.queue_declare("known-stream", arguments={"x-queue-type": "stream"})
        for queue in "known", "known-stream", word:
            channel.queue_bind(queue, "known", "key")
        assert channel.routed("known", "key", word.encode())
        assert not channel.routed("known", word)
        channel.consume(f"{word}-idle", word)
        session = self.session(vhost, user, container_id=word)
        session.sender(f"/exchanges/{word}", name=word), session.receiver(f"/queues/{word}-idle", name=word)
        stream = StreamClient(self.stream_address, vhost, user, "p")
        self.clients.append(stream)
        assert stream.create_super_stream(f"{word}-super", {f"{word}-0": "0"}) == OK
        assert stream.declare_publisher("known-stream", word) == stream.subscribe("known-stream") == OK
        put("streams", vhost, "known-stream", "offsets", word, body={"offset": 0})
        for kind in "policies", "operator-policies":
            put(kind, vhost, "known", body={"pattern": f"^{word}$", "definition": {"max-length": 9}})
        put("vhost-limits", vhost, "max-queues", body={"value": 99})
        uri = f"amqp:///{quote(vhost, safe='')}"
        failing = {"src-uri": uri, "src-queue": f"{word}-missing", "src-predeclared": True, "dest-uri": uri, "dest-queue": word}
        for component, value in ("shovel", failing), ("federation-upstream", {"uri": uri, "queue": word}), ("other", word):
            put("parameters", component, vhost, "known", body={"value": value})
        return channel

    def other_connections(self):
        rows = self.admin.get("connections")
        return sorted(row["name"] for row in rows if row["user"] == "owner")

    def state_of_others(self):
        """Returns everything about the other virtual hosts that the tenant must not change."""
        get = self.admin.get
        state = {"connections": self.other_connections(), "cluster": get("cluster-name"), "users": get("users")}
        state["permissions"] = get("permissions")
        state["upstreams"] = [row for row in get("federation-upstreams") if row["vhost"] != OWN]
        for vhost, channel in self.channels.items():
            queues = {}
            for queue in get("queues", vhost):
                counts = channel.queue_declare(queue["name"], passive=True)
                queues[queue["name"]] = counts.message_count, counts.consumer_count, queue["state"]
            details = {key: get("vhosts", vhost).get(key) for key in ("description", "tracing")}
            shovels = [shovel["state"] for shovel in get("shovels", vhost)]
            state[vhost] = queues, details, shovels, get("definitions", vhost), get("stream", vhost, "known-stream", "tracking")
        return state


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    [port] = free_ports(1)
    with node_with(tmp_path_factory.mktemp("isolation"), {"stream.listen": f"{HOST}:{port}"}) as node:
        broker = Broker(node, port)
        yield broker
        for client in broker.clients:
            client.drop()


@pytest.fixture
def broker(running):
    before = running.state_of_others()
    yield running
    assert running.state_of_others() == before


LOCAL = f"amqp:///{VICTIM}"
FROM_OWN = {"src-uri": f"amqp:///{OWN}", "src-queue": "known"}
TO_OWN = {"dest-uri": f"amqp:///{OWN}", "dest-queue": "loot"}
REFUSED_PARAMETERS = {
    "shovel from a queue": ("shovel", {"src-uri": LOCAL, "src-queue": "known", **TO_OWN}),
    "shovel from the default vhost": ("shovel", {"src-uri": "amqp://", "src-queue": "known", **TO_OWN}),
    "shovel from the events": ("shovel", {"src-uri": "amqp://", "src-exchange": "amq.rabbitmq.event", **TO_OWN}),
    "shovel with a second URI": ("shovel", {"src-uri": [f"amqp:///{OWN}", LOCAL], "src-queue": "known", **TO_OWN}),
    "shovel with a user name": ("shovel", {"src-uri": f"amqp://owner@/{VICTIM}", "src-queue": "known", **TO_OWN}),
    "shovel as the loopback user": ("shovel", {"src-uri": f"amqp://{HOST}:PORT/{VICTIM}", "src-queue": "known", **TO_OWN}),
    "shovel as the loopback user of a directory": ("shovel", {"src-uri": f"amqp://GUEST%20@{HOST}:PORT/{VICTIM}", "src-queue": "known", **TO_OWN}),
    "shovel into a queue": ("shovel", {**FROM_OWN, "dest-uri": LOCAL, "dest-queue": "known"}),
    "shovel into any exchange": ("shovel", {**FROM_OWN, "dest-uri": LOCAL}),
    "upstream": ("federation-upstream", {"uri": LOCAL}),
    "upstream as the loopback user": ("federation-upstream", {"uri": f"amqp://guest:guest@{HOST}:PORT/{VICTIM}"}),
    "set with a URI": ("federation-upstream-set", [{"upstream": "known", "uri": LOCAL}]),
}


@pytest.mark.parametrize(("component", "value"), REFUSED_PARAMETERS.values(), ids=REFUSED_PARAMETERS)
def test_parameter_cannot_reach_another_vhost(broker, component, value):
    value = json.loads(json.dumps(value).replace("PORT", str(broker.node.amqp)))
    with pytest.raises(ApiError, match="HTTP 400"):
        broker.tenant.put("parameters", component, OWN, "attempt", body={"value": value})


SET = {"federation-upstream-set": "mine"}
NAMED = {"queue": "shared", "exchange": "shared"}
#: The keys of an administrator's upstream, the tenant's overrides in a set, and the policy.
REDIRECTIONS = {
    "set renames": (NAMED, {"queue": "known", "exchange": "known"}, SET),
    "set clears the names": (NAMED, {"queue": "", "exchange": None}, SET),
    "set without overrides": ({}, {}, SET),
    "policy names the upstream": ({}, {}, {"federation-upstream": "offer"}),
    "policy matches the upstream": ({}, {}, {"federation-upstream-pattern": "^off"}),
}


@pytest.mark.parametrize(("keys", "overrides", "definition"), REDIRECTIONS.values(), ids=REDIRECTIONS)
def test_administrators_upstream_cannot_be_redirected(broker, keys, overrides, definition):
    # The tenant goes first, so that no check of its requests can see the upstream.
    broker.tenant.put("parameters", "federation-upstream-set", OWN, "mine", body={"value": [{"upstream": "offer", **overrides}]})
    broker.tenant.put("policies", OWN, "federate", body={"pattern": "^known$", "priority": 1, "definition": definition})
    broker.admin.put("parameters", "federation-upstream", OWN, "offer", body={"value": {"uri": LOCAL, **keys}})
    try:
        until(lambda: [(link["status"], link.get("failed_end")) for link in broker.admin.get("federation-links", OWN)] == [("paused", "permissions")] * 2)
    finally:
        broker.admin.delete("parameters", "federation-upstream", OWN, "offer")
        broker.admin.delete("policies", OWN, "federate")


def test_protocols_stay_in_their_vhost(broker):
    for vhost in OTHERS:
        with pytest.raises(ConnectionClosed, match="530"):
            broker.connect(vhost, OWN)
        with pytest.raises(Refused) as refused:
            StreamClient(broker.stream_address, vhost, OWN, "p")
        assert refused.value.args[0] == VHOST_REFUSED

    # The firehose, reply addresses and dead letters are routed by the broker itself.
    own, victim = broker.connect(OWN, OWN), broker.connect(VICTIM, "owner")
    own.queue_declare("trace"), own.queue_bind("trace", "amq.rabbitmq.trace", "#")
    inbox = victim.queue_declare(exclusive=True).queue
    victim.consume("amq.rabbitmq.reply-to", no_ack=True)
    assert victim.routed("", inbox, SECRET.encode(), properties={"reply_to": "amq.rabbitmq.reply-to"})
    address = victim.get(inbox).properties["reply_to"]
    own.publish_confirmed("", address, b"forged")
    victim.publish_confirmed("", address, b"genuine")
    assert victim.deliveries(1)[0].body == b"genuine"
    own.queue_declare("expiring", arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "known", "x-dead-letter-routing-key": "key"})
    before = own.queue_declare("known", passive=True).message_count
    assert own.routed("", "expiring", b"dead")
    until(lambda: own.queue_declare("known", passive=True).message_count == before + 1)
    own.consume("trace", no_ack=True)
    assert [message.body for message in own.deliveries(2)] == [b"forged", b"dead"]
    victim.queue_delete(inbox), victim.connection.close(), own.queue_delete("trace")
    until(lambda: len(broker.other_connections()) == PROTOCOLS * len(OTHERS))


def test_amqp_1_0_stays_in_its_vhost(broker):
    for vhost in OTHERS:
        with pytest.raises(Closed, match="unauthorized-access|not-allowed"):
            broker.session(vhost, OWN)
    own, victim = broker.session(OWN, OWN), broker.session(VICTIM, "owner")
    call, anonymous = own.management().request, own.sender(None)
    volatile = {"dynamic": True, "expiry_policy": "link-detach", "capabilities": Symbol("rabbitmq:volatile-queue")}
    receivers = [victim.receiver(None, credit=2, settled=True, source=source) for source in (volatile, {"dynamic": True})]
    victim.sync()
    for address in [f"/queues/{FOREIGN}", *(receiver.remote.source.address for receiver in receivers)]:
        for attach in own.sender, own.receiver:
            with pytest.raises(Detached, match="not-found"):
                attach(address)
        assert anonymous.send(Message(b"forged", properties={"to": address})) == (ACCEPTED if "reply-to" in address else RELEASED)
        assert call("GET", f"{address}?vhost={VICTIM}")[0] == call("DELETE", f"{address}/messages")[0] == 404
        assert call("DELETE", address) == (200, {"message_count": 0})
    for receiver in receivers:
        victim.sender(receiver.remote.source.address).send(b"genuine")
        assert receiver.receive().body == b"genuine"
    assert SECRET not in str(call("GET", "/queues/known"))
    assert call("GET", f"/bindings?src=known&dstq={FOREIGN}&key=key") == (200, [])
    assert call("POST", "/bindings", {"source": FOREIGN, "destination_queue": "known", "binding_key": ""})[0] == 400
    assert call("PUT", "/queues/planted", {"vhost": VICTIM})[0] == 400
    assert call("DELETE", f"/bindings/src=known;dstq={FOREIGN};key=key;args=") == call("DELETE", f"/exchanges/{FOREIGN}") == (204, None)
    assert own.sender("/exchanges/known/key").send(b"own") == own.sender("known").send(b"own") == ACCEPTED
    own.client.close(), victim.client.close()
    until(lambda: len(broker.other_connections()) == PROTOCOLS * len(OTHERS))


def operations(document):
    """Returns each operation with its path and method, deletions last."""
    found = [(path, method, item[method]) for path, item in document["paths"].items() for method in item if method != "parameters"]
    return sorted(found, key=lambda operation: operation[1] == "delete")


def schema_of(operation):
    return operation["requestBody"]["content"]["application/json"]["schema"]["$ref"].rsplit("/", 1)[1]


def body_of(operation):
    if "requestBody" not in operation:
        return None
    # Such a request must be refused before its body is read.
    return {} if operation["description"] == "Requires the administrator tag." else BODIES[schema_of(operation)]


def test_no_route_reaches_another_vhost(broker):
    revealing, accepted = set(), set()
    connections = broker.other_connections()
    values = PATH_VALUES | {"vhost": ["{vhost}"], "node": [broker.admin.get("overview")["node"]]}

    def send(user, method, path, body, vhost):
        """Names the virtual host in the path, the query and the body."""
        target = path.replace(quote("{vhost}"), quote(vhost, safe=""))
        query = {"vhost": vhost, "queue": "known", "exchange": "known", "routing_key": "key"} if vhost else {}
        if body is not None:
            # A route that selects messages takes this condition only in its body.
            query.pop("routing_key", None)
        # A route that refuses unknown fields and parameters gets the plain request too.
        for data, parameters in [(None, query)] if body is None else [(json.dumps(body | {"vhost": vhost}), query), (json.dumps(body), {})]:
            # The node closes a connection whose body it has not read, so none is reused.
            connection = http.client.HTTPConnection(HOST, broker.node.http, timeout=60)
            with contextlib.closing(connection):
                connection.request(method.upper(), f"{target}?{urlencode(parameters)}", data, {"Authorization": user.authorization})
                response = connection.getresponse()
                status, text = response.status, response.read().decode()
            if vhost != OWN or status != 400 or not re.search("unknown (field|query parameter) '", text):
                break
        return status, text

    for template, method, operation in operations(broker.admin.get("openapi.json")):
        names, body = re.findall(r"\{(.*?)\}", template), body_of(operation)
        choices = values | {"name": [*connections, f"{connections[0]} (1)"]} if re.search("connections|channels", template) else values
        for chosen in itertools.product(*(choices[name] for name in names)):
            path = template.format_map({name: quote(value, safe="") for name, value in zip(names, chosen, strict=True)})
            vhosts = [VICTIM, MISSING, "/", OWN] + ([] if "vhost" in names else [""])
            is_read_only = method == "get" and "aliveness-test" not in path
            if is_read_only and SECRET in send(broker.admin, method, path, body, VICTIM)[1]:
                revealing.add(template)
            answers = {vhost: send(broker.tenant, method, path, body, vhost) for vhost in vhosts}
            for vhost, (status, text) in answers.items():
                assert SECRET not in text and (vhost == VICTIM or VICTIM not in text), (method, path, vhost, text)
                assert status < 500 or "health" in path, (method, path, vhost, text)
            if body and answers[OWN][0] < 300:
                accepted.add(schema_of(operation))
            if "vhost" in names:
                status, text = answers[VICTIM]
                assert (status, text.replace(VICTIM, MISSING)) == answers[MISSING], (method, path)
                assert status in (401, 404) and answers["/"][0] == status, (method, path, text)
    assert len(revealing) > 50, "too few routes show the secrets to an administrator, so the test proves little"
    assert set(BODIES) - accepted == {"NewSignOn", "NewGrant"}, "a body is refused even in the tenant's own virtual host"
