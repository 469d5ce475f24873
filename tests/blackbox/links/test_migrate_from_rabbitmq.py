"""`warrenctl migrate` keeps each message of a real RabbitMQ and its meaning, and accounts for every queue."""

import collections
import contextlib
import os
import random
import time

import pytest

import random_amqp10
from amqp import Connection, Deadline
from amqp10_client import Client
from amqp10_types import Message
from launcher import Node
from links import EVERYTHING, Site, numbered, rich_message, until
from migration import PASSWORD, USER, await_step, from_source, progress
from rabbitmq import own_rabbitmq
from random_topology import RandomTopology
from targets import HOST
from wire import method_frame

PLUGINS = "[rabbitmq_management,rabbitmq_consistent_hash_exchange,rabbitmq_random_exchange,rabbitmq_recent_history_exchange,rabbitmq_sharding]."
SETTINGS = "collect_statistics_interval = 1000\nauth_mechanisms.1 = PLAIN\nauth_mechanisms.2 = AMQPLAIN\nauth_mechanisms.3 = RABBIT-CR-DEMO\n"
FIRST_SEED, _, LAST_SEED = os.environ.get("WARREN_SEEDS", "1-4").partition("-")
#: Quorum queues and streams report their counts every five seconds.
FINISH = ["finish", "--timeout", "120", "--settle", "7"]
#: A delivery count starts again, and the brokers number a stream's messages themselves.
LOCAL_HEADERS = {"x-delivery-count", "x-acquired-count", "x-stream-offset"}

pytestmark = [pytest.mark.suite("rabbitmq"), pytest.mark.slow, pytest.mark.timeout(500)]


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    with own_rabbitmq("4.2.5", tmp_path_factory.mktemp("rabbitmq"), plugins=PLUGINS, settings=SETTINGS) as rabbit:
        with Node(tmp_path_factory.mktemp("warren")) as warren:
            rabbit.api.put("users", USER, body={"password": PASSWORD, "tags": "administrator"})
            yield rabbit, warren


class Migration:
    """A virtual host of RabbitMQ, and the commands that migrate it."""

    def __init__(self, rabbit, warren):
        self.old, self.warren, self.api = Site(rabbit.api, rabbit.amqp), warren, warren.api()
        self.vhost, self.connections = self.old.vhost, []
        self.ends = warren, rabbit.api
        rabbit.api.put("permissions", self.vhost, USER, body=EVERYTHING)

    def run(self, *arguments, status=0):
        return from_source(*self.ends, "migrate", *arguments, "-p", self.vhost, status=status)

    def await_step(self, step, *options):
        return await_step(*self.ends, step, "-p", self.vhost, *options)

    def disconnect_old_clients(self):
        while self.old.connections:
            self.old.connections.pop().close()

    def new_channel(self):
        self.connections.append(Connection((HOST, self.warren.amqp), vhost=self.vhost, timeout=60))
        return self.connections[-1].channel()

    def new_session(self):
        self.connections.append(Client((HOST, self.warren.amqp), vhost=self.vhost, timeout=60))
        return self.connections[-1].session()

    def counts(self):
        return {queue["name"]: queue["messages"] for queue in self.api.get("queues", self.vhost)}

    def parameters(self):
        return [row for row in self.api.get("parameters") if row["vhost"] == self.vhost and row["component"] != "vhost-limits"]


@pytest.fixture
def migration(brokers):
    migration = Migration(*brokers)
    yield migration
    for connection in migration.connections:
        connection.drop()
    if migration.vhost in [row["name"] for row in migration.api.get("vhosts")]:
        migration.api.delete("vhosts", migration.vhost)
    migration.old.close()


def describe(message):
    """Returns what a consumer sees of a message, without the values that are local to a broker."""
    headers = {key: value for key, value in message.headers.items() if key not in LOCAL_HEADERS}
    if "x-death" in headers:
        headers["x-death"] = [sorted((key, value) for key, value in death.items() if key != "time") for death in headers["x-death"]]
    properties = {key: value for key, value in message.properties.items() if key != "headers"}
    return repr((message.exchange, message.routing_key, sorted(properties.items()), sorted(headers.items()), message.body))


def subscribe(channel, queues):
    channel.qos(5000)
    for queue in queues:
        channel.consume(queue.name, queue.name, arguments={"x-stream-offset": "first"} if queue.kind == "stream" else None)


