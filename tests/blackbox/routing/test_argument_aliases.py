"""LavinMQ's spellings take effect in every kind of declaration, and what cannot take effect is refused."""

import pytest

from amqp import refused
from targets import ApiError

HOUR = {"x-delay": 3_600_000}


@pytest.fixture(autouse=True)
def only_warren(nodes):
    nodes.target.skip_on("rabbitmq", "RabbitMQ ignores these arguments")


@pytest.fixture(params=["amqp", "http", "import"])
def declare(request, nodes):
    """Declares an exchange, or a queue if there is no type, and repeats that on another node."""

    def declare(name, kind, arguments):
        objects, body = "exchanges" if kind else "queues", {"type": kind or "classic", "durable": True, "arguments": arguments}
        for node in (1, 2):
            if request.param == "import":
                nodes.api(node).post("definitions", nodes.vhost, body={objects: [{"name": name, **body}]})
            elif request.param == "http":
                nodes.api(node).put(objects, nodes.vhost, name, body=body)
            elif kind:
                nodes.channel(node).exchange_declare(name, kind, arguments=arguments)
            else:
                nodes.channel(node).queue_declare(name, arguments=arguments)

    return declare


def test_exchange_hashes_the_named_header(nodes, declare):
    declare("x", "x-consistent-hash", {"x-hash-on": "customer"})
    ch = nodes.channel(3, confirm=True)
    for queue in "ab":
        ch.queue_declare(queue)
        ch.queue_bind(queue, "x", "1")
    ch.confirms([ch.publish("x", f"key{number}", headers={"customer": "c"}) for number in range(20)])
    assert sorted(ch.exists(queue).message_count for queue in "ab") == [0, 20]


def test_exchange_delays_by_type_or_argument(nodes, declare):
    declare("by-type", "x-delayed-exchange", {"x-delayed-type": "topic"})
    declare("by-argument", "topic", {"x-delayed-exchange": True})
    declare("off", "topic", {"x-delayed-exchange": False})
    nodes.api().put("exchanges", nodes.vhost, "by-field", body={"type": "topic", "delayed": True})
    ch = nodes.channel(3, confirm=True)
    ch.queue_declare("q")
    for exchange in ("by-type", "by-argument", "by-field", "off"):
        ch.queue_bind("q", exchange, "a.*")
        assert ch.routed(exchange, "a.b", exchange.encode(), headers=HOUR)
    assert ch.bodies("q") == [b"off"]


def test_alternate_exchange_and_key_header_take_effect(nodes, declare):
    declare("x", "direct", {"x-alternate-exchange": "amq.fanout"})
    declare("q", None, {"x-message-deduplication": True, "x-deduplication-header": "order"})
    ch = nodes.channel(3, confirm=True)
    ch.queue_bind("q", "amq.fanout")
    for body in (b"first", b"repeat"):
        assert ch.routed("x", "unbound", body, headers={"order": 1})
    assert ch.bodies("q") == [b"first"]


def test_alias_needs_permission_on_the_alternate_exchange(nodes, names):
    user, arguments = names("user"), {"x-alternate-exchange": "amq.fanout"}
    nodes.api().put("users", user, body={"password": "secret", "tags": "management"})
    try:
        nodes.api().put("permissions", nodes.vhost, user, body=dict.fromkeys(("configure", "write", "read"), "^own$"))
        with nodes.connect(1, user=user, password="secret") as connection:
            assert "amq.fanout" in refused(connection, 403, "exchange.declare", exchange="own", type="direct", arguments=arguments).text
        with pytest.raises(ApiError, match="amq.fanout"):
            nodes.target.api(nodes.number(1), user, "secret").put("exchanges", nodes.vhost, "own", body={"arguments": arguments})
    finally:
        nodes.api().delete("users", user)


def test_deduplication_is_refused_unless_the_exchange_exists(nodes):
    ch, exchange = nodes.channel(1), {"type": "topic", "durable": True, "arguments": {"x-message-deduplication": True}}
    for body in (exchange, {"type": "x-message-deduplication"}):
        assert "set the queue argument" in refused(ch.connection, 406, "exchange.declare", exchange="x", **body).text
        with pytest.raises(ApiError, match="set the queue argument"):
            nodes.api().put("exchanges", nodes.vhost, "x", body=body)
    nodes.api().post("definitions", nodes.vhost, body={"exchanges": [{"name": "x", **exchange}]})
    ch.exchange_declare("x", **exchange)
    assert nodes.api().put("exchanges", nodes.vhost, "x", body=exchange) == 204


def test_delayed_stream_is_refused_unless_the_binding_exists(nodes):
    ch = nodes.channel(1)
    ch.exchange_declare("x", "x-delayed-message", arguments={"x-delayed-type": "direct"})
    ch.queue_declare("s", arguments={"x-queue-type": "stream"})
    assert "streams cannot delay" in refused(ch.connection, 406, "queue.bind", queue="s", exchange="x").text
    with pytest.raises(ApiError, match="streams cannot delay"):
        nodes.api().post("bindings", nodes.vhost, "e", "x", "q", "s", body={})
    nodes.api().post("definitions", nodes.vhost, body={"bindings": [{"source": "x", "destination": "s", "destination_type": "queue", "routing_key": ""}]})
    ch.queue_bind("s", "x")
