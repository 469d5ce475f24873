"""A message with a sampled `traceparent` gets spans from its publish to its removal, and is itself unchanged."""

from __future__ import annotations

import time
import uuid
from collections.abc import Iterator
from typing import Any

import pytest
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.instrumentation.pika import PikaInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor

import amqp10_client
import backups
import mqtt_client
import stomp_client
from amqp import Channel, Connection
from amqp10_types import Message
from launcher import Cluster, Node
from programs import warrenctl
from targets import HOST, eventually
from trace_collector import ERROR, INTERNAL, SERVER, Collector

PARENT = "cd" * 8
QUICK = {"OTEL_BSP_SCHEDULE_DELAY": "50"}


class Trace:
    """A trace of its own, whose `name` also serves for the test's queues."""

    def __init__(self, collector: Collector) -> None:
        self.collector, self.name = collector, uuid.uuid4().hex
        self.headers = {"traceparent": f"00-{self.name}-{PARENT}-01"}

    def spans(self) -> list[dict[str, Any]]:
        return [span for span in list(self.collector.spans) if span["trace"].hex() == self.name]

    def expect(self, *expected: str) -> dict[str, dict[str, Any]]:
        """Waits for exactly these spans, each as its name, outcome and reason, with Q for the trace's name. Returns them by name."""

        def has_all() -> bool:
            parts = [[span["name"], span["warren.outcome"], span.get("warren.reason", "")] for span in self.spans()]
            assert sorted(" ".join(each).strip().replace(self.name, "Q") for each in parts) == sorted(expected)
            return True

        eventually(has_all, 15, "the spans arrive")
        assert {span["parent"].hex() for span in self.spans()} == {PARENT}
        return {span["name"].replace(self.name, "Q"): span for span in self.spans()}


@pytest.fixture(scope="module")
def collector() -> Iterator[Collector]:
    with Collector() as collector:
        yield collector


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, collector) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("spans"), 3, collector.config(), shards=3, protocols=True)
    for node in cluster.nodes:
        node.environment |= QUICK
    with cluster:
        yield cluster


@pytest.fixture
def trace(collector) -> Trace:
    return Trace(collector)


@pytest.fixture
def channel(cluster) -> Iterator[Channel]:
    with backups.confirming(cluster.nodes[0]) as channel:
        yield channel


def take(channel: Channel, queue: str, no_ack: bool = False):
    return eventually(lambda: channel.get(queue, no_ack=no_ack), 15, f"{queue} has a message")


def test_instrumented_pika_and_three_nodes_give_one_trace(cluster, collector):
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(OTLPSpanExporter(f"http://{HOST}:{collector.port}/v1/traces")))
    publisher, leader, consumer = cluster.nodes
    with leader.connect() as declaring, publisher.connect() as publishing, consumer.connect() as consuming:
        declaring.channel().queue_declare("orders", durable=True, arguments={"x-queue-leader-locator": "client-local"})
        declaring.channel().queue_bind("orders", "amq.topic", "order.*")
        sender, receiver = publishing.channel(), consuming.channel()
        for channel in (sender, receiver):
            PikaInstrumentor.instrument_channel(channel, tracer_provider=provider)
        with provider.get_tracer("shop").start_as_current_span("checkout"):
            sender.basic_publish("amq.topic", "order.new", b"secret body")

        def handle(channel, method, properties, body) -> None:
            channel.basic_ack(method.delivery_tag)
            channel.stop_consuming()

        receiver.basic_consume("orders", handle)
        receiver.start_consuming()
    root = collector.find("checkout")
    publish, wait, settle = (collector.find(name, trace=root["trace"]) for name in ("publish amq.topic", "wait orders", "settle orders"))
    spans = [span for span in collector.spans if span["trace"] == root["trace"]]
    (sent,) = [span for span in spans if span["parent"] == root["id"]]
    # The children are the broker's three spans and the consumer's own.
    assert (len(spans), sum(span["parent"] == sent["id"] for span in spans)) == (6, 4)
    assert [span["resource"]["service.instance.id"] for span in (publish, wait, settle)] == ["node1", "node2", "node2"]
    assert [span["kind"] for span in (publish, wait, settle)] == [SERVER, INTERNAL, INTERNAL]
    assert (publish["warren.queues"], settle["warren.outcome"]) == (["orders"], "ack")
    for span in (publish, wait, settle):
        assert span["name"] == f"{span['messaging.operation.name']} {span['messaging.destination.name']}"
        assert (span["messaging.system"], span["rabbitmq.vhost.name"], span["rabbitmq.destination.routing_key"]) == ("rabbitmq", "/", "order.new")
    assert not any(b"secret body" in body for _, body in collector.posts)


