"""`amq.rabbitmq.event` reports each change in the cluster exactly once, whichever node it happens on."""

from __future__ import annotations

import secrets
import signal

import pytest

from amqp import ChannelClosed, Connection, refused
from launcher import TIMEOUT_S, Cluster
from targets import ApiError, eventually

EVENTS = "amq.rabbitmq.event"
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}


class Listener:
    """A consumer of all events."""

    def __init__(self, cluster, node, **login):
        self.cluster, self.seen = cluster, []
        self.connection = Connection(cluster.amqp(node), **login)
        self.channel = self.connection.channel()
        queue = self.channel.queue_declare(durable=False, exclusive=True).queue
        self.channel.queue_bind(queue, EVENTS, "#")
        self.channel.consume(queue, no_ack=True)

    def matching(self, key, **headers):
        return [e for e in self.seen if e.routing_key == key and headers.items() <= e.headers.items()]

    def wait(self, key, **headers):
        while not self.matching(key, **headers):
            self.seen += self.channel.deliveries(1, TIMEOUT_S)

    def catch_up(self):
        """Receives all earlier events, by making each running node publish a later one."""
        for node in self.cluster.all():
            if self.cluster.nodes[node - 1].healthy():
                marker = secrets.token_hex(4)
                self.cluster.api(node).put("global-parameters", marker, body={"value": 1})
                self.wait("parameter.set", name=marker)

    def one(self, key, **headers):
        """Returns the headers of the only such event."""
        self.wait(key, **headers)
        self.catch_up()
        [event] = self.matching(key, **headers)
        assert event.body == b"" and event.properties["delivery_mode"] == 2
        assert event.properties["timestamp"] == event.headers["timestamp_in_ms"] // 1000
        return event.headers


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("events"), 3, shards=2) as cluster:
        cluster.settle()
        yield cluster


@pytest.fixture
def events(cluster):
    listener = Listener(cluster, 1)
    yield listener
    listener.connection.close()


def add_user(cluster, name, tags=""):
    cluster.api(cluster.size).put("users", name, body={"password": "hush-hush", "tags": tags})
    cluster.api(1).put("permissions", "/", name, body=EVERYTHING)
    return {"user": name, "password": "hush-hush"}


def test_topology_changes_name_their_author(cluster, events):
    with Connection(cluster.amqp(2), **add_user(cluster, "builder")) as connection:
        ch = connection.channel()
        ch.confirm_select()
        ch.exchange_declare("orders", "topic")
        for _ in range(2):
            ch.queue_declare("work", arguments={"x-queue-type": "quorum"})
            ch.queue_bind("work", "orders", "a.*")
        assert ch.routed("orders", "a.b")
        ch.queue_purge("work")
    cluster.api(3).delete("queues", "/", "work")
    by_builder = {"vhost": "/", "user_who_performed_action": "builder"}
    assert events.one("exchange.created", name="orders", **by_builder)["type"] == "topic"
    created = events.one("queue.created", name="work", **by_builder)
    assert (created["type"], dict(created["arguments"])) == ("rabbit_quorum_queue", {"x-queue-type": "quorum"})
    assert events.one("binding.created", destination_name="work", **by_builder)["routing_key"] == "a.*"
    assert events.one("queue.purged", name="work", **by_builder)["message_count"] == 1
    events.one("binding.deleted", source_name="orders", destination_name="work")
    events.one("queue.deleted", name="work", user_who_performed_action="guest")


def test_import_and_vhost_deletion_report_each_object(cluster, events):
    queues = [{"name": name, "vhost": "shop", "durable": True} for name in "ab"]
    cluster.api(2).post("definitions", body={"vhosts": [{"name": "shop"}], "queues": queues})
    cluster.api(3).delete("vhosts", "shop")
    for change in ("created", "deleted"):
        events.one(f"vhost.{change}", name="shop")
        for name in "ab":
            events.one(f"queue.{change}", vhost="shop", name=name)


def test_events_contain_no_passwords(cluster, events):
    add_user(cluster, "secretive")
    cluster.api(1).put("users", "secretive", body={"password": "hush-again", "tags": "management"})
    with pytest.raises(ApiError):
        cluster.api(2, "secretive", "hush-wrong").get("whoami")
    value = {"uri": "amqp://alice:hush-uri@host/v", "password": "hush-field"}
    cluster.api(3).put("parameters", "custom", "/", "link", body={"value": value})
    events.one("user.password.changed", name="secretive")
    assert events.one("user.tags.set", name="secretive")["tags"] == ["management"]
    assert events.one("user.authentication.failure", name="secretive")["peer_host"] == "127.0.0.1"
    assert events.one("parameter.set", component="custom")["value"]["uri"] == "amqp://host/v"
    assert not [event for event in events.seen if b"hush" in event.header_raw]


def open_consumer(cluster, node, name):
    """Returns a connection with one channel, one exclusive queue and one consumer, all called `name`."""
    connection = Connection(cluster.amqp(node), properties={"connection_name": name})
    ch = connection.channel()
    ch.queue_declare(name, durable=False, exclusive=True)
    ch.consume(name, name)
    return connection


