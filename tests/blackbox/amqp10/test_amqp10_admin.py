"""AMQP 1.0 connections in the HTTP API, warrenctl, metrics, events and logs."""

import json

import pytest

from amqp import Connection
from amqp10_client import UINT_MAX, Detached
from amqp10_types import ACCEPTED, RELEASED, Described, Symbol, Ulong
from helpers import spread_only
from launcher import TIMEOUT_S, logged
from programs import warrenctl
from targets import HOST, ApiError, eventually


def name_of(client):
    return "{}:{} -> {}:{}".format(*client.sock.getsockname(), *client.sock.getpeername())


def assert_has(row, **expected):
    assert {field: row.get(field) for field in expected} == expected


def exchange_messages(client, address):
    """Sends three messages on channel 4, receives two of them and accepts one."""
    session = client.session(4, incoming_window=100)
    assert session.sender(address, name="in").send_all([b"m"] * 3) == [ACCEPTED] * 3
    session.receiver(address, credit=2, name="out", handle=7).take(2)[0].accept()
    session.sync()
    return session


def test_connection_shows_its_handshake_and_messages(broker):
    client = broker.connect(container_id="app-1", properties={"connection_name": "billing"})
    exchange_messages(client, broker.queue())
    row = broker.api.get("connections", name_of(client))
    assert_has(row, protocol="AMQP 1-0", container_id="app-1", client_properties={"connection_name": "billing"}, timeout=60, frame_max=UINT_MAX, channels=1)
    assert_has(row["message_stats"], publish=3, confirm=3, deliver=2, ack=1)
    assert broker.api.get("connections", name_of(client), "channels") == []
    for path in (("queues", broker.vhost, "q"), ("vhosts", broker.vhost)):
        eventually(lambda path=path: assert_has(broker.api.get(*path)["message_stats"], publish=3, deliver=2, ack=1) or True, TIMEOUT_S)
    assert broker.api.get("exchanges", broker.vhost, "amq.default")["message_stats"]["publish_in"] == 3


@spread_only
def test_any_node_lists_sessions_and_consumers_and_closes_the_connection(nodes, connect):
    nodes.channel(1).queue_declare("q")
    client, api = connect(2), nodes.api()
    exchange_messages(client, "/queues/q")
    (session,) = api.get("connections", name_of(client), "sessions")
    assert_has(session, channel_number=4, handle_max=255, next_incoming_id=3, next_outgoing_id=2, remote_incoming_window=98, outgoing_unsettled_deliveries=1)
    incoming = {"snd_settle_mode": "unsettled", "target_address": "/queues/q", "unconfirmed_messages": 0}
    assert session["incoming_links"] == [{"handle": 0, "link_name": "in", "max_message_size": 16 << 20, "delivery_count": 3, "credit": 167, **incoming}]
    outgoing = {"source_address": "/queues/q", "queue_name": "q", "send_settled": False, "filter": []}
    assert session["outgoing_links"] == [{"handle": 7, "link_name": "out", "max_message_size": "unlimited", "delivery_count": 2, "credit": 0, **outgoing}]
    (consumer,) = api.get("consumers", nodes.vhost)
    assert_has(consumer, consumer_tag="7", prefetch_count=0, ack_required=True)
    assert_has(consumer["channel_details"], connection_name=name_of(client), number=4, user="guest", protocol="AMQP 1-0")
    api.delete("connections", name_of(client))
    closed = client.wait_closed()
    assert (closed.condition, closed.description) == ("amqp:connection:forced", 'Connection forced: "Closed via management API"')


def test_links_show_their_filters(broker):
    client, offset = broker.connect(), Symbol("rabbitmq:stream-offset-spec")
    filters = {Symbol("start"): Described(offset, "first"), Symbol("match"): Described(Ulong(0x174), {"n": 5})}
    client.session().receiver(broker.queue(kind="stream"), source={"filter": filters})
    assert broker.api.get("connections", name_of(client), "sessions")[0]["outgoing_links"][0]["filter"] == [
        {"name": "start", "descriptor": offset, "value": "first"},
        {"name": "match", "descriptor": 0x174, "value": [{"key": "n", "value": 5}]},
    ]


