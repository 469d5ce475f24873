"""Helpers for the tests of shovels and federation."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from typing import Any

from amqp import Channel, Connection
from amqp10_client import Client, Session
from amqp10_types import ACCEPTED, Message, Timestamp, Ulong
from launcher import TIMEOUT_S
from targets import HOST, Api, eventually

EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
#: Permits the predeclared exchanges, and queues that the broker names.
TEMPORARY_QUEUES = dict.fromkeys(EVERYTHING, r"^amq\.")


def until(check: Callable[[], Any]) -> Any:
    """Returns the first true result of `check`."""
    return eventually(check, TIMEOUT_S)


def numbered(start: int, end: int) -> list[bytes]:
    return [b"%d" % number for number in range(start, end)]


def shovel(source: str, destination: str, **keys: Any) -> dict[str, Any]:
    """Returns a shovel between two queues named `q` that retries quickly. A key with the value None is left out."""
    value = {"src-uri": source, "src-queue": "q", "dest-uri": destination, "dest-queue": "q", "reconnect-delay": 0.1}
    value |= {key.replace("_", "-"): value for key, value in keys.items()}
    return {key: value for key, value in value.items() if value is not None}


def amqp10_end(end: str, address: str) -> dict[str, Any]:
    """Returns the keys for `shovel` with which the end `src` or `dest` uses AMQP 1.0."""
    return {f"{end}-protocol": "amqp10", f"{end}-address": address, f"{end}-queue": None}


#: The keys for `shovel` that make `amq.fanout` the source, by protocol.
FROM_FANOUT = {"amqp091": {"src_queue": None, "src_exchange": "amq.fanout"}, "amqp10": amqp10_end("src", "/exchange/amq.fanout/k")}


def rich_message(body: bytes) -> Message:
    """Returns a message that a conversion to AMQP 0-9-1 would change in every section."""
    properties = {"message_id": Ulong(7), "correlation_id": b"\1\2", "subject": "created", "creation_time": Timestamp(1125), "group_sequence": 3}
    return Message(body, header={"durable": True}, properties=properties, application={"x-tenant": uuid.UUID(int=7)}, footer={"x-sum": 1})


class Site:
    """A new virtual host of a broker, with a channel in confirm mode."""

    def __init__(self, api: Api, port: int, vhost: str = "") -> None:
        self.api, self.port = api, port
        self.vhost = vhost or f"site-{uuid.uuid4().hex[:8]}"
        api.put("vhosts", self.vhost)
        api.put("permissions", self.vhost, "guest", body=EVERYTHING)
        self.local_uri = f"amqp:///{self.vhost}"
        self.uri = f"amqp://guest:guest@{HOST}:{port}/{self.vhost}"
        self.connections: list[Connection | Client] = []
        self.channel = self.open_channel()

    def uri_with(self, rights: dict[str, str]) -> str:
        """Returns the URI of a user who has no tags and these permissions."""
        self.api.put("users", "limited", body={"password": "p", "tags": ""})
        self.api.put("permissions", self.vhost, "limited", body=rights)
        return self.uri.replace("guest:guest", "limited:p")

    def open_channel(self) -> Channel:
        self.connections.append(Connection((HOST, self.port), vhost=self.vhost, timeout=TIMEOUT_S))
        channel = self.connections[-1].channel()
        channel.confirm_select()
        return channel

    def open_session(self) -> Session:
        """Opens an AMQP 1.0 session."""
        self.connections.append(Client((HOST, self.port), vhost=self.vhost, timeout=TIMEOUT_S))
        return self.connections[-1].session()

    def send(self, address: str, messages: list[Message]) -> None:
        """Sends AMQP 1.0 messages, and waits until they are accepted."""
        assert self.open_session().sender(address).send_all(messages) == [ACCEPTED] * len(messages)

    def receive(self, queue: str, count: int) -> list[Any]:
        """Consumes `count` messages over AMQP 1.0."""
        return self.open_session().receiver(f"/queues/{queue}", credit=count, settled=True).take(count)

    def close(self) -> None:
        for connection in self.connections:
            connection.drop()
        self.api.delete("vhosts", self.vhost)

    def fill(self, queue: str, bodies: list[bytes]) -> None:
        """Publishes to a queue, and waits for the confirms."""
        numbers = [self.channel.publish("", queue, body) for body in bodies]
        assert set(self.channel.confirms(numbers).values()) == {"ack"}

    def counts(self, queue: str) -> tuple[int, int]:
        """Returns the numbers of ready messages and of consumers."""
        reply = self.channel.queue_declare(queue, passive=True)
        return reply.message_count, reply.consumer_count

    def take(self, queue: str, count: int) -> list[Any]:
        """Consumes `count` messages."""
        tag = self.channel.consume(queue, no_ack=True)
        messages = self.channel.deliveries(count, tag=tag)
        self.channel.cancel(tag)
        return messages

    def take_bodies(self, queue: str, count: int) -> list[bytes]:
        return [message.body for message in self.take(queue, count)]

    def put(self, component: str, name: str, value: Any) -> int:
        return self.api.put("parameters", component, self.vhost, name, body={"value": value})

    def shovels(self) -> list[dict[str, Any]]:
        return self.api.get("shovels", self.vhost)

    def await_shovel(self, **fields: Any) -> dict[str, Any]:
        """Waits until the only shovel has these fields, and returns its status."""

        def matching() -> dict[str, Any] | None:
            [shovel] = self.shovels()
            assert shovel == shovel | fields
            return shovel

        return until(matching)

    def subscribe(self, key: str = "#") -> None:
        """Binds the queue `inbox` to the exchange `fed`."""
        self.channel.exchange_declare("fed", "topic")
        self.channel.queue_declare("inbox")
        self.channel.queue_bind("inbox", "fed", key)

    def federate(self, uri: str, apply_to: str, **keys: Any) -> None:
        """Federates the objects whose names start with `fed` with one upstream."""
        self.put("federation-upstream", "origin", {"uri": uri, "reconnect-delay": 1} | keys)
        policy = {"pattern": "^fed", "apply-to": apply_to, "definition": {"federation-upstream-set": "all"}}
        self.api.put("policies", self.vhost, "federate", body=policy)

    def links(self) -> list[dict[str, Any]]:
        return self.api.get("federation-links", self.vhost)

    def await_links(self, *statuses: str) -> list[dict[str, Any]]:
        links: list[dict[str, Any]] = []

        def matching() -> bool:
            links[:] = self.links()
            assert [link["status"] for link in links] == list(statuses), links
            return True

        until(matching)
        return links

    def names(self, kind: str) -> list[str]:
        return [row["name"] for row in self.api.get(kind, self.vhost)]


def check_exchange_federation(upstream: Site, downstream: Site) -> None:
    """Checks that bindings travel upstream, messages downstream, and that a removed link cleans up."""
    for site in upstream, downstream:
        site.channel.exchange_declare("fed", "topic")
    downstream.channel.queue_declare("orders")
    downstream.channel.queue_bind("orders", "fed", "order.*")
    downstream.federate(upstream.uri, "exchanges")
    downstream.await_links("running")
    until(lambda: upstream.channel.routed("fed", "order.new", b"0", properties={"user_id": "guest"}))
    assert not upstream.channel.routed("fed", "invoice.new")
    for body in numbered(1, 20):
        assert upstream.channel.routed("fed", "order.new", body, headers={"mine": 1})
    messages = downstream.take("orders", 20)
    assert [message.body for message in messages] == numbered(0, 20)
    assert "user_id" not in messages[0].properties
    [hop] = messages[1].headers["x-received-from"]
    assert (messages[1].routing_key, messages[1].headers["mine"]) == ("order.new", 1)
    assert (hop["exchange"], hop["vhost"], hop["redelivered"]) == ("fed", upstream.vhost, False)
    assert "guest" not in hop["uri"]

    downstream.channel.queue_bind("orders", "fed", "invoice.*")
    downstream.channel.queue_unbind("orders", "fed", "order.*")
    until(lambda: upstream.channel.routed("fed", "invoice.new"))
    until(lambda: not upstream.channel.routed("fed", "order.new"))

    downstream.api.delete("policies", downstream.vhost, "federate")
    until(lambda: not [name for name in upstream.names("queues") + upstream.names("exchanges") if "->" in name])


def check_queue_federation(upstream: Site, downstream: Site) -> None:
    """Checks that a federated queue draws messages only for a consumer."""
    downstream.channel.queue_declare("fed")
    downstream.federate(upstream.uri, "queues")
    downstream.await_links("running")
    until(lambda: upstream.names("queues") == ["fed"])
    upstream.fill("fed", numbered(0, 20))
    assert downstream.counts("fed") == (0, 0)
    assert upstream.counts("fed") == (20, 0)
    messages = downstream.take("fed", 20)
    assert [message.body for message in messages] == numbered(0, 20)
    headers = messages[0].headers
    [hop] = headers["x-received-from"]
    assert (hop["queue"], hop["visit-count"], headers["x-original-routing-key"]) == ("fed", 1, "fed")
    until(lambda: upstream.counts("fed") == (0, 0))


def check_halt_keeps_messages(source: Site, destination: Site, runner: Site, size_max: int, **keys: Any) -> None:
    """Checks that a message above `size_max` halts a shovel, which continues once the message is gone."""
    source.channel.queue_declare("q", arguments={"x-queue-type": "quorum", "x-delivery-limit": 2})
    source.fill("q", [*numbered(0, 20), bytes(size_max + 1), *numbered(20, 40)])
    runner.put("shovel", "s", shovel(source.uri, destination.uri, **keys))
    assert str(size_max + 1) in runner.await_shovel(state="terminated", halted=True, forwarded=20)["reason"]
    until(lambda: source.counts("q") == (21, 0))
    assert len(source.channel.get("q").body) > size_max
    runner.api.delete("shovels", "vhost", runner.vhost, "s", "restart")
    runner.await_shovel(state="running", forwarded=20, pending=0)
    # Messages that were in flight when the destination closed the channel may arrive twice.
    assert list(dict.fromkeys(destination.channel.bodies("q"))) == numbered(0, 40)


def check_shovel_from_stream(source: Site, uri: str, runner: Site, **keys: Any) -> None:
    """Checks that pauses and edits neither skip nor repeat messages, also before the first delivery."""
    source.channel.queue_declare("q", arguments={"x-queue-type": "stream"})
    source.fill("q", [b"old"] * 5)
    until(lambda: source.counts("q")[0] == 5)
    value = shovel(uri, runner.local_uri, dest_queue="moved", **keys)
    runner.put("shovel", "s", value)
    for start in 0, 10, 20:
        runner.await_shovel(state="running")
        runner.api.put("shovels", runner.vhost, "s", "pause")
        until(lambda: not [each for each in runner.api.get("vhosts", runner.vhost, "connections") if each["user"] == "(link)"])
        source.fill("q", numbered(start, start + 10))
        if start == 10:
            runner.put("shovel", "s", value | {"src-prefetch-count": 3})
        else:
            runner.api.put("shovels", runner.vhost, "s", "resume")
        assert runner.take_bodies("moved", 10) == numbered(start, start + 10)


def check_upstream_edit(upstream: Site, downstream: Site) -> None:
    """Checks that changing the upstream queue's arguments under traffic loses no message, and takes effect."""
    downstream.subscribe()
    downstream.federate(upstream.uri, "exchanges")
    downstream.await_links("running")
    sent = []

    def publish() -> None:
        for body in numbered(len(sent), len(sent) + 5):
            assert upstream.channel.routed("fed", "k", body)
            sent.append(body)

    def expiries() -> list[int | None]:
        return [queue["arguments"].get("x-expires") for queue in upstream.api.get("queues", upstream.vhost)]

    downstream.federate(upstream.uri, "exchanges", expires=3_600_000)
    while 3_600_000 not in expiries():
        assert len(sent) < 20_000
        publish()
    # The second edit comes before the first queue has been deleted.
    downstream.federate(upstream.uri, "exchanges", expires=7_200_000)
    until(lambda: publish() or expiries() == [7_200_000])
    until(lambda: upstream.counts(upstream.names("queues")[0]) == (0, 1) and downstream.links()[0]["pending"] == 0)
    arrived = set()
    downstream.channel.consume("inbox", no_ack=True)
    while len(arrived) < len(sent):
        arrived.add(downstream.channel.deliveries(1)[0].body)