def reject_everything(channel, queues, expected=0):
    """Rejects deliveries until there have been `expected` and no more arrive. Returns them by queue."""
    streams, seen, count = {queue.name for queue in queues if queue.kind == "stream"}, collections.defaultdict(list), 0
    with contextlib.suppress(Deadline):
        while True:
            [message] = channel.deliveries(1, 30 if count < expected else 5)
            seen[message.consumer_tag].append(message)
            count += 1
            if message.consumer_tag not in streams:
                channel.reject(message.delivery_tag, requeue=False)
    return seen


def receive_amqp10(session, queue):
    deliveries = random_amqp10.subscribe(session, queue).take(random_amqp10.MESSAGES)
    # RabbitMQ 4.2 distinguishes only two priorities in a quorum queue.
    deliveries.sort(key=lambda delivery: delivery.message.header.get("priority", -1))
    return [random_amqp10.describe(delivery) for delivery in deliveries]


@pytest.mark.parametrize("seed", range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1))
def test_random_topology_behaves_like_its_twin_that_stayed(brokers, migration, seed):
    with contextlib.closing(Site(brokers[0].api, brokers[0].amqp)) as twin:
        queues = RandomTopology(seed, migration.old).queues
        RandomTopology(seed, twin)
        for site in migration.old, twin:
            random_amqp10.fill(seed, site)
        migration.disconnect_old_clients()
        migration.run("start", "--yes", "--amqp10", random_amqp10.PATTERN)
        # The messages of the queues that get a consumer now cross by federation.
        early = [queue for queue in random.Random(seed).sample(queues, len(queues) // 2) if queue.kind != "stream"]
        channel = migration.new_channel()
        subscribe(channel, early)
        until(lambda: any(link["forwarded"] for link in migration.api.get("federation-links", migration.vhost)))
        federated = random_amqp10.QUEUES[seed % 3]
        fetched = receive_amqp10(migration.new_session(), federated)
        migration.run("drain", *(f"--queue={name}" for name in [queue.name for queue in queues] + random_amqp10.QUEUES))
        migration.run(*FINISH)
        assert migration.parameters() == []
        left = migration.old.open_channel()
        assert {queue.name: count for queue in queues if queue.kind != "stream" and (count := left.exists(queue.name).message_count)} == {}

        for name in random_amqp10.QUEUES:
            assert migration.counts()[name] == random_amqp10.MESSAGES
            moved = fetched if name == federated else receive_amqp10(migration.new_session(), name)
            for ours, theirs in zip(moved, receive_amqp10(twin.open_session(), name), strict=True):
                assert ours == theirs, name

        subscribe(twin.channel, queues)
        expected = reject_everything(twin.channel, queues)
    total = sum(map(len, expected.values()))
    assert total > 75, "the topology routes too few messages to prove anything"
    subscribe(channel, [queue for queue in queues if queue not in early])
    found = reject_everything(channel, queues, total)
    for queue in queues:
        # Priorities and dead letters from several queues may interleave in any way.
        order = describe if queue.layer > 0 else lambda message: message.properties.get("priority", -1)
        ours, theirs = ([describe(message) for message in sorted(side[queue.name], key=order)] for side in (found, expected))
        assert ours == theirs, queue


@pytest.mark.parametrize("limit", [1, 2])
def test_uuid_property_halts_its_link_until_amqp10_is_selected(migration, limit):
    migration.old.channel.queue_declare("q", arguments={"x-queue-type": "quorum", "x-delivery-limit": limit})
    migration.old.send("/queues/q", [rich_message(body) if body == b"5" else Message(body) for body in numbered(0, 20)])
    migration.disconnect_old_clients()
    migration.run("start", "--yes")
    migration.run("drain")
    assert "--amqp10" in migration.await_step("it has halted")["next_step"]
    migration.run("finish", status=69)
    migration.run("start", "--yes", "--amqp10", "^q$")
    migration.run(*FINISH)
    assert set(migration.new_channel().bodies("q")) == set(numbered(0, 20))


def test_retry_loop_continues_after_its_consumer_has_moved(migration):
    old = migration.old.channel
    old.queue_declare("work", arguments={"x-dead-letter-exchange": "amq.fanout"})
    old.queue_bind("work", "amq.direct", "job")
    old.queue_declare("wait", arguments={"x-dead-letter-exchange": "amq.direct"})
    old.queue_bind("wait", "amq.fanout")
    tag = old.consume("work")
    assert old.routed("amq.direct", "job", b"m")
    old.reject(old.deliveries(1)[0].delivery_tag, requeue=False)
    migration.run("start", "--yes")
    migration.await_step("move the consumers of queue 'work'")
    assert "its dead letters have consumers on RabbitMQ" in migration.run("drain")
    assert migration.api.get("shovels", migration.vhost) == []

    old.cancel(tag)
    migration.await_step("run `warrenctl migrate drain`")
    migration.run("drain")
    migration.api.put("operator-policies", migration.vhost, "due", body={"pattern": "^wait$", "definition": {"max-length": 0}})
    new = migration.new_channel()
    new.consume("work")
    new.reject(new.deliveries(1)[0].delivery_tag, requeue=False)
    [message] = new.deliveries(1)
    assert message.routing_key == "job"
    assert [(death["queue"], death["count"]) for death in message.headers["x-death"]] == [("wait", 2), ("work", 2)]


def test_copy_expires_only_after_the_migration(migration):
    old = migration.old
    old.channel.qos(1)
    # The consumer is requested without a round trip, so that the queue has no time to expire.
    declare = method_frame(old.channel.number, "queue.declare", queue="q", durable=True, nowait=True, arguments={"x-expires": 2000})
    old.channel.connection.send_raw(declare + method_frame(old.channel.number, "basic.consume", queue="q"))
    old.channel.wait("basic.consume-ok")
    old.fill("q", numbered(0, 10))
    assert "does not expire until" in migration.run("start", "--yes")
    new = migration.new_channel()
    tag = new.consume("q")
    new.deliveries(9)
    new.cancel(tag)
    new.close()
    until(lambda: migration.counts() == {"q": 9})
    migration.run("unlink", "--yes")
    time.sleep(4)
    assert migration.counts() == {"q": 9}
    migration.disconnect_old_clients()
    assert "can expire again" in migration.run("finish", "--skip", "q", "--timeout", "60", "--settle", "0.1")
    until(lambda: migration.counts() == {})


def test_finish_accounts_for_every_queue_stream_and_binding(migration):
    old = migration.old
    for name in ("deleted", "deleted but filled", "full"):
        old.channel.queue_declare(name, arguments={"x-max-length": 1, "x-overflow": "reject-publish-dlx", "x-dead-letter-exchange": "amq.fanout"})
    old.channel.queue_declare("dead")
    old.channel.queue_declare("journal", arguments={"x-queue-type": "stream"})
    old.channel.exchange_declare("events", "fanout", auto_delete=True)
    old.channel.queue_declare("listener", auto_delete=True)
    old.channel.queue_declare("mine", durable=False, exclusive=True)
    for queue, exchange in [("listener", "events"), ("listener", "amq.topic"), ("dead", "amq.fanout")]:
        old.channel.queue_bind(queue, exchange)
    old.channel.consume("listener")
    old.fill("journal", numbered(0, 5))
    old.fill("full", [b"old"])
    report = migration.run("start", "--yes")
    for warning in ("direct reply-to", "size limit of 16777216 bytes", "stream 'journal'", "2 temporary queues"):
        assert warning in report
    assert sorted(migration.counts()) == ["dead", "deleted", "deleted but filled", "full", "journal"]
    assert "events" not in [row["name"] for row in migration.api.get("exchanges", migration.vhost)]
    status = progress(*migration.ends, "-p", migration.vhost)
    assert (status["queues"]["listener"]["kind"], status["exclusive_queues"][0]["queue"]) == ("temporary", "mine")

    new = migration.new_channel()
    new.confirm_select()
    new.queue_declare("never on RabbitMQ")
    for name in ("deleted but filled", "full"):
        assert new.routed("", name, b"new")
    for name in ("deleted", "deleted but filled"):
        old.channel.queue_delete(name)
    old.channel.queue_declare("late")
    old.channel.queue_bind("dead", "amq.direct", "late")
    migration.disconnect_old_clients()
    migration.await_step("to copy and link queue 'late'")
    migration.await_step("to copy a binding of queue 'dead'", "--skip", "late")
    migration.run("start", "--yes")
    assert "a stream must be named" in migration.run("drain")
    migration.await_step("copy stream 'journal'")
    migration.await_step("consume from queue 'full'", "--skip", "journal")
    assert new.get("full").body == b"new"
    migration.run("drain", "--queue", "journal")
    migration.await_step("consume or delete queue 'deleted but filled'")
    assert "links were kept" in migration.run("finish", "--yes", status=69)
    finish = ["finish", "--skip", "deleted but filled", "--settle", "0.1"]
    assert "Delete the empty, unused copy of queue 'deleted'" in migration.run(*finish, status=64)
    migration.run(*finish, "--yes")
    assert migration.counts() == {"dead": 0, "deleted but filled": 1, "full": 1, "journal": 5, "late": 0, "never on RabbitMQ": 0}
    assert migration.parameters() == []


def test_links_stay_within_connection_limits(migration):
    old, queues = migration.old, [f"q{number}" for number in range(30)]
    for queue in queues:
        old.channel.queue_declare(queue)
        old.fill(queue, [b"m"])
    old.api.put("vhost-limits", migration.vhost, "max-connections", body={"value": 3})
    assert "has max-connections 3" in migration.run("start", "--yes")
    until(lambda: [link["status"] for link in migration.api.get("federation-links", migration.vhost)] == ["running"] * 30)
    migration.run("drain")
    # One link's failure leaves the connection to the others.
    until(lambda: migration.counts() == dict.fromkeys(queues, 1))
    old.channel.queue_delete(queues.pop())
    for queue in queues:
        old.fill(queue, [b"m"])
    until(lambda: [migration.counts()[queue] for queue in queues] == [2] * 29)
    old.open_channel()
    migration.new_channel()


@pytest.mark.parametrize("resumed_by", ["start", "drain", None])
def test_migration_of_af6a8a1_finishes(migration, resumed_by):
    """That release wrote no records, copied auto-delete queues, and gave each link its own connection."""
    old, vhost, name = migration.old, migration.vhost, "warren-migration"
    old.channel.queue_declare("drained")
    old.channel.queue_declare("federated")
    old.fill("drained", numbered(0, 5))
    migration.disconnect_old_clients()
    link = {"ack-mode": "on-confirm", "reconnect-delay": 1}
    shovel = {"src-uri": old.uri, "src-queue": "drained", "src-predeclared": True, "src-consumer-name": name}
    shovel |= {"dest-uri": old.local_uri, "dest-queue": "drained", "dest-predeclared": True}
    migration.api.put("vhosts", vhost)
    for queue in ("drained", "federated", "listener"):
        migration.api.put("queues", vhost, queue, body={"durable": True, "auto_delete": queue == "listener"})
    migration.api.put("parameters", "shovel", vhost, f"{name}:drained", body={"value": link | shovel})
    migration.api.put("parameters", "federation-upstream", vhost, name, body={"value": link | {"uri": old.uri, "trust-user-id": True, "consumer-tag": name}})
    policy = {"pattern": r"^(?:federated)\z", "apply-to": "queues", "priority": 1, "definition": {"federation-upstream": name}}
    migration.api.put("policies", vhost, f"{name}:1:", body=policy)
    if resumed_by:
        migration.run(resumed_by, "--yes")
        assert migration.api.get("parameters", "shovel", vhost, f"{name}:drained")["value"]["dest-keep-route"]
    migration.run("finish", "--timeout", "60", "--settle", "3", "--yes")
    assert migration.counts() == {"drained": 5, "federated": 0}
    assert (migration.parameters(), migration.api.get("policies", vhost)) == ([], [])


@pytest.mark.parametrize(("query", "mechanism"), [("external&auth_mechanism=amqplain", "AMQPLAIN"), ("crdemo&heartbeat=0&channel_max=1", "RABBIT-CR-DEMO")])
def test_link_logs_in_with_the_first_offered_mechanism(migration, query, mechanism):
    old = migration.old
    migration.api.put("vhosts", migration.vhost)
    shovel = {"src-uri": f"{old.uri}?auth_mechanism={query}", "src-queue": "q", "dest-uri": old.local_uri, "dest-queue": "q"}
    migration.api.put("parameters", "shovel", migration.vhost, "s", body={"value": shovel})
    until(lambda: mechanism in [row.get("auth_mechanism") for row in old.api.get("vhosts", migration.vhost, "connections")])
