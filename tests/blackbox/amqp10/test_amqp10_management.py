"""The management link of AMQP 1.0: queues, exchanges and bindings."""

import uuid
from urllib.parse import quote, urlencode

import pytest

from amqp10_types import ACCEPTED, RELEASED, Array, Message, Raw, Uint, Ulong, composite, encode
from helpers import spread_only

QUORUM = {"arguments": {"x-queue-type": "quorum"}}
BINDING = {"source": "amq.direct", "destination_queue": "q", "binding_key": "k", "arguments": {}}


@pytest.fixture
def session(broker):
    return broker.session()


@pytest.fixture
def call(session):
    return session.management().request


@pytest.mark.parametrize("kind", ["classic", "quorum", "stream"])
def test_queue_is_described_in_the_types_that_clients_expect(broker, session, call, kind):
    arguments, node = {"x-queue-type": kind, "x-max-length-bytes": 10**10}, session.client.remote.properties["node"]
    path = "/queues/a%2Fb+%C3%A9"
    status, created = call("PUT", path, {"arguments": arguments})
    assert (status, created["name"], created["message_count"]) == (201, "a/b+é", 0)
    assert session.sender(path).send_all([b"1", b"2"]) == [ACCEPTED] * 2
    status, queue = call("GET", path)
    flags = {"durable": True, "auto_delete": False, "exclusive": False}
    state = {"leader": node, "replicas": [node], "message_count": 2, "consumer_count": 0}
    assert (status, queue) == (200, {"name": "a/b+é", "vhost": broker.vhost, "type": kind, "arguments": arguments} | flags | state)
    assert [type(queue[field]) for field in state] == [str, Array, Ulong, Uint]
    assert {type(key) for key in [*queue, *queue["arguments"]]} == {str}
    assert call("PUT", path, {"arguments": arguments}) == (200, queue)
    assert broker.channel().queue_declare("a/b+é", arguments=arguments).message_count == 2


def test_undefined_queue_type_means_the_default(broker, call):
    arguments = {"x-queue-type": "undefined", "x-max-length": 3}
    status, queue = call("PUT", "/queues/q", {"arguments": arguments})
    assert (status, queue["type"], queue["arguments"]["x-max-length"]) == (201, "classic", 3)
    broker.channel().queue_declare("q", arguments=arguments)


@pytest.mark.parametrize("kind", ["classic", "quorum", "stream"])
def test_response_to_a_deletion_precedes_the_detaches(broker, session, call, kind):
    address, other = broker.queue(kind=kind), session.client.session()
    sender, receiver = other.sender(address), other.receiver(address)
    sender.send(b"")
    session.client.frame_kinds.clear()
    assert call("DELETE", address)[0] == 200
    assert {link.wait_detached().condition for link in (sender, receiver)} == {"amqp:resource-deleted"}
    assert [name for name in session.client.frame_kinds if name != "flow"] == ["transfer", "detach", "detach"]


def test_purge_and_deletion_report_their_messages(session, call):
    call("PUT", "/queues/q", QUORUM)
    sender = session.sender("/queues/q")
    sender.send_all([b""] * 3)
    assert call("DELETE", "/queues/q/messages") == (200, {"message_count": 3})
    sender.send(b"")
    assert [call("DELETE", "/queues/q") for _ in range(2)] == [(200, {"message_count": 1}), (200, {"message_count": 0})]
    assert call("GET", "/queues/q")[0] == call("DELETE", "/queues/q/messages")[0] == 404


def test_exclusive_queue_is_locked_until_its_connection_closes(broker, call):
    owner = broker.session()
    declare = owner.management().request
    assert [declare("PUT", "/queues/q", {"exclusive": True})[0] for _ in range(2)] == [201, 200]
    owner.receiver("/queues/q")
    queue = call("GET", "/queues/q")[1]
    assert (queue["exclusive"], queue["consumer_count"]) == (True, 1)
    for request in ("PUT", "/queues/q", {"exclusive": True}), ("DELETE", "/queues/q"), ("DELETE", "/queues/q/messages"), ("POST", "/bindings", BINDING):
        status, text = call(*request)
        assert status == 400 and "locked queue" in text, request
    owner.client.close()
    assert call("GET", "/queues/q")[0] == 404