def check_amqp10_shovel(source: Site, destination: Site, runner: Site) -> None:
    """Checks that a shovel in RabbitMQ's form declares its destination, and moves an exact number of messages unchanged."""
    messages = [rich_message(body) for body in [bytes(300_000), *numbered(0, 420)]]
    source.channel.queue_declare("a b", arguments={"x-queue-type": "quorum"})
    source.send("/queues/a%20b", messages)
    uris = [f"amqp://guest:guest@{HOST}:{site.port}?hostname=vhost:{site.vhost}&sasl=plain" for site in (source, destination)]
    ends = amqp10_end("src", "/queues/a%20b") | amqp10_end("dest", "/queues/moved")
    runner.put("shovel", "s", shovel(*uris, **ends, src_delete_after=401, src_prefetch_count=300, dest_add_forward_headers=True))

    def is_finished() -> bool:
        assert runner.shovels() == [], runner.shovels()
        return True

    until(is_finished)
    assert (source.counts("a b")[0], destination.counts("moved")[0]) == (20, 401)
    moved = destination.receive("moved", 401)
    assert [delivery.bare for delivery in moved] == [message.bare() for message in messages[:401]]
    assert moved[1].message.annotations["x-opt-shovel-name"] == "s"


def check_amqp10_queue_federation(upstream: Site, downstream: Site) -> None:
    """Checks that a link that keeps starting and stopping requeues nothing, and detaches without demand."""
    messages = [rich_message(body) for body in numbered(0, 60)]
    upstream.channel.queue_declare("fed", arguments={"x-queue-type": "quorum", "x-delivery-limit": 0})
    downstream.channel.queue_declare("fed")
    upstream.send("/queues/fed", messages)
    downstream.federate(upstream.uri, "queues", **{"protocol": "amqp10", "prefetch-count": 5})
    for start in range(0, 60, 12):
        assert [delivery.bare for delivery in downstream.receive("fed", 12)] == [message.bare() for message in messages[start : start + 12]]
        until(lambda: upstream.counts("fed")[1] == 0)