@pytest.mark.parametrize("protocol", ["amqp10", "mqtt", "mqtt-retained", "stomp", "http", "transaction"])
def test_publish_of_each_protocol_is_followed(cluster, channel, trace, protocol):
    node, queue = cluster.nodes[1], trace.name
    channel.queue_declare(queue)
    channel.queue_bind(queue, "amq.topic", queue)
    if protocol == "amqp10":
        with amqp10_client.Client((HOST, node.amqp)) as client:
            client.session().sender(f"/exchanges/amq.topic/{queue}").send(Message(b"x", application=trace.headers))
    elif protocol.startswith("mqtt"):
        client = mqtt_client.Client(node.mqtt, "guest")
        client.publish(queue, b"x", retain=protocol.endswith("retained"), user=list(trace.headers.items()))
        client.disconnect()
    elif protocol == "stomp":
        with stomp_client.Client(node.stomp) as client:
            client.connect({"login": "guest", "passcode": "guest"}).send(f"/topic/{queue}", b"x", headers=trace.headers)
    elif protocol == "http":
        body = {"routing_key": queue, "payload": "x", "payload_encoding": "string", "properties": {"headers": trace.headers}}
        node.api().post("exchanges", "/", "amq.topic", "publish", body=body)
    else:
        transactional = channel.connection.channel()
        transactional.call("tx.select")
        for end in ("tx.rollback", "tx.commit"):
            transactional.publish("amq.topic", queue, b"x", headers=trace.headers)
            transactional.call(end)
    take(channel, queue, no_ack=True)
    trace.expect("publish amq.topic routed", "wait Q delivered", "settle Q no_ack")