@pytest.mark.parametrize("body", [{}, {"type": "topic", "durable": False, "auto_delete": True, "internal": True, "arguments": {"alternate-exchange": "a"}}])
def test_exchange_requests_are_idempotent(broker, call, body):
    assert [call("PUT", "/exchanges/x", body) for _ in range(2)] == [(204, None)] * 2
    expected = {"type": "direct", "durable": True, "auto_delete": False, "internal": False, "arguments": {}} | body
    exchange = broker.api.get("exchanges", broker.vhost, "x")
    assert {field: exchange[field] for field in expected} == expected
    assert [call("DELETE", "/exchanges/x") for _ in range(2)] == [(204, None)] * 2
    assert "x" not in [exchange["name"] for exchange in broker.api.get("exchanges", broker.vhost)]


@pytest.mark.parametrize("kind", ["queue", "exchange"])
def test_binding_is_deleted_by_its_location(call, kind):
    key = "a b+c;d=é&/"
    for path in "/queues/d", "/exchanges/d", f"/{kind}s/other":
        call("PUT", path, {})
    ends = {"source": "amq.headers", f"destination_{kind}": "d", "binding_key": key}
    bindings = [ends | {"arguments": arguments} for arguments in ({}, {"n": 1}, {"x-match": "any", "n": 2})]
    unrelated = [ends | {"binding_key": ""}, ends | {"source": "amq.match"}, ends | {f"destination_{kind}": "other"}]
    for binding in bindings * 2 + unrelated:
        assert call("POST", "/bindings", binding) == (204, None)

    def listed():
        status, found = call("GET", "/bindings?" + urlencode({"src": "amq.headers", f"dst{kind[0]}": "d", "key": key}))
        assert status == 200
        return {binding.pop("location"): binding for binding in sorted(found, key=lambda binding: len(binding["arguments"]))}

    remaining = listed()
    assert list(remaining.values()) == bindings
    assert next(iter(remaining)) == f"/bindings/src=amq.headers;dst{kind[0]}=d;key={quote(key, safe='')};args="
    while remaining:
        location, _ = remaining.popitem()
        assert [call("DELETE", location) for _ in range(2)] == [(204, None)] * 2
        assert listed() == remaining


def test_list_of_bindings_is_bounded(call):
    call("PUT", "/queues/q", {})
    statuses = []
    for number in range(11):
        call("POST", "/bindings", BINDING | {"arguments": {"n": number, "padding": bytes(100_000)}})
        statuses.append(call("GET", "/bindings?src=amq.direct&dstq=q&key=k")[0])
    assert statuses == [200] * 10 + [400]


REFUSALS = [
    (409, "inequivalent", "PUT", "/queues/q", QUORUM),
    (409, "x-max-length", "PUT", "/queues/new", {"arguments": {"x-max-length": "many"}}),
    (403, "amq.", "PUT", "/queues/amq.new", {}),
    (400, "name", "PUT", "/queues/", {}),
    (400, "colour", "PUT", "/queues/new", {"colour": "red"}),
    (400, "boolean", "PUT", "/queues/new", {"durable": 1}),
    (400, "map", "PUT", "/queues/new", []),
    (400, "string keys", "PUT", "/queues/new", {"arguments": {1: 2}}),
    (400, "255 bytes", "PUT", "/queues/new", {"arguments": {"k" * 256: 2}}),
    (400, "255 bytes", "PUT", "/queues/" + "n" * 256, {}),
    (400, "can express", "PUT", "/queues/new", {"arguments": {"x-max-length": float("nan")}}),
    (400, "distinct keys", "PUT", "/queues/new", {"arguments": {"k": 1, Raw(encode("k")): 2}}),
    (400, "line breaks", "PUT", "/queues/a%0Ab", {}),
    (400, "percent-encoded", "PUT", "/queues/a b", {}),
    (400, "stream", "DELETE", "/queues/s/messages", None),
    (409, "inequivalent", "PUT", "/exchanges/amq.topic", {}),
    (400, "unknown exchange type", "PUT", "/exchanges/new", {"type": "odd"}),
    (403, "amq.", "PUT", "/exchanges/amq.new", {}),
    (403, "default exchange", "PUT", "/exchanges/", {}),
    (403, "amq.topic", "DELETE", "/exchanges/amq.topic", None),
    (400, "no exchange", "POST", "/bindings", BINDING | {"source": "missing"}),
    (400, "no queue 'missing' in vhost", "POST", "/bindings", BINDING | {"destination_queue": "missing"}),
    (403, "default exchange", "POST", "/bindings", BINDING | {"source": ""}),
    (400, "source", "POST", "/bindings", BINDING | {"source": None}),
    (400, "either", "POST", "/bindings", BINDING | {"destination_exchange": "amq.topic"}),
    (400, "255 bytes", "POST", "/bindings", BINDING | {"binding_key": "k" * 256}),
    (400, "dstq", "GET", "/bindings?src=amq.direct&key=k", None),
    (400, "args", "DELETE", "/bindings/src=amq.direct;dstq=q;key=k", None),
    (400, "binary", "PUT", "/auth/tokens", {}),
    (404, "unknown request", "GET", "/users", None),
    (404, "unknown request", "PATCH", "/queues/q", None),
    (400, "subject", None, "/queues/q", None),
]


