"""Publish rates, default limits, and the publishes that pass while a virtual host is blocked."""

from __future__ import annotations

import contextlib
import functools
import itertools
import re
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import amqp10_client
import mqtt_client
import stomp_client
from amqp import Connection
from launcher import HOST, TIMEOUT_S, Cluster, Node, listen
from programs import warrenctl
from stream_client import StreamClient, data_section, sized
from targets import ApiError, eventually

KIB = 1 << 10
RATE, BYTE_RATE, DEFAULTS = "max-publish-rate", "max-publish-byte-rate", "default_vhost_limits"
PROTOCOLS = ["amqp091", "amqp10", "mqtt", "stomp", "stream"]
NUMBERS = itertools.count()
DUPLICATE = {"x-deduplication-header": "same"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("quotas"), shards=1, protocols=True)
    cluster.nodes[0].stream = listen(cluster.nodes[0], "stream.listen")
    with cluster:
        cluster.settle()
        yield cluster


def count_stored(channel):
    return channel.exists("q").message_count + channel.exists("s").message_count


class Team:
    """A virtual host with the queue `q`, which also gets the MQTT topic `q`, and the stream `s`."""

    def __init__(self, cluster, name):
        self.cluster, self.node, self.api, self.name = cluster, cluster.nodes[0], cluster.api(1), name
        self.api.put("vhosts", name)
        self.api.put("permissions", name, "guest", body=dict.fromkeys(("configure", "write", "read"), ".*"))
        with self.connect() as connection:
            channel = connection.channel()
            channel.queue_declare("q")
            channel.queue_bind("q", "amq.topic", "q")
            channel.queue_declare("s", arguments={"x-queue-type": "stream"})

    def connect(self, node=1):
        return Connection(self.cluster.amqp(node), vhost=self.name, timeout=TIMEOUT_S)

    def limit(self, name, value):
        self.api.put("vhost-limits", self.name, name, body={"value": value})

    def states(self):
        return [each["state"] for each in self.api.get("vhosts", self.name, "connections")]

    def stored(self):
        with self.connect() as connection:
            return count_stored(connection.channel())

    def post(self, key, payload):
        message = {"routing_key": key, "payload": payload, "payload_encoding": "string", "properties": {}}
        return self.api.post("exchanges", self.name, "amq.default", "publish", body=message)["routed"]

    def block(self):
        self.post("q", "x" * 2000)
        self.limit("max-bytes", 1000)
        eventually(lambda: self.api.get("vhost-limits", self.name)[0].get("usage", {}).get("blocked"), TIMEOUT_S, "the limit blocks")

    def send(self, protocol, count):
        """Sends messages without waiting for them, and returns the client."""
        if protocol == "amqp091":
            client = self.connect()
            channel = client.channel()
            client.send_raw(b"".join(channel.publish_bytes("", "q", b"m") for _ in range(count)))
        elif protocol == "amqp10":
            client = amqp10_client.Client(self.cluster.amqp(1), vhost=self.name)
            sender = client.session().sender("/queues/q", settled=True)
            for _ in range(count):
                sender.transfer(b"m")
        elif protocol == "mqtt":
            client = mqtt_client.Client(self.node.mqtt, f"{self.name}:guest")
            for _ in range(count):
                client.start_publish("q", b"m", 0)
        elif protocol == "stomp":
            client = stomp_client.Client(self.node.stomp).connect({"host": self.name})
            client.socket.sendall(stomp_client.encode("SEND", {"destination": "/amq/queue/q"}, b"m") * count)
            client.drop = client.close
        else:
            client = StreamClient((HOST, self.node.stream), vhost=self.name)
            client.declare_publisher("s")
            for _ in range(count // 10):
                client.send_entries([sized(data_section(b"m"))] * 10)
        return client


@pytest.fixture
def team(cluster):
    team = Team(cluster, f"team{next(NUMBERS)}")
    yield team
    team.api.delete("vhosts", team.name)


@pytest.fixture
def stored(team):
    """Like `Team.stored`, through a connection that is open before any debt could delay it."""
    with team.connect() as connection:
        yield functools.partial(count_stored, connection.channel())


@contextlib.contextmanager
def taking_at_least(seconds):
    started = time.monotonic()
    yield
    assert time.monotonic() - started >= seconds


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_rate_paces_every_protocol(team, protocol):
    team.limit(RATE, 100)
    # The first 25 are the burst.
    with taking_at_least(0.7):
        client = team.send(protocol, 100)
        eventually(lambda: team.stored() == 100, TIMEOUT_S, "all messages arrive")
    client.drop()


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_waiting_publishes_pass_when_their_connection_ends(team, stored, protocol):
    team.limit(RATE, 1)
    client = team.send(protocol, 100)
    eventually(lambda: "flow" in team.states(), TIMEOUT_S, "the connection shows its wait")
    assert stored() < 100
    client.drop()
    eventually(lambda: stored() == 100, TIMEOUT_S, "all messages arrive")
    with pytest.raises(ApiError, match="503.*publish rate"):
        team.post("q", "the debt remains")
    team.limit(RATE, 2)
    assert team.post("q", "a new rate clears it")


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_clients_that_send_and_disconnect_keep_to_the_rate(team, stored, protocol):
    team.limit(RATE, 40)
    # The last client waits for 60 messages, less the burst and a debt of 10 each.
    with taking_at_least(1):
        for total in range(20, 81, 20):
            team.send(protocol, 20).drop()
            eventually(lambda total=total: stored() == total, TIMEOUT_S, "all messages arrive")


def test_consumer_connects_despite_a_deep_debt(team, stored):
    team.limit(RATE, 1)
    team.send("mqtt", 100).drop()
    eventually(lambda: stored() == 100, TIMEOUT_S, "all messages arrive")
    # The debt of 60 s exceeds this timeout, and the wait exceeds two heartbeats.
    with taking_at_least(2.5), Connection(team.cluster.amqp(1), vhost=team.name, timeout=20, heartbeat=1) as consumer:
        assert consumer.channel().get("q")


def add_wide_fanout(team, limit=10_000 * KIB):
    """Makes 100 KiB for the topic `q` exceed the allowance. Its queues drop a `DUPLICATE`, so they stay almost empty."""
    with team.connect() as connection:
        channel = connection.channel()
        for number in range(200):
            channel.queue_declare(f"copy{number}", durable=False, arguments={"x-message-deduplication": True})
            channel.queue_bind(f"copy{number}", "amq.topic", "q")
        channel.confirm_select()
        channel.publish_confirmed("amq.topic", "q", b"first", headers=DUPLICATE)
    team.limit("max-bytes", limit)
    eventually(lambda: "usage" in team.api.get("vhost-limits", team.name)[0], TIMEOUT_S, "the limit is in force")


def test_fanout_beyond_the_allowance_waits_without_a_block(team):
    add_wide_fanout(team)
    with team.connect() as connection:
        channel = connection.channel()
        channel.confirm_select()
        tags = [channel.publish("amq.topic", "q", bytes(100 * KIB), headers=DUPLICATE) for _ in range(20)]
        assert set(channel.confirms(tags).values()) == {"ack"}
        assert not any(event.name == "connection.blocked" for event in connection.inbox[0])
        assert "flow" in team.states()
    message = {"routing_key": "q", "payload": "x" * 100 * KIB, "payload_encoding": "string", "properties": {"headers": DUPLICATE}}
    assert all(team.api.post("exchanges", team.name, "amq.topic", "publish", body=message)["routed"] for _ in range(20))


@pytest.mark.parametrize("protocol", ["amqp091", "stomp"])
def test_publishes_that_wait_for_a_count_outlast_their_connection(team, protocol):
    add_wide_fanout(team)
    client, payload = team.send(protocol, 0), bytes(30 * KIB)
    if protocol == "amqp091":
        client.send_raw(client.channel().publish_bytes("amq.topic", "q", payload, headers=DUPLICATE) * 20)
    else:
        client.socket.sendall(stomp_client.encode("SEND", {"destination": "/topic/q", **DUPLICATE}, b"x" * len(payload)) * 20)
    client.drop()
    eventually(lambda: team.stored() == 21, TIMEOUT_S, "all messages arrive")


def test_publishes_that_wait_for_a_count_outlast_a_failed_confirm(team, stored):
    # Each count admits 15 of these messages.
    add_wide_fanout(team, 1000 * KIB)
    client = team.connect()
    channel = client.channel()
    channel.confirm_select()
    client.send_raw(channel.publish_bytes("amq.topic", "q", bytes(KIB), headers=DUPLICATE) * 55)
    client.drop()
    eventually(lambda: stored() == 56, TIMEOUT_S, "all messages arrive")


def test_stream_publisher_stops_close_to_max_bytes(team):
    team.limit("max-bytes", 1000 * KIB)
    eventually(lambda: "usage" in team.api.get("vhost-limits", team.name)[0], TIMEOUT_S, "the limit is in force")
    client, entry = team.send("stream", 0), sized(data_section(bytes(100 * KIB)))

    def flood():
        with contextlib.suppress(OSError):
            for _ in range(400):
                client.send_entries([entry])

    with ThreadPoolExecutor(1) as pool:
        pool.submit(flood)
        try:
            eventually(lambda: team.api.get("vhost-limits", team.name)[0]["usage"]["blocked"], TIMEOUT_S, "the limit blocks")
            # The allowance is the limit and 2 MiB, and the count that finds the block may lag by as much.
            assert 10 <= team.stored() <= 64
        finally:
            client.socket.shutdown(socket.SHUT_RDWR)
    client.drop()


def test_waiting_publishes_pass_after_a_reset(team, stored):
    team.limit(RATE, 1)
    client = team.send("amqp091", 100)
    eventually(lambda: "flow" in team.states(), TIMEOUT_S, "the connection shows its wait")
    client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.drop()
    eventually(lambda: stored() == 100, TIMEOUT_S, "all messages arrive")


def test_nodes_share_the_rate_and_count_unroutable_publishes(team):
    team.limit(RATE, 200)
    with contextlib.ExitStack() as stack, taking_at_least(1.5):
        channels = [stack.enter_context(team.connect(node)).channel() for node in (1, 2, 3)]
        for channel in channels:
            channel.confirm_select()
        # Each node alone would admit its part within 0.75 s.
        tags = [[channel.publish("", "nowhere", b"m") for _ in range(200)] for channel in channels]
        for channel, own in zip(channels, tags):
            assert set(channel.confirms(own).values()) == {"ack"}
    seconds = re.search(rf'warren_vhost_throttled_seconds_total{{vhost="{team.name}"}} (.*)', team.node.metrics())
    assert float(seconds[1]) > 0.5


def test_large_message_waits_unblocked_until_the_rate_is_lifted(team, stored, cluster):
    warrenctl(team.node, "limit", "set", BYTE_RATE, "1KiB", "--vhost", team.name)
    assert "1.0 KiB/s" in warrenctl(team.node, "limit", "list", "--vhost", team.name).stdout
    with pytest.raises(ApiError, match="503.*publish rate"):
        team.post("q", "x" * 100 * KIB)
    assert team.post("q", "the refused one was not charged")
    with team.connect() as publisher, Connection(cluster.amqp(1), timeout=TIMEOUT_S) as other:
        channel, elsewhere = publisher.channel(), other.channel()
        channel.confirm_select(), elsewhere.confirm_select()
        tag = channel.publish("", "q", bytes(200 * KIB))
        eventually(lambda: "flow" in team.states(), TIMEOUT_S, "the connection shows its wait")
        assert elsewhere.routed("", elsewhere.queue_declare(exclusive=True).queue, bytes(200 * KIB))
        assert stored() == 1
        team.limit(BYTE_RATE, -1)
        assert channel.confirms([tag]) == {tag: "ack"}


def test_amqp_1_0_links_take_turns(team):
    team.limit(RATE, 4)
    client = amqp10_client.Client(team.cluster.amqp(1), vhost=team.name)
    session = client.session()
    busy, quiet = session.sender("/queues/q"), session.sender("/queues/q")
    for _ in range(100):
        busy.transfer(b"m")
    with taking_at_least(0.2):
        quiet.send(b"m")
    assert team.stored() < 50
    client.drop()


def test_shovel_into_the_virtual_host_is_paced(team, cluster):
    source = Team(cluster, f"source-of-{team.name}")
    source.send("amqp091", 100).close()
    team.limit(RATE, 100)
    value = {"src-uri": f"amqp:///{source.name}", "src-queue": "q", "dest-uri": f"amqp:///{team.name}", "dest-queue": "q"}
    with taking_at_least(0.7):
        team.api.put("parameters", "shovel", team.name, "in", body={"value": value})
        eventually(lambda: team.stored() == 100, TIMEOUT_S, "all messages arrive")
    team.api.delete("vhosts", source.name)


def test_invalid_rates_and_defaults_are_refused(team):
    for value in 0, 1.5, "5":
        with pytest.raises(ApiError, match=f"400.*{RATE} must be"):
            team.limit(RATE, value)
    for value in {"max-queues": 1}, [{"max-channels": 1}], [{"pattern": "("}], [{BYTE_RATE: 0}], [{}] * 101:
        with pytest.raises(ApiError, match=f"400.*invalid {DEFAULTS}"):
            team.api.put("global-parameters", DEFAULTS, body={"value": value})
        with pytest.raises(ApiError, match=f"400.*invalid {DEFAULTS}"):
            team.api.post("definitions", body={"global_parameters": [{"name": DEFAULTS, "value": value}]})


def limits_of(api, vhost):
    return [row["value"] for row in api.get("vhost-limits", vhost)]


def test_defaults_of_rabbitmq_apply_to_new_virtual_hosts_and_imports(tmp_path):
    lines = "a.pattern = ^team-", "a.max_queues = 1", "b.max_connections = 50"
    (tmp_path / "rabbitmq.conf").write_text("".join(f"default_limits.vhosts.{line}\n" for line in lines))
    with Node(tmp_path, environment={"RABBITMQ_CONFIG_FILE": "rabbitmq.conf"}) as node:
        api = node.api()
        api.put("vhosts", "team-a")
        assert (limits_of(api, "team-a"), limits_of(api, "/")) == ([{"max-queues": 1}], [{"max-connections": 50}])
        queues = [{"vhost": "team-b", "name": name, "durable": True} for name in "xy"]
        with pytest.raises(ApiError, match="400.*limit"):
            api.post("definitions", body={"vhosts": [{"name": "team-b"}], "queues": queues})
        vhosts = [{"name": "team-b", "limits": {"max-queues": 2, RATE: 9}}, {"name": "team-c"}]
        api.post("definitions", body={"vhosts": vhosts, "queues": queues, "global_parameters": [{"name": DEFAULTS, "value": []}]})
        assert (limits_of(api, "team-b"), limits_of(api, "team-c")) == ([{"max-queues": 2, RATE: 9}], [{"max-queues": 1}])


def test_restore_brings_its_rates_and_is_not_held_back_by_defaults(team, cluster, tmp_path):
    plain = Team(cluster, f"{team.name}-plain")
    for each in team, plain:
        each.post("q", "x" * 2000)
    team.limit(RATE, 1)
    warrenctl(team.node, "backup", "create", tmp_path / "backup")
    defaults = [{"pattern": f"^{plain.name}$", "max-bytes": 0}, {"pattern": f"^{team.name}$", "max-queues": 1}]
    team.api.put("global-parameters", DEFAULTS, body={"value": defaults})
    for each in team, plain:
        each.api.delete("vhosts", each.name)
        warrenctl(each.node, "backup", "restore", tmp_path / "backup", "--vhost", each.name, "--yes")
        assert each.stored() == 1
    assert [limits_of(team.api, each.name) for each in (team, plain)] == [[{RATE: 1}], [{"max-bytes": 0}]]
    team.api.delete("global-parameters", DEFAULTS)
    team.api.delete("vhosts", plain.name)


def test_blocked_virtual_host_admits_greetings_in_every_protocol(team):
    team.block()
    assert not team.post("nowhere", "hello")
    with team.connect() as connection:
        channel = connection.channel()
        channel.confirm_select()
        temporary = channel.queue_declare("events", durable=False, auto_delete=True).queue
        channel.queue_bind(temporary, "amq.topic", "events")
        assert not channel.routed("amq.fanout", "", b"hello")
        assert channel.routed("", temporary, b"hello")
        # The node sees this one frame by frame.
        frames = channel.publish_bytes("", temporary, bytes(60 * KIB))
        connection.send_raw(frames[:200])
        assert team.states() == ["running"]
        connection.send_raw(frames[200:])
        with amqp10_client.Client(team.cluster.amqp(1), vhost=team.name) as client:
            client.session().sender(f"/queues/{temporary}").send(b"hello")
        with stomp_client.Client(team.node.stomp) as stomp:
            stomp.connect({"host": team.name}).send(f"/amq/queue/{temporary}", b"hello")
        device = mqtt_client.Client(team.node.mqtt, f"{team.name}:guest")
        assert device.publish("events", b"hello") == 0
        device.drop()
        assert channel.exists(temporary).message_count == 5


@pytest.mark.parametrize("case", ["large", "permanent", "dead-letters", "split"])
def test_other_publishes_wait_for_the_block(team, case):
    with team.connect() as before:
        channel = before.channel()
        channel.confirm_select()
        arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"} if case == "dead-letters" else {}
        queue = channel.queue_declare("t", durable=False, auto_delete=case in ("large", "dead-letters"), arguments=arguments).queue
        assert not channel.routed("", "nowhere", b"before the block")
        team.block()
        frames = channel.publish_bytes("", queue, bytes(65 * KIB if case == "large" else KIB))
        before.send_raw(frames[:200] if case == "split" else b"")
        assert team.states() == ["running"]
        before.send_raw(frames[200:] if case == "split" else frames)
        before.wait(0, "connection.blocked")
        with team.connect() as other:
            assert other.channel().exists(queue).message_count == 0
        team.limit("max-bytes", -1)
        before.wait(0, "connection.unblocked")


def test_block_admits_one_incomplete_publish_per_connection(team):
    team.block()
    with team.connect() as connection:
        first, second = (connection.channel().publish_bytes("", "nowhere", b"m") for _ in range(2))
        # Each body frame has nine bytes.
        connection.send_raw(first[:-9] + second[:-9])
        connection.wait(0, "connection.blocked")
        team.limit("max-bytes", -1)
        connection.send_raw(first[-9:] + second[-9:])
        connection.wait(0, "connection.unblocked")


def test_open_stomp_transaction_cannot_grow_during_a_block(team):
    headers = {"destination": "/amq/queue/q", "transaction": "t"}
    with stomp_client.Client(team.node.stomp) as stomp:
        stomp.connect({"host": team.name}).call("BEGIN", {"transaction": "t"})
        stomp.write("SEND", headers, b"before")
        stomp.call("BEGIN", {"transaction": "other"})
        team.block()
        stomp.write("SEND", headers, b"during")
        stomp.write("COMMIT", {"transaction": "t", "receipt": "end"})
        eventually(lambda: "blocked" in team.states(), TIMEOUT_S, "the second SEND waits")
        assert team.stored() == 1
        team.limit("max-bytes", -1)
        stomp.expect("RECEIPT")
    assert team.stored() == 3


def test_random_exchange_with_a_durable_queue_gets_no_reserve(team):
    with team.connect() as connection:
        channel = connection.channel()
        channel.exchange_declare("any", "x-random")
        for queue in "q", *(channel.queue_declare(durable=False, exclusive=True).queue for _ in range(9)):
            channel.queue_bind(queue, "any")
        team.block()
        channel.publish("any", "", b"m")
        connection.wait(0, "connection.blocked")
        team.limit("max-bytes", -1)


def test_reserve_is_paced_and_ends_at_its_size(team):
    with team.connect() as connection:
        channel = connection.channel()
        channel.confirm_select()
        queue = channel.queue_declare(durable=False, exclusive=True).queue
        assert channel.routed("", queue, bytes(3800 * KIB))
        team.block()
        with taking_at_least(0.6):
            assert all(channel.routed("", queue, bytes(60 * KIB)) for _ in range(4))
        eventually(lambda: team.api.get("vhost-limits", team.name)[0]["usage"]["bytes"] > 4040 * KIB, TIMEOUT_S, "they are counted")
        channel.publish("", queue, bytes(60 * KIB))
        connection.wait(0, "connection.blocked")
        team.limit("max-bytes", -1)