def test_long_link_names_and_filters_are_shortened(broker):
    session, name = broker.session(), "€" * 40_000
    for _ in range(9):
        session.sender(None, name=name)
    session.receiver(broker.queue(kind="stream"), source={"filter": {Symbol("match"): Described(Ulong(0x174), {"n": name})}})
    (listed,) = broker.api.get("connections", name_of(session.client), "sessions")
    assert [link["link_name"] for link in listed["incoming_links"]] == [name] * 8 + [name[:21] + "…"]
    assert [entry["name"] for entry in listed["outgoing_links"][0]["filter"]] == ["…"]


def test_sessions_are_hidden_from_other_users(broker):
    broker.api.put("users", "other", body={"password": "p", "tags": "management"})
    with pytest.raises(ApiError, match="401"):
        broker.node.api("other", "p").get("connections", name_of(broker.connect()), "sessions")


def test_warrenctl_lists_links(broker):
    client = broker.connect()
    exchange_messages(client, broker.queue()).sender(None, name="\x1b[2J").echo()
    table = warrenctl(broker.node, "connection", "links", name_of(client)).stdout
    rows = [" ".join(line.split()) for line in table.splitlines()]
    assert (rows[1], rows[3]) == ("4 0 incoming /queues/q 167 3 in", "4 7 outgoing /queues/q 0 2 out")
    shown = warrenctl(broker.node, "connection", "show", name_of(client)).stdout
    assert "/queues/q" in shown and "\x1b" not in table + shown
    assert json.loads(warrenctl(broker.node, "-o", "json", "connection", "links", name_of(broker.channel().connection)).stdout) == []


def test_metrics_have_the_protocol_label(broker):
    def samples():
        lines = (line.removeprefix("rabbitmq_").removeprefix("global_").partition('{protocol="amqp10"} ') for line in broker.node.metrics().splitlines())
        return {name: float(value) for name, _, value in lines if value}

    eventually(lambda: not broker.api.get("connections"), TIMEOUT_S, "earlier connections have ended")
    before = samples()
    assert exchange_messages(broker.connect(), broker.queue()).sender("/exchanges/amq.direct").send(b"m") == RELEASED
    growth = {name.removeprefix("messages_").removesuffix("_total"): value - before.get(name, 0) for name, value in samples().items()}
    assert_has(growth, received=4, received_confirm=4, routed=3, unroutable_returned=1, delivered=2, acknowledged=1, publishers=2, consumers=1, message_size_bytes_count=4)


def test_events_report_connections_sessions_and_receivers(broker):
    address = broker.queue()
    with Connection((HOST, broker.node.amqp)) as connection:
        channel, events = connection.channel(), {}
        channel.queue_declare("events", durable=False, exclusive=True)
        channel.queue_bind("events", "amq.rabbitmq.event", "#")
        channel.consume("events", no_ack=True)
        exchange_messages(broker.connect(container_id="app-1"), address).client.close()
        while "connection.closed" not in events:
            events |= {event.routing_key: event.headers for event in channel.deliveries(1) if event.headers.get("vhost") == broker.vhost}
    assert {"consumer.deleted", "channel.closed"} < events.keys()
    assert_has(events["connection.created"], protocol="AMQP 1-0", container_id="app-1")
    assert_has(events["channel.created"], number=4)
    assert_has(events["consumer.created"], queue="q", consumer_tag="7", channel=events["channel.created"]["pid"])


def test_firehose_copies_transfers(broker):
    channel = broker.channel()
    channel.queue_declare("trace")
    channel.queue_bind("trace", "amq.rabbitmq.trace", "#")
    broker.api.put("vhosts", broker.vhost, body={"tracing": True})
    exchange_messages(broker.connect(), broker.queue())
    channel.consume("trace", no_ack=True)
    assert [(copy.routing_key, copy.headers["channel"]) for copy in channel.deliveries(5)] == [("publish.", 4)] * 3 + [("deliver.q", 4)] * 2


def test_refused_link_is_logged(broker):
    with pytest.raises(Detached):
        broker.connect().session(4).receiver("/queues/missing")
    logged(broker.node, "session or link closed by the broker", broker.vhost, "channel=4", "amqp:not-found", "missing")