def test_refused_requests_change_nothing_and_keep_the_link(broker, call):
    broker.queue("q", "classic"), broker.queue("s", "stream")
    before = broker.api.get("definitions", broker.vhost)
    for expected, explanation, *request in REFUSALS:
        status, text = call(*request)
        assert status == expected and explanation in text, (request, text)
    assert broker.api.get("definitions", broker.vhost) == before


def test_pipelined_requests_run_in_order_and_keep_their_ids(session):
    link = session.management()
    requests = [("PUT", "text", "201"), ("GET", Ulong(7), "200"), ("DELETE", uuid.uuid4(), "200"), ("GET", b"binary", "404")] * 5
    link.receiver.flow(len(requests))
    for method, request_id, _ in requests:
        # Like Qpid Proton, this omits a null body.
        link.sender.transfer(Raw(encode(composite("properties", message_id=request_id, to="/queues/q", subject=method, reply_to="$me"))))
    for (_, request_id, status), response in zip(requests, link.receiver.take(len(requests)), strict=True):
        assert response.settled and response.message.application == {"http:response": "1.1"}
        assert response.message.properties == {"subject": status, "correlation_id": request_id}
        assert type(response.message.properties["correlation_id"]) is type(request_id)


def test_response_without_credit_ends_the_session(session):
    session.management().sender.transfer(Message(value=None, properties={"message_id": "1", "to": "/queues/q", "subject": "GET", "reply_to": "$me"}))
    assert session.wait_ended().condition == "amqp:precondition-failed"


@spread_only
def test_change_applies_on_all_nodes_before_its_response(connect):
    first, second, third = sessions = [connect(number).session() for number in (1, 2, 3)]
    call, look, sender = first.management().request, second.management().request, third.sender("/exchanges/amq.direct/k")
    for _ in range(5):
        assert call("PUT", "/queues/q", QUORUM)[0] == 201
        queue = look("GET", "/queues/q")[1]
        assert queue["leader"] in set(queue["replicas"]) == {session.client.remote.properties["node"] for session in sessions}
        call("POST", "/bindings", BINDING)
        assert sender.send(b"") == ACCEPTED
        call("DELETE", "/bindings/src=amq.direct;dstq=q;key=k;args=")
        assert sender.send(b"") == RELEASED
        assert call("DELETE", "/queues/q") == (200, {"message_count": 1})
        assert look("GET", "/queues/q")[0] == 404


def test_previous_arguments_are_accepted_after_an_update(broker, call):
    assert call("PUT", "/queues/q", {})[0] == 201
    broker.api.post("queues", broker.vhost, "q", "update", body=QUORUM)
    status, queue = call("PUT", "/queues/q", {})
    assert (status, queue["type"]) == (200, "quorum")
    assert call("PUT", "/queues/q", {"arguments": {"x-max-length": 1}})[0] == 409