@pytest.mark.parametrize("durable", [True, False])
def test_message_is_followed_through_retries_and_dead_letters(cluster, channel, trace, durable):
    queue = trace.name
    for name, target, more in [(queue, f"{queue}.retry", {}), (f"{queue}.retry", f"{queue}.end", {"x-message-ttl": 0})]:
        channel.queue_declare(name, durable=durable, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": target, **more})
    channel.queue_declare(f"{queue}.end", durable=durable, arguments={"x-max-priority": 5})
    headers = trace.headers | {"tracestate": "shop=1", "x-delivery-delay": 300}
    assert channel.routed("", queue, headers=headers, properties={"message_id": "m1", "priority": 3})
    with Connection(cluster.amqp(3)) as lost:
        take(lost.channel(), queue)
    channel.reject(take(channel, queue).delivery_tag, requeue=False)
    channel.reject(take(channel, f"{queue}.end").delivery_tag, requeue=False)
    trace.expect(
        "publish amq.default routed",
        *("wait Q delivered", "settle Q requeue channel_lost", "wait Q redelivered", "settle Q reject", "dead-letter Q forwarded rejected"),
        "dead-letter Q.retry forwarded expired",
        *("wait Q.end delivered", "settle Q.end reject", "discard Q.end discarded rejected"),
    )
    assert {(span["messaging.message.id"], span["state"]) for span in trace.spans()} == {("m1", "shop=1")}
    waits = {span["warren.outcome"]: span["seconds"] for span in trace.spans() if span["name"] == f"wait {queue}"}
    assert waits["delivered"] >= 0.29 and waits["redelivered"] == 0


def test_unconfirmed_publish_to_waiting_consumers_is_followed(cluster, channel, trace):
    """The classic queue delivers early, from its second message on."""
    grouped = {"x-group-by": "routing-key"}
    for queue, arguments in [(trace.name, None), (f"{trace.name}.groups", grouped), (f"{trace.name}.stream", {"x-queue-type": "stream"})]:
        channel.queue_declare(queue, arguments=arguments)
        channel.queue_bind(queue, "amq.direct", trace.name)
    channel.consume(trace.name, no_ack=True)
    channel.consume(f"{trace.name}.groups")
    unconfirmed = channel.connection.channel()
    for _ in range(3):
        unconfirmed.publish("amq.direct", trace.name, headers=trace.headers)
        deliveries = channel.deliveries(2, timeout=15)
        channel.ack(0, multiple=True)
        assert len(deliveries) == 2
    each = ["publish amq.direct routed", "wait Q delivered", "settle Q no_ack", "wait Q.groups delivered", "settle Q.groups ack"]
    assert len(trace.expect(*each * 3)["publish amq.direct"]["warren.queues"]) == 3


def test_publish_that_no_queue_stores_says_why(channel, trace):
    channel.queue_declare(trace.name, arguments={"x-max-length": 1, "x-overflow": "reject-publish", "x-message-deduplication": True})
    assert channel.routed("", trace.name, headers={"x-deduplication-header": "key"})
    assert channel.routed("", trace.name, headers=trace.headers | {"x-deduplication-header": "key"})
    assert channel.publish_confirmed("", trace.name, headers=trace.headers).outcome == "nack"
    assert not channel.routed("amq.direct", "nowhere", headers=trace.headers)
    channel.publish("missing", "", headers=trace.headers)
    channel.expect_close(404)
    discards = ["discard Q discarded duplicate", "discard Q discarded refused"]
    spans = trace.expect(*["publish amq.default routed"] * 2, *discards, "publish amq.direct unroutable", "publish missing refused")
    assert (spans["publish missing"]["status"], spans["publish missing"]["error.type"]) == (ERROR, "404")


def test_spans_hide_a_reply_address(cluster, channel, collector, trace):
    channel.queue_declare(trace.name)
    channel.consume("amq.rabbitmq.reply-to", no_ack=True)
    assert channel.routed("", trace.name, properties={"reply_to": "amq.rabbitmq.reply-to"})
    address = take(channel, trace.name, no_ack=True).properties["reply_to"]
    assert channel.routed("", address, headers=trace.headers | {"CC": [trace.name]})
    take(channel, trace.name, no_ack=True)
    spans = trace.expect("publish amq.default routed", "wait Q delivered", "settle Q no_ack")
    assert {span["rabbitmq.destination.routing_key"] for span in spans.values()} == {"amq.rabbitmq.reply-to"}
    assert not any(address.encode() in body for _, body in collector.posts)


def test_spans_name_only_their_own_virtual_host(cluster, channel, trace):
    api, queue = cluster.api(1), trace.name
    api.put("vhosts", "other")
    api.put("queues", "other", "theirs", body={"durable": True})
    channel.queue_declare(queue)
    channel.queue_bind(queue, "amq.direct", "key")
    shovel = {"src-uri": "amqp:///%2F", "src-queue": queue, "dest-uri": "amqp:///other", "dest-queue": "theirs"}
    api.put("parameters", "shovel", "/", "across", body={"value": shovel})
    assert channel.routed("amq.direct", "key", headers=trace.headers)
    with backups.confirming(cluster.nodes[0], "other") as other:
        take(other, "theirs", no_ack=True)
    trace.expect("publish amq.direct routed", "wait Q delivered", "settle Q ack", "publish amq.default routed", "wait theirs delivered", "settle theirs no_ack")
    for span in trace.spans():
        foreign = {"/": ["theirs", "other"], "other": [queue, "amq.direct"]}[span["rabbitmq.vhost.name"]]
        assert not any(name in str(value) for name in foreign for value in span.values()), span


def test_invalid_or_unsampled_parent_is_ignored(channel, collector, trace):
    name, valid = trace.name, trace.headers["traceparent"]
    values = [valid[:-1] + "0", valid[:-1] + "2", valid[:-1], valid + "-more", "ff" + valid[2:], f"00-{name}-{PARENT.upper()}-01", f"00-{name}-{'0' * 16}-01"]
    values += [f"00-{'0' * 32}-{PARENT}-01", "", "é" * 28, valid * 1000, 1, True, [valid], {"traceparent": valid}]
    channel.queue_declare(name)
    for value in [*values, valid]:
        assert channel.routed("", name, headers={"traceparent": value, "tracestate": "a=" + "x" * 10_000})
    assert [got.headers["traceparent"] for got in channel.drain(name)] == [*values, valid]
    spans = trace.expect("publish amq.default routed", "wait Q delivered", "settle Q no_ack")
    assert sum(span.get("rabbitmq.destination.routing_key") == name for span in collector.spans) == 3
    assert spans["wait Q"]["state"] == ""


def received_bytes(node: Node, headers: dict[str, str]) -> list[Any]:
    """Returns what clients of three protocols receive from each kind of queue, also after a requeue and a move."""
    kinds = {"memory": None, "classic": None, "quorum": {"x-queue-type": "quorum"}, "stream": {"x-queue-type": "stream"}}
    received: list[Any] = []
    with backups.confirming(node) as channel, amqp10_client.Client((HOST, node.amqp)) as client:
        for queue, arguments in kinds.items():
            channel.queue_declare(queue, durable=queue != "memory", arguments=arguments)
            channel.queue_bind(queue, "amq.topic", "key")
        channel.queue_declare("moved")
        subscriber = mqtt_client.Client(node.mqtt, "guest", "subscriber")
        subscriber.subscribe("key")
        for properties in ({}, {"priority": 0, "message_id": "m"}, {"expiration": "600000"}):
            assert channel.routed("amq.topic", "key", b"body", headers=headers | {"BCC": ["hidden"]} if properties else headers, properties=properties)
            received.append(subscriber.receive())
        subscriber.disconnect()
        warrenctl(node, "message", "move", "classic", "moved", "--count", "1", "--yes")
        for queue in ("memory", "classic", "quorum", "moved"):
            first = channel.get(queue, no_ack=False)
            channel.reject(first.delivery_tag)
            received += [first, channel.get(queue)]
        received += [client.session().receiver(f"/queues/{queue}", credit=1).receive().payload for queue in ("memory", "classic", "quorum")]
        channel.qos(3)
        channel.consume("stream", arguments={"x-stream-offset": "first"})
        received += channel.deliveries(3, timeout=15)
    return [(each.exchange, each.routing_key, each.header_raw, each.body) if hasattr(each, "header_raw") else each for each in received]


def test_clients_receive_identical_bytes_with_export_on_and_off(tmp_path, collector, trace):
    with Node(tmp_path / "on", collector.config(), environment=QUICK, protocols=True) as on, Node(tmp_path / "off", protocols=True) as off:
        assert received_bytes(on, trace.headers) == received_bytes(off, trace.headers)
        assert collector.find("settle quorum", trace=bytes.fromhex(trace.name), warren__outcome="requeue")


def test_mark_is_harmless_without_export_and_absent_from_a_backup(tmp_path, collector, trace):
    with Node(tmp_path / "node", collector.config(), environment=QUICK) as node:
        with backups.confirming(node) as channel:
            channel.queue_declare(trace.name)
            assert channel.routed("", trace.name, b"body", headers=trace.headers)
        backups.create(node, tmp_path / "backup")
        node.stop()
        del node.config["tracing.otlp_endpoint"]
        node.start()
        node.wait_ready()
        with backups.confirming(node) as channel:
            original = take(channel, trace.name, no_ack=True)
    with Node(tmp_path / "restored", collector.config(), environment=QUICK) as node:
        backups.restore(node, tmp_path / "backup")
        with backups.confirming(node) as channel:
            restored = take(channel, trace.name, no_ack=True)
    assert (restored.header_raw, restored.body, restored.headers) == (original.header_raw, b"body", trace.headers)
    # A stopping node has sent all its spans.
    trace.expect("publish amq.default routed")


@pytest.mark.parametrize("rate", [0, 10])
def test_rate_caps_the_marked_copies(tmp_path, collector, trace, rate):
    with Node(tmp_path, collector.config() | {"tracing.messages_per_second": rate}) as node, backups.confirming(node) as channel:
        for number in range(40):
            channel.queue_declare(f"q{number}", durable=False)
            channel.queue_bind(f"q{number}", "amq.fanout")
        wide = Trace(collector)
        assert channel.routed("amq.fanout", "", headers=wide.headers)
        began = time.monotonic()
        channel.confirms([channel.publish("", "q0", headers=trace.headers | {"CC": ["q1"]}) for _ in range(200)])
        seconds = time.monotonic() - began
        assert [len(channel.drain(queue)) for queue in ("q0", "q1")] == [201, 201]
    names = [span["name"] for span in trace.spans()]
    marked = names.count("publish amq.default")
    assert 0.8 * rate <= 2 * marked <= rate * (1.4 + seconds)
    assert (names.count("settle q0"), names.count("settle q1")) == (marked, marked)
    assert [len(span["warren.queues"]) for span in wide.spans()] == ([32] if rate else [])