def check_exchange_shovel_outlasts_timeout(source: Site, destination: Site, value: dict[str, Any]) -> None:
    """Checks that a stalled shovel from `amq.fanout` keeps its backlog. The source must have a short consumer timeout."""
    full = {"pattern": "^q$", "priority": 1, "definition": {"max-length": 0, "overflow": "reject-publish"}}
    destination.api.put("policies", destination.vhost, "full", body=full)
    destination.put("shovel", "s", value | {"src-prefetch-count": 1})
    destination.await_shovel(state="running")
    for body in numbered(0, 5):
        assert source.channel.routed("amq.fanout", "", body)
    destination.await_shovel(pending=1)
    # A later delivery times out after the shovel's would have.
    source.channel.queue_declare("witness")
    source.fill("witness", [b""])
    witness = source.open_channel()
    assert witness.get("witness", no_ack=False)
    witness.expect_close(406)
    destination.api.delete("policies", destination.vhost, "full")
    assert destination.take_bodies("q", 5) == numbered(0, 5)


def check_exchange_shovel_keeps_backlog(source: Site, destination: Site, value: dict[str, Any]) -> None:
    """Checks that a paused shovel from `amq.fanout` misses nothing, and that deleting a paused one removes its queue."""
    destination.put("shovel", "s", value)
    destination.await_shovel(state="running")
    [queue] = until(lambda: source.names("queues"))

    def pause() -> None:
        destination.api.put("shovels", destination.vhost, "s", "pause")
        until(lambda: source.counts(queue)[1] == 0)

    pause()
    for body in numbered(0, 5):
        assert source.channel.routed("amq.fanout", "", body)
    destination.put("shovel", "s", value | {"src-prefetch-count": 2})
    assert destination.take_bodies("q", 5) == numbered(0, 5)
    pause()
    destination.api.delete("parameters", "shovel", destination.vhost, "s")
    until(lambda: not source.names("queues"))


def check_exchange_shovel_without_rights(source: Site, destination: Site, protocol: str, missing: str) -> None:
    """Checks that a login that lacks one permission on the durable queue gets a temporary queue, and leaves no other."""
    uri = source.uri_with(EVERYTHING | {missing: TEMPORARY_QUEUES[missing]})
    destination.put("shovel", "s", shovel(uri, destination.local_uri, reconnect_delay=0, **FROM_FANOUT[protocol]))
    destination.await_shovel(state="running")
    assert source.channel.routed("amq.fanout", "", b"x")
    assert destination.take_bodies("q", 1) == [b"x"]
    until(lambda: [name[:7] for name in source.names("queues")] == ["amq.gen"])