def assert_ended_once(events, name):
    closed = events.one("connection.closed", user_provided_name=name)
    assert (closed["user"], closed["vhost"]) == ("guest", "/")
    events.one("channel.closed", connection=closed["pid"], number=1)
    events.one("consumer.deleted", consumer_tag=name, queue=name)
    events.one("queue.deleted", name=name)
    return closed


@pytest.mark.parametrize("ending", ["close", "drop"])
def test_connection_end_matches_its_start(cluster, events, ending):
    getattr(open_consumer(cluster, 3, ending), ending)()
    created = events.one("connection.created", user_provided_name=ending)
    assert events.one("consumer.created", consumer_tag=ending)["ack_required"] is True
    closed = assert_ended_once(events, ending)
    assert (closed["pid"], closed["name"]) == (created["pid"], created["name"])


def test_cancelled_consumer_and_closed_channel_are_reported_once(cluster, events):
    with Connection(cluster.amqp(2), properties={"connection_name": "tidy"}) as connection:
        ch = connection.channel()
        ch.queue_declare("tidy", durable=False, exclusive=True)
        ch.cancel(ch.consume("tidy", "tidy"))
        events.wait("consumer.deleted", consumer_tag="tidy")
        ch.close()
        pid = events.one("connection.created", user_provided_name="tidy")["pid"]
        events.wait("channel.closed", connection=pid)
    assert_ended_once(events, "tidy")


def test_stream_consumer_is_reported(cluster, events):
    with Connection(cluster.amqp(2)) as connection:
        ch = connection.channel()
        ch.queue_declare("log", arguments={"x-queue-type": "stream"})
        ch.qos(5)
        ch.consume("log")
    assert events.one("consumer.deleted", queue="log")["prefetch_count"] == 5


@pytest.mark.parametrize("stop", [signal.SIGKILL, signal.SIGTERM], ids=["killed", "stopped"])
def test_connections_of_a_lost_node_are_reported_once(cluster, stop):
    early = open_consumer(cluster, 2, "early")
    events = Listener(cluster, 3)
    late = open_consumer(cluster, 2, "late")
    early.channel().barrier()
    events.catch_up()
    cluster.nodes[1].stop(stop)
    try:
        events.one("node.down", node=cluster.nodes[1].name)
        for name in ("early", "late"):
            events.wait("connection.closed", user_provided_name=name)
    finally:
        early.drop()
        late.drop()
        cluster.start(2)
    for name in ("early", "late"):
        assert_ended_once(events, name)
    assert not events.matching("connection.created", user_provided_name="early")
    events.one("queue.created", name="late")
    events.connection.close()


@pytest.mark.suite("scenarios")
def test_stopping_node_reports_the_queues_of_clients_that_ignore_its_close(cluster, events):
    clients = {name: open_consumer(cluster, 2, name) for name in (f"silent-{n}" for n in range(100))}
    cluster.nodes[1].stop(signal.SIGTERM)
    for client in clients.values():
        client.drop()
    cluster.start(2)
    events.catch_up()
    assert [name for name in clients if len(events.matching("queue.deleted", name=name)) != 1] == []


def test_binding_requires_the_monitoring_tag(cluster):
    with Connection(cluster.amqp(1), **add_user(cluster, "tenant", "management")) as connection:
        connection.channel().queue_declare("curious")
        assert "monitoring" in refused(connection, 403, "queue.bind", queue="curious", exchange=EVENTS).text
        refused(connection, 403, "exchange.bind", destination="amq.fanout", source=EVENTS)
        with pytest.raises(ApiError, match="monitoring"):
            cluster.api(1, "tenant", "hush-hush").post("bindings", "/", "e", EVENTS, "q", "curious")
        add_user(cluster, "tenant", "monitoring")
        connection.channel().queue_bind("curious", EVENTS, "none")
        connection.channel().queue_delete("curious")


def test_setting_opens_the_exchange_to_all_users(tmp_path):
    with Cluster(tmp_path, 1, {"authorization.open_event_exchange": True}, shards=2) as cluster:
        events = Listener(cluster, 1, **add_user(cluster, "tenant"))
        events.channel.queue_declare("visible")
        assert events.one("queue.created", name="visible")["user_who_performed_action"] == "tenant"


def test_clients_cannot_forge_events(cluster, events):
    with Connection(cluster.amqp(2)) as connection:
        refused(connection, 403, "exchange.bind", destination=EVENTS, source="amq.fanout")
        ch = connection.channel()
        ch.confirm_select()
        ch.exchange_declare("detour", "fanout", arguments={"alternate-exchange": EVENTS})
        assert not ch.routed("detour", "forged")
        ch.queue_declare("dying", arguments={"x-message-ttl": 0, "x-dead-letter-exchange": EVENTS})
        assert ch.routed("", "dying")
        eventually(lambda: cluster.api(1).get("queues", "/", "dying").get("messages_parked"), TIMEOUT_S)
        with pytest.raises(ChannelClosed, match="403"):
            ch.publish_confirmed(EVENTS, "forged")
    events.catch_up()
    assert not events.matching("forged") and not events.matching("dying")
