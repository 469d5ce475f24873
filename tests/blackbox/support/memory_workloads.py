"""Workloads that each offer a node several times its memory watermark, through one group of features.

`test_memory_budget.py` runs all of them, and fails if the manual or the routing code has a feature
that neither a workload `covers` nor `BOUNDED` explains.
"""

from __future__ import annotations

import contextlib
import gzip
import http.client
import itertools
import select
import socket
import threading
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import backups
import listener_clients
import modest_tenant
import mqtt_client
import stomp_client
import wire
from amqp import Channel, Connection
from amqp10_client import Client, Closed, Session
from amqp10_types import Described, Message, Ulong, Symbol, modified
from launcher import Cluster
from stream_client import OK, StreamClient, data_section, sized, sub_batch
from targets import HOST, eventually

KIB, MIB = 1 << 10, 1 << 20
WATERMARK = 48 * MIB
#: What a workload offers.
LOAD = 6 * WATERMARK
TIMEOUT_S = 180
STREAM = {"x-queue-type": "stream"}
#: A node runs one import at a time.
IMPORT_LOCK = threading.Lock()


class Driver:
    """The clients of one workload. They stay connected until `close`."""

    def __init__(self, cluster: Cluster, stream_port: int, vhost: str = "/") -> None:
        self.cluster, self.stream_port, self.vhost = cluster, stream_port, vhost
        self.clients = contextlib.ExitStack()
        self.control = self.channel()

    def close(self) -> None:
        self.clients.close()

    def channel(self) -> Channel:
        """Returns a confirming channel of a new connection, whose kernel buffer takes little."""
        connection = Connection(self.cluster.amqp(1), vhost=self.vhost, timeout=TIMEOUT_S)
        connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 256 * KIB)
        self.clients.callback(connection.drop)
        channel = connection.channel()
        channel.confirm_select()
        return channel

    def session(self, **fields: Any) -> Session:
        """Returns a session of a new AMQP 1.0 connection."""
        client = self.clients.enter_context(Client(self.cluster.amqp(1), vhost=self.vhost, timeout=TIMEOUT_S))
        client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 256 * KIB)
        return client.session(**fields)

    def stream_client(self) -> StreamClient:
        client = StreamClient((HOST, self.stream_port), self.vhost)
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 256 * KIB)
        self.clients.callback(client.drop)
        return client

    def mqtt(self, client_id: str = "", expiry: int = 0) -> mqtt_client.Client:
        client = mqtt_client.Client(self.cluster.nodes[0].mqtt, "guest", client_id, expiry=expiry)
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 256 * KIB)
        self.clients.callback(client.drop)
        return client

    def stomp(self) -> stomp_client.Client:
        client = self.clients.enter_context(stomp_client.Client(self.cluster.nodes[0].stomp))
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 256 * KIB)
        return client.connect()

    def websocket(self, section: str) -> listener_clients.Client:
        client = self.clients.enter_context(listener_clients.Client(section, getattr(self.cluster.nodes[0], section)))
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 * KIB)
        return client.log_in(client_id="")

    def declare(self, *names: str, durable: bool = True, arguments: dict[str, Any] | None = None, bound_to: str | None = None) -> None:
        queues = [{"name": name, "vhost": self.vhost, "durable": durable, "auto_delete": False, "arguments": arguments or {}} for name in names]
        bindings = [{"source": bound_to, "vhost": self.vhost, "destination": name, "destination_type": "queue", "routing_key": "", "arguments": {}} for name in names if bound_to]
        if durable:
            with IMPORT_LOCK:
                self.cluster.api(1).post("definitions", body={"queues": queues, "bindings": bindings})
            return
        for name in names:
            self.control.queue_declare(name, durable=False, arguments=arguments)
            if bound_to:
                self.control.queue_bind(name, bound_to)

    def send(self, channel: Channel, blocks: Iterable[list[bytes]]) -> bool:
        """Publishes each block of encoded messages and awaits its confirms. Returns False once the connection is blocked."""
        connection = channel.connection
        confirms = connection.inbox[channel.number]

        def is_confirmed() -> bool:
            return any(event.delivery_tag == channel.published for event in confirms)

        for block in blocks:
            connection.send_raw(b"".join(block))
            channel.published += len(block)
            connection.pump_for(TIMEOUT_S, lambda: is_confirmed() or bool(connection.inbox[0]))
            if connection.inbox[0]:
                return False
            assert is_confirmed() and all(event.name == "basic.ack" for event in confirms)
            confirms.clear()
        return True

    def flood(self, exchange: str, key: str, size: int = 32 * KIB, total: int = LOAD, **options: Any) -> bool:
        """Publishes `total` bytes of bodies, or fewer if the connection is blocked."""
        channel = self.channel()
        block = [channel.publish_bytes(exchange, key, bytes(size), **options)] * max(1, min(2000, 256 * KIB // size))
        return self.send(channel, itertools.repeat(block, total // (size * len(block))))

    def stall(self, queue: str, count: int, prefetch: int, arguments: dict[str, Any] | None = None) -> None:
        """Starts consumers that read nothing."""
        for _ in range(count):
            channel = self.channel()
            channel.qos(prefetch)
            channel.connection.send_raw(wire.method_frame(channel.number, "basic.consume", queue=queue, consumer_tag="c", arguments=arguments))

    def sent_bytes(self) -> int:
        """Returns the bytes that the sockets of the workloads' open connections have accepted."""
        return sum(row.get("send_oct", 0) for row in self.cluster.api(1).get("connections") if row.get("vhost") != modest_tenant.VHOST)

    def await_quiet(self) -> None:
        """Waits until the node has sent nothing to its clients for twenty polls."""
        seen: list[int] = []

        def is_quiet() -> bool:
            seen.append(self.sent_bytes())
            return seen[-20:] == [seen[-1]] * 20

        eventually(is_quiet, TIMEOUT_S, "the node stops sending")

    def append_compressed(self, stream: str, batches: int, messages: int, size: int) -> None:
        """Appends gzip sub-batches of messages whose bodies start with their offsets."""
        client = self.stream_client()
        assert client.declare_publisher(stream) == OK
        for first in range(0, batches * messages, messages):
            plain = b"".join(sized(data_section(offset.to_bytes(4, "big") + bytes(size))) for offset in range(first, first + messages))
            client.wait_for_confirms(client.send_entries([sub_batch(1, messages, len(plain), gzip.compress(plain, 1))]))


@dataclass(frozen=True)
class Workload:
    run: Callable[[Driver], None]
    #: Headings of the manual's `use` pages, and `x-` names.
    covers: tuple[str, ...]
    #: Whether consumers could free the memory, so that it may block publishers.
    may_block: bool
    nodes: int


WORKLOADS: dict[str, Workload] = {}


def workload(*covers: str, may_block: bool = False, nodes: int = 1) -> Callable[[Callable[[Driver], None]], None]:
    def register(run: Callable[[Driver], None]) -> None:
        WORKLOADS[run.__name__] = Workload(run, covers, may_block, nodes)

    return register


@contextlib.contextmanager
def driver_beside_tenant(cluster: Cluster, stream_port: int) -> Iterator[Driver]:
    """Yields a driver for a test's own workload, which must not disturb the modest tenant."""
    with contextlib.closing(Driver(cluster, stream_port)) as driver, modest_tenant.beside_modest_tenant(cluster):
        yield driver


def peak_rss(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) * KIB


def names(count: int) -> list[str]:
    return [f"q{number}" for number in range(count)]


@workload("Queue types", "A hot queue", "Publisher confirms", "x-queue-type")
def backlog_in_memory(driver: Driver) -> None:
    driver.declare("q", durable=False)
    driver.flood("", "q")


@workload()
def fanout_in_memory(driver: Driver) -> None:
    driver.declare(*names(100), durable=False, bound_to="amq.fanout")
    driver.flood("amq.fanout", "", total=LOAD // 4)


@workload()
def short_queues_in_memory(driver: Driver) -> None:
    queues, channel = names(LOAD // (128 * KIB)), driver.channel()
    driver.declare(*queues, durable=False)
    driver.send(channel, ([channel.publish_bytes("", name, bytes(16 * KIB))] * 8 for name in queues))


@workload("x-queue-mode", "x-queue-version", "x-max-in-memory-bytes", "x-max-in-memory-length")
def backlogs_on_disk(driver: Driver) -> None:
    driver.declare(*names(24))
    for name in names(24):
        driver.stall(name, 1, prefetch=1)
        driver.flood("", name, total=LOAD // 24)


@workload("Standard exchanges", "CC and BCC")
def fanout_in_batches(driver: Driver) -> None:
    driver.declare(*names(1000), bound_to="amq.fanout")
    driver.flood("amq.fanout", "", size=10, total=20_000)


@workload(nodes=3)
def fanout_of_single_messages_and_restart(driver: Driver) -> None:
    driver.declare(*names(1000), bound_to="amq.fanout")
    channel = driver.channel()
    driver.send(channel, [[channel.publish_bytes("amq.fanout", "", b"m")]] * 1500)
    driver.cluster.kill(3)
    driver.cluster.start(3)
    driver.cluster.settle()


@workload(nodes=3)
def messages_for_a_dead_subscriber(driver: Driver) -> None:
    driver.declare("q", durable=False, arguments={"x-max-length": 10}, bound_to="amq.fanout")
    with Connection(driver.cluster.amqp(3)) as connection:
        subscriber = connection.channel()
        subscriber.queue_declare("lost", durable=False)
        subscriber.queue_bind("lost", "amq.fanout")
    driver.cluster.kill(3)
    driver.flood("amq.fanout", "")
    driver.cluster.start(3)
    driver.cluster.settle()


@workload(nodes=3)
def fanout_of_shared_bodies(driver: Driver) -> None:
    driver.declare(*names(4), arguments={"x-max-length": 10}, bound_to="amq.fanout")
    channel = driver.channel()
    # Equal bodies would be cached once.
    bodies = (number.to_bytes(4, "big") + bytes(512 * KIB) for number in range(LOAD // (512 * KIB)))
    driver.send(channel, ([channel.publish_bytes("amq.fanout", "", body)] for body in bodies))


@workload("Consumers", "Consumer acknowledgements", "x-priority", "x-single-active-consumer", may_block=True)
def stalled_consumers(driver: Driver) -> None:
    driver.declare("q")
    driver.flood("", "q")
    driver.stall("q", 100, prefetch=0)


@workload("Throttle consumers", "x-delivery-rate", "x-delivery-burst")
def throttled_backlogs(driver: Driver) -> None:
    """Consumers with room for everything must not make their queues cache the messages that wait for a token."""
    driver.declare(*names(16), arguments={"x-delivery-rate": "1/m", "x-delivery-burst": 2}, bound_to="amq.fanout")
    for name in names(16):
        driver.stall(name, 1, prefetch=0)
    driver.flood("amq.fanout", "", total=LOAD // 4)
    assert driver.cluster.api(1).get("queues", "/", names(16)[0])["throttled"]


@workload("Delayed messages", "Redelivery and retries", "x-delivery-delay", "x-delay", "x-delayed-*", may_block=True)
def delayed_messages(driver: Driver) -> None:
    driver.declare("q")
    driver.flood("", "q", size=1, total=LOAD // 100, headers={"x-delivery-delay": 3_600_000})


@workload("Priorities", "Expiry", "x-max-priority", "x-message-ttl", "x-expiry", may_block=True)
def priorities_with_deadlines(driver: Driver) -> None:
    driver.declare("q", arguments={"x-max-priority": 9, "x-expiry": "exact"})
    channel = driver.channel()
    block = [channel.publish_bytes("", "q", b"m", properties={"priority": n % 10, "expiration": str(3_600_000 + n)}) for n in range(2000)]
    driver.send(channel, itertools.repeat(block, LOAD // 100 // len(block)))


@workload("Change arguments in place", "Effects", "Conditions", may_block=True)
def reordered_and_searched_backlog(driver: Driver) -> None:
    driver.declare("q")
    channel, api, queue = driver.channel(), driver.cluster.api(1), ("queues", driver.vhost, "q")
    block = [channel.publish_bytes("", "q", (b"good" if n else b"evil") * 64, properties={"priority": n % 10}) for n in range(2000)]
    driver.send(channel, itertools.repeat(block, LOAD // 256 // len(block)))
    api.post(*queue, "update", body={"arguments": {"x-max-priority": 9}})
    for action, text in [("search", "absent"), ("delete", "evil")]:
        query = ""
        while (page := api.request("POST", *queue, "messages", action, body={"body_contains": text}, query=query)[1])["more"]:
            query = f"from={page['from']}"


@workload("Dead letters", "Parked messages", "x-dead-letter-*", "x-max-length*", "x-overflow", "x-delivery-limit", may_block=True)
def dead_letters(driver: Driver) -> None:
    driver.declare("target", durable=False)
    driver.declare("q", arguments={"x-max-length": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "target"})
    driver.flood("", "q")


@workload("Dead letters", may_block=True)
def deleted_queues_with_dead_letters(driver: Driver) -> None:
    driver.declare("target", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    for name in names(8):
        driver.declare(name, arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "target"})
        driver.flood("", name, total=LOAD // 8)
        driver.control.queue_delete(name)


@workload("Deduplication", "x-message-deduplication", "x-deduplication-header", "x-deduplicate-by", "x-cache-*")
def deduplication_keys(driver: Driver) -> None:
    channel = driver.channel()
    for name in names(8):
        driver.declare(name, arguments={"x-message-deduplication": True, "x-cache-ttl": 3_600_000})
        for first in range(0, 100_000, 2000):
            block = [channel.publish_bytes("", name, b"m", headers={"x-deduplication-header": n}) for n in range(first, first + 2000)]
            assert driver.send(channel, [block])
            driver.control.queue_purge(name)


@workload("Delivery in groups")
def blocked_groups(driver: Driver) -> None:
    for name in names(3):
        driver.declare(name, arguments={"x-group-by": "routing-key"})
        driver.stall(name, 1, prefetch=10)
    driver.flood("", "q0")
    for name in "q1", "q2":
        driver.flood("", name, size=1, total=1_100_000)


@workload("Choose the key", "x-group-by")
def a_million_group_keys(driver: Driver) -> None:
    driver.declare("q", arguments={"x-group-by": "routing-key"}, bound_to="amq.fanout")
    channel, consumer = driver.channel(), driver.channel()
    head, tail = channel.publish_bytes("amq.fanout", "k" * 200, b"m").split(b"k" * 200)
    assert driver.send(channel, ([head + b"%200d" % n + tail for n in range(first, first + 2000)] for first in range(0, 1_000_000, 2000)))
    # The consumer takes all that it is sent and acknowledges nothing, so each key stays blocked.
    consumer.consume("q")
    sock = consumer.connection.sock
    while select.select([sock], [], [], 5)[0]:
        assert sock.recv(MIB)
    assert driver.cluster.api(1).get("queues", "/", "q")["groups_blocked"] > 1000


@workload("History and last values", "x-recent-history*", "x-lvc")
def history_replays(driver: Driver) -> None:
    driver.control.exchange_declare("history", "x-recent-history", arguments={"x-recent-history-length": 1000})
    driver.flood("history", "", total=24 * MIB)
    driver.declare(*names(12))
    for name in names(12):
        driver.control.send("queue.bind", queue=name, exchange="history")
    for _ in names(12):
        driver.control.wait("queue.bind-ok")


@workload("Transactions", may_block=True)
def uncommitted_transactions(driver: Driver) -> None:
    driver.declare("q")
    for _ in range(LOAD // MIB):
        connection = driver.channel().connection
        channel = connection.channel()
        channel.call("tx.select")
        connection.send_raw(channel.publish_bytes("", "q", bytes(32 * KIB)) * 32)
        channel.send("basic.qos", prefetch_count=1)
        connection.pump_for(TIMEOUT_S, lambda c=connection, n=channel.number: bool(c.inbox[n] or c.inbox[0]))
        if connection.inbox[0]:
            return


@workload("Connect", "Standard exchanges")
def idle_connections_after_bursts(driver: Driver) -> None:
    driver.declare("q")
    for _ in range(LOAD // (2 * MIB)):
        channel = driver.channel()
        assert driver.send(channel, [[channel.publish_bytes("", "q", bytes(MIB))]])
        assert channel.get("q")


@workload("Consuming", "Retention", "Publishing", "Super streams", "x-stream-*", "x-max-age")
def stalled_stream_readers(driver: Driver) -> None:
    driver.declare("s", arguments=STREAM)
    driver.flood("", "s", size=KIB, total=8 * MIB)
    for _ in range(2):
        client = driver.stream_client()
        for subscription in range(250):
            assert client.subscribe("s", credit=0, id=subscription) == OK
    for _ in range(150):
        assert driver.stream_client().subscribe("s", credit=60_000) == OK
    driver.stall("s", 150, prefetch=1, arguments={"x-stream-offset": "first"})


@workload()
def stalled_readers_of_large_entries(driver: Driver) -> None:
    driver.declare("s", arguments=STREAM)
    driver.flood("", "s", size=6 * MIB, total=18 * MIB)
    for _ in range(25):
        assert driver.stream_client().subscribe("s", credit=10) == OK
    driver.stall("s", 25, prefetch=10, arguments={"x-stream-offset": "first"})


@workload()
def large_entry_for_many_waiting_readers(driver: Driver) -> None:
    driver.declare("s", arguments=STREAM)
    client = driver.stream_client()
    for subscription in range(LOAD // (2 * MIB)):
        assert client.subscribe("s", credit=0, id=subscription) == OK
    driver.flood("", "s", size=2 * MIB, total=2 * MIB)


@workload(nodes=3)
def large_entry_for_many_waiting_connections(driver: Driver) -> None:
    driver.cluster.api(2).put("queues", "/", "s", body={"durable": True, "arguments": STREAM | {"x-queue-leader-locator": "client-local"}})
    driver.stall("s", 300, prefetch=1)
    assert driver.flood("", "s", size=MIB, total=2 * MIB)


@workload("Delayed messages")
def cancelled_delayed_messages(driver: Driver) -> None:
    driver.declare("q")
    driver.flood("", "q", headers={"x-delivery-delay": 3_600_000})
    api = driver.cluster.api(1)
    while api.get("queues", "/", "q", "delayed"):
        api.post("queues", "/", "q", "delayed", "purge")


@workload("Messages of the other protocol")
def stalled_readers_of_compressed_batches(driver: Driver) -> None:
    driver.declare("s", arguments=STREAM)
    driver.append_compressed("s", batches=30, messages=1000, size=10_000)
    for batch in range(30):
        driver.stall("s", 1, prefetch=1, arguments={"x-stream-offset": batch * 1000})


@workload("Shovels", "Federation", "x-federation-upstream", "x-max-hops", "x-downstream-*", "x-received-from", "x-internal-purpose", "x-original-routing-key", may_block=True)
def shovel_into_memory(driver: Driver) -> None:
    driver.declare("q")
    driver.declare("target", durable=False)
    driver.flood("", "q", size=8 * KIB)
    shovel = {"src-uri": "amqp://", "src-queue": "q", "dest-uri": "amqp://", "dest-queue": "target", "dest-predeclared": True}
    api = driver.cluster.api(1)
    api.put("parameters", "shovel", "/", "move", body={"value": shovel})
    eventually(lambda: api.get("queues", "/", "target")["messages"] == LOAD // (8 * KIB), TIMEOUT_S, "the paged target has all messages")


@workload("Shovels over AMQP 1.0", may_block=True)
def amqp10_shovel_into_memory(driver: Driver) -> None:
    driver.declare("q")
    driver.declare("target", durable=False)
    driver.flood("", "q", size=8 * KIB)
    api, (host, port) = driver.cluster.api(1), driver.cluster.amqp(1)
    shovel = {}
    for end, queue in ("src", "q"), ("dest", "target"):
        shovel |= {f"{end}-protocol": "amqp10", f"{end}-uri": f"amqp://guest:guest@{host}:{port}", f"{end}-address": f"/queues/{queue}"}
    api.put("parameters", "shovel", "/", "move", body={"value": shovel})
    eventually(lambda: api.get("queues", "/", "target")["messages"] == LOAD // (8 * KIB), TIMEOUT_S, "the paged target has all messages")


@workload("Operating links")
def links_of_a_policymaker(driver: Driver) -> None:
    api = driver.cluster.api(1)
    api.put("users", "maker", body={"password": "p", "tags": "policymaker"})
    api.put("permissions", "/", "maker", body={"configure": "", "write": "", "read": ""})
    api.put("parameters", "federation-upstream", "/", "u", body={"value": {"uri": "amqp://"}})
    maker = driver.cluster.api(1, "maker", "p")
    members = [{"upstream": "u", "exchange": f"e{number}"} for number in range(1000)]
    maker.put("parameters", "federation-upstream-set", "/", "s", body={"value": members})
    maker.put("policies", "/", "p", body={"pattern": "^x", "definition": {"federation-upstream-set": "s"}})
    for number in range(500):
        driver.control.exchange_declare(f"x{number}", "fanout")
    eventually(lambda: sum(link["status"] == "paused" for link in api.get("federation-links")) == 1000, TIMEOUT_S, "the links have started")


@workload("Direct reply-to", may_block=True)
def unread_replies(driver: Driver) -> None:
    driver.declare("requests")
    for _ in range(20):
        caller = driver.channel()
        caller.consume("amq.rabbitmq.reply-to", no_ack=True)
        if not driver.send(caller, [[caller.publish_bytes("", "requests", b"", properties={"reply_to": "amq.rabbitmq.reply-to"})]]):
            return
        address = driver.control.get("requests").properties["reply_to"]
        if not driver.flood("", address, total=LOAD // 20):
            return


@workload("Receiving", may_block=True)
def amqp10_receivers_without_window_or_reads(driver: Driver) -> None:
    driver.declare("q")
    driver.flood("", "q")
    for window in (0, 1_000_000) * 50:
        driver.session(incoming_window=window).receiver("/queues/q", credit=1_000_000)


@workload()
def amqp10_stream_receivers_without_window(driver: Driver) -> None:
    driver.declare("s", arguments=STREAM)
    for _ in range(100):
        driver.session(incoming_window=0).receiver("/queues/s", credit=1_000_000)
    assert driver.flood("", "s", total=WATERMARK)


@workload("Stream filters")
def amqp10_filtered_receivers_of_large_messages(driver: Driver) -> None:
    driver.declare("s", arguments=STREAM)
    for condition in ("TRUE", "TRUE", "TRUE", "missing = 1") * 40:
        source = {"filter": {"sql-filter": Described(Ulong(0x120), condition)}}
        driver.session(incoming_window=1).receiver("/queues/s", credit=1_000_000, source=source)
    assert driver.flood("", "s", size=MIB, total=8 * MIB)


def transfer_regardless_of_alarms(driver: Driver, is_complete: bool) -> None:
    """Uses the window and credit that 24 connections were granted before any alarm, while the node reads."""
    payload = Message(bytes(96 * KIB)).encode()
    for sender in [driver.session().sender("/queues/q") for _ in range(24)]:
        sender.client.timeout = 1
        with contextlib.suppress(TimeoutError, Closed):
            for number in range(LOAD // 24 // len(payload)):
                sender.frame(payload, more=not is_complete, **sender.start_delivery() if is_complete or number == 0 else {})


@workload("Sending", may_block=True)
def amqp10_transfers_during_an_alarm(driver: Driver) -> None:
    driver.declare("q", durable=False)
    transfer_regardless_of_alarms(driver, is_complete=True)


@workload(may_block=True)
def amqp10_partial_transfers(driver: Driver) -> None:
    driver.declare("q")
    transfer_regardless_of_alarms(driver, is_complete=False)


@workload()
def amqp10_idle_connections_after_bursts(driver: Driver) -> None:
    driver.declare("q")
    for _ in range(LOAD // (2 * MIB)):
        session = driver.session()
        session.sender("/queues/q").send(bytes(MIB))
        session.receiver("/queues/q", credit=1).receive().accept()


@workload(may_block=True)
def amqp10_annotations_of_returned_messages(driver: Driver) -> None:
    queues, size = names(12), 4000
    count, session = LOAD // len(queues) // size // 2000 * 2000, driver.session()
    driver.declare(*queues, arguments={"x-queue-type": "quorum"}, bound_to="amq.fanout")
    assert driver.flood("amq.fanout", "", size=1, total=count)
    outcome = modified(message_annotations={Symbol("x-note"): "n" * size})
    # Whole backlogs reach the connection's limit, and short ranges reach those of the queues.
    for queue, step in zip(queues, itertools.cycle((count, 500, 50))):
        deliveries = session.receiver(f"/queues/{queue}", credit=count).take(count)
        for first in deliveries[::step]:
            session.dispositions.clear()
            session.settle(first.id, first.id + step - 1, outcome, False)
            session.wait(lambda: session.dispositions)


@workload("Backups")
def stalled_and_complete_backup(driver: Driver) -> None:
    driver.declare(*names(2), bound_to="amq.fanout")
    driver.flood("amq.fanout", "")
    api, responses = driver.cluster.api(1), []
    for _ in range(2):
        connection = driver.clients.enter_context(contextlib.closing(http.client.HTTPConnection(HOST, api.port, timeout=TIMEOUT_S)))
        connection.request("POST", "/api/backup", headers={"Authorization": api.authorization})
        responses.append(connection.getresponse())
    assert sum(map(len, iter(lambda: responses[1].read(MIB), b""))) > LOAD


@workload("Backups")
def backup_and_restore(driver: Driver) -> None:
    node, backup = driver.cluster.nodes[0], driver.cluster.folder / "backup"
    driver.declare(*names(24), bound_to="amq.fanout")
    driver.declare("s", arguments=STREAM)
    assert driver.flood("amq.fanout", "", size=16, total=MIB) and driver.flood("", "q0") and driver.flood("", "s", size=KIB)
    backups.create(node, backup)
    driver.control.queue_delete("s")
    backups.restore(node, backup, "--append")


@workload("Find unused bindings", "See the frequent keys", "Watch an exchange")
def distinct_keys_of_watched_exchanges(driver: Driver) -> None:
    """Sends a million distinct keys of the maximum length, and then large bodies, to exchanges whose viewers read nothing."""
    api, channel, exchanges = driver.cluster.api(1), driver.channel(), [f"x{number}" for number in range(8)]
    driver.declare("sink", durable=False, arguments={"x-max-length": 0})
    for exchange in exchanges:
        driver.control.exchange_declare(exchange, "topic")
        driver.control.queue_bind("sink", exchange, "routed.#")
    placeholder = "0" * 240
    templates = [channel.publish_bytes(exchange, f"{word}.{placeholder}") for exchange in exchanges for word in ("routed", "unroutable")]
    for first in range(0, 1_000_000, 20_000):
        for exchange in exchanges:
            api.post("exchanges", driver.vhost, exchange, "watch")
        assert driver.flood(exchanges[0], "routed", size=256 * KIB, total=4 * MIB)
        messages = [templates[number % len(templates)].replace(placeholder.encode(), b"%0240d" % number) for number in range(first, first + 20_000)]
        assert driver.send(channel, [messages[at : at + 2000] for at in range(0, len(messages), 2000)])
    assert api.get("exchanges", driver.vhost, exchanges[0], "traffic")["more_keys"]


@workload("Sessions", "Publish", "Shared subscriptions", "Retained messages", "x-mqtt-publish-id")
def mqtt_subscribers_that_read_nothing(driver: Driver) -> None:
    """Retains messages that two persistent sessions and a group also get. Further clients then ask for all of them."""
    for client_id, topic_filter in (("first", "load/#"), ("second", "load/+"), ("member", "$share/group/load/#")):
        assert driver.mqtt(client_id, expiry=3600).subscribe(topic_filter) == [1]
    publisher, size = driver.mqtt("publisher", expiry=3600), 128 * KIB
    for number in range(LOAD // size):
        assert publisher.publish(f"load/{number}", bytes(size), qos=1 + number % 2, retain=True) == 0
    for _ in range(32):
        assert driver.mqtt().subscribe("load/#", qos=0) == [0]
    assert driver.cluster.api(1).get("retained", "/")["total"] == LOAD // size


@workload("Destinations", "Messages", "Acknowledgements", "Receipts and errors")
def stomp_subscribers_that_read_nothing(driver: Driver) -> None:
    for mode in ("auto", "client", "client-individual") * 8:
        driver.stomp().subscribe("/queue/q", {"ack": mode})
    size = 128 * KIB
    driver.stomp().send("/queue/q", *[bytes(size)] * (LOAD // size))


@workload(may_block=True)
def stomp_uncommitted_transactions(driver: Driver) -> None:
    """Each connection offers a transaction of 24 MiB, and sends as much of it as the node reads."""
    driver.declare("q")
    frame = stomp_client.encode("SEND", {"destination": "/amq/queue/q", "transaction": "t"}, bytes(32 * KIB))
    for client in [driver.stomp() for _ in range(12)]:
        client.call("BEGIN", {"transaction": "t"})
        client.socket.settimeout(2)
        with contextlib.suppress(TimeoutError, ConnectionError):
            for _ in range(LOAD // 12 // len(frame)):
                client.socket.sendall(frame)
    eventually(lambda: "memory alarm raised" in driver.cluster.nodes[0].log, TIMEOUT_S, "the transactions count towards the watermark")


@workload("WebSockets", may_block=True)
def websocket_subscribers_that_read_nothing(driver: Driver) -> None:
    """Each subscriber is offered more than its socket takes, which fills the buffer of its WebSocket too."""
    for section in ("web_mqtt", "web_stomp") * 40:
        driver.websocket(section).subscribe("load")
    driver.flood("amq.topic", "load", total=8 * MIB, properties={"delivery_mode": 2})


@workload()
def routing_history(driver: Driver) -> None:
    padding = "p" * (32 * KIB)
    for _ in range(LOAD // (2 * len(padding))):
        driver.control.exchange_declare("churn", "direct", arguments={"padding": padding})
        driver.control.exchange_delete("churn")
    for query in ("limit=1000", "queue=none", "diff=true"):
        assert driver.cluster.api(1).request("GET", "routing", "history", query=query)[1]["oldest_id"] > 1


#: The features that need no workload, by the reason why.
BOUNDED = {
    "It only selects a message's queues. Its definitions are part of the routing table, which the manual lists as not counted.": (
        *("Consistent-hash exchange", "Modulus-hash exchange", "Random exchanges", "Exchange-to-exchange bindings", "Alternate exchange"),
        *("x-match", "x-consistent-hash", "x-modulus-hash", "x-random", "x-local-random", "x-hash-on", "x-alternate-exchange", "Topics", "x-mqtt-filter"),
    ),
    "It is one setting of an exchange, queue, consumer or connection.": (
        *("Arguments and policies", "Durable exchanges", "Leader placement", "Update a secret", "URIs", "x-expires", "x-consumer-*", "x-cancel-on-ha-failover"),
        *("x-queue-*-locator", "x-initial-cluster-size", "x-quorum-initial-group-size", "x-super-stream"),
        *("x-expires-requested", "x-mqtt-ends-with-members"),
    ),
    "Its responses are part of a connection's output, and a connection is not read while they are unread.": ("Mandatory messages", "The management link"),
    "It is a header that stands for a property, and counts with its message.": ("x-message-id", "x-correlation-id", "x-group-id"),
    "It is one request of the HTTP API, which has its own limits.": ("Explain a route", "Find out why a message did not arrive", "Check a change against traffic", "Operating streams", "Find blocked groups", "Full targets"),
    "It is one packet or request of limited size, which precedes the login.": ("Connect",),
    "It is a fixed set of counters for each queue, and a log of bounded length.": ("Discarded messages",),
    "The section describes no state of a node.": (
        *("Example", "Limits", "Required permissions", "Guarantees", "Ordering", "Error codes", "Reconnect to another node"),
        *("What clients see during a failure", "Addresses", "Addresses and load balancers", "Differences from *"),
    ),
}
