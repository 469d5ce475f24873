"""A35: removing one destination with thousands of bindings, or thousands of queues at once, does not hold up the rest. Nor does exporting them."""

import http.client
import math
import os
import threading
import time
from collections import deque

import pytest

import wire
from amqp import Connection
from helpers import spread_only
from targets import HOST, ApiError, eventually

BINDINGS = int(os.environ.get("WARREN_A35_BINDINGS", "10000"))
EXCLUSIVE_QUEUES = int(os.environ.get("WARREN_A35_QUEUES", "20000"))
RATE = int(os.environ.get("WARREN_A35_RATE", "1000"))
OTHERS = 50
DOOMED_EVERY = 11  # no divisor of OTHERS, so that each of those still has its share
EXPORTED_BINDINGS, EXPORTED_QUEUES = 100_000, 100
#: The records that one log entry of a sweep removes.
SWEEP_STEP = 2048

pytestmark = pytest.mark.timed("it bounds the latency of confirms at full load")


def scaled(target, count, part):
    """A part of it on RabbitMQ, which takes minutes to remove ten thousand bindings of a topic exchange, or thousands of queues."""
    return count // part if target.rabbitmq else count


class Load:
    """Publishes with confirms at one node, at a steady rate, in a thread of its own, and keeps every confirm's latency.

    With `doomed`, some of the publishes are for the queue of `bind_many` alone, each by another of its bindings.
    """

    def __init__(self, nodes, node, doomed=False):
        self.node, self.rate = node, scaled(nodes.target, RATE, 3)
        self.connection = nodes.connect(node, timeout=30)
        self.channel = self.connection.channel()
        self.channel.confirm_select()
        self.frames = [self.channel.publish_bytes("x1", f"other.{number}", b"m", mandatory=True) for number in range(OTHERS)]
        self.latencies, self.returned, self.error, self.took = [], 0, None, 0.0
        self.bindings = scaled(nodes.target, BINDINGS, 10) if doomed else 0
        self.doomed, self.too_late, self.nacked = [], [], []  # numbers: of those publishes, of those of them that came back, of all that were nacked
        self.over = threading.Event()
        self.thread = threading.Thread(target=self.guarded)
        self.thread.start()

    def guarded(self):
        try:
            self.run()
        except BaseException as error:  # told by stop()
            self.error = error

    def run(self):
        sent, number, started = deque(), 0, time.monotonic()
        while not self.over.is_set() or sent:
            now = time.monotonic()
            if not self.over.is_set():
                due = int((now - started) * self.rate)
                if due > number:
                    self.connection.send_raw(b"".join(self.publish_bytes(each + 1) for each in range(number, due)))
                    sent.extend((each + 1, now) for each in range(number, due))
                    number, self.took = due, now - started
            self.connection.pump_for(0.002)
            self.take(sent)
            assert not sent or now - sent[0][1] < 20, f"node {self.node}: publish {sent[0][0]} has no outcome after 20 s"

    def publish_bytes(self, number):
        if not self.bindings or number % DOOMED_EVERY:
            return self.frames[number % OTHERS]
        self.doomed.append(number)
        binding = number * 997 % self.bindings
        return self.channel.publish_bytes("x1", f"many.{binding}.x.{binding % 7}", b"%d" % number, mandatory=True)

    def take(self, sent):
        inbox = self.connection.inbox[self.channel.number]
        while inbox:
            event, now = inbox.popleft(), time.monotonic()
            if event.name == "basic.return":
                if event.routing_key.startswith("many."):
                    self.too_late.append(int(event.body))
                else:
                    self.returned += 1
                continue
            assert event.name in ("basic.ack", "basic.nack"), event
            settled = []
            if event.multiple:
                while sent and sent[0][0] <= event.delivery_tag:
                    settled.append(sent.popleft())
            else:
                settled.append(next(item for item in sent if item[0] == event.delivery_tag))
                sent.remove(settled[0])
            self.latencies.extend(now - at for _, at in settled)
            if event.name == "basic.nack":
                self.nacked.extend(number for number, _ in settled)
        self.connection.frames.clear()

    def stop(self):
        """Ends it; the 99th percentile of the confirm latencies in seconds."""
        self.over.set()
        self.thread.join(60)
        assert not self.thread.is_alive()
        if self.error:
            raise self.error
        assert self.returned == 0, f"node {self.node}: {self.returned} publishes came back"
        assert not set(self.nacked) - set(self.doomed), f"node {self.node}: publishes to queues that stay are among the nacked: {self.nacked}"
        assert len(self.latencies) > 0.9 * self.rate * self.took > 50, f"node {self.node}: {len(self.latencies)} publishes in {self.took} s"
        return sorted(self.latencies)[int(len(self.latencies) * 0.99)]

    def check_doomed(self):
        """The queue was never half deleted: it took publishes by every binding up to some moment; those under way then are nacked, all later ones come back."""
        taken = len(self.doomed) - len(self.nacked) - len(self.too_late)
        assert taken > 0 and self.too_late, f"node {self.node}: {taken} publishes were taken, {len(self.too_late)} came back"
        assert sorted(self.nacked) + sorted(self.too_late) == self.doomed[taken:], f"node {self.node}: nacked {self.nacked}, returned {self.too_late}"


def others(nodes):
    """x1 with fifty queues that the load goes to and that keep themselves short."""
    ch = nodes.channel(1)
    ch.exchange_declare("x1", "topic")
    for number in range(OTHERS):
        ch.queue_declare(f"other{number}", arguments={"x-max-length": 10})
        ch.queue_bind(f"other{number}", "x1", f"other.{number}")


def pipelined(connection, channel, frames, answer, timeout=240):
    """Sends many methods and waits for all their answers."""
    for start in range(0, len(frames), 500):
        part = frames[start : start + 500]
        connection.send_raw(b"".join(part))
        for _ in part:
            channel.wait(answer, timeout=timeout)


def bind_many(nodes, queue, **declare):
    """A queue with thousands of bindings; the connection that made it."""
    connection = nodes.connect(2, timeout=60)
    ch = connection.channel()
    ch.queue_declare(queue, **declare)
    frames = [
        wire.method_frame(ch.number, "queue.bind", queue=queue, exchange="x1", routing_key=f"many.{number}.*.{number % 7}.#")
        for number in range(scaled(nodes.target, BINDINGS, 10))
    ]
    pipelined(connection, ch, frames, "queue.bind-ok")
    return connection, ch


def listed(api, vhost, queue):
    """Whether a node lists this queue. Asked for one by one, since whole lists of thousands keep this process busy and spoil its measurements."""
    try:
        return bool(api.get("queues", vhost, queue))
    except ApiError as error:
        assert error.status == 404, error
        return False


def gone(nodes, queue, started):
    """No node lists the queue or a binding of it, nor any but the fifty others, within ten seconds of `started` for all nodes together."""
    deadline = started + 10
    for node in nodes.distinct:
        api = nodes.api(node)

        eventually(lambda: not listed(api, nodes.vhost, queue), deadline - time.monotonic(), f"{queue} is gone on node {node}")

        def nothing():
            assert {q["name"] for q in api.get("queues", nodes.vhost)} == {f"other{number}" for number in range(OTHERS)}
            assert len(nodes.bindings(api, "x1")) == OTHERS
            return True

        eventually(nothing, deadline - time.monotonic(), f"{queue} and its bindings are gone on node {node}")
        assert time.monotonic() < deadline, f"{queue} took {time.monotonic() - started} s to go on node {node}"
        with Connection(nodes.target.amqp(node), vhost=nodes.vhost) as connection:
            ch = connection.channel()
            ch.confirm_select()
            assert not ch.routed("x1", "many.1.x.1.y.z")


class Quiet:
    """The metadata group over a deletion: nobody is elected, and the log and what is stored grow by little. On Warren only."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.before = self.seen()

    def seen(self):
        """Leader, term, and by node the applied index and the octets in its data folder; None where it cannot be told."""
        target = self.nodes.target
        if target.rabbitmq:
            return None
        views = [target.api(node).get("cluster") for node in target.all()]
        stored = [sum(file_size(file) for file in (target.directory / f"node{node}").rglob("*") if file.name != "log") for node in target.all()]
        return {(view["leader"], view["term"]) for view in views}, [view["applied_index"] for view in views], stored

    def check(self, entries, octets):
        """Whether the leader is the same in the same term, and no more entries and octets a node were added."""
        if self.before is None:
            return
        (led, indices, stored), (leads, now, stores) = self.before, self.seen()
        assert len(led) == 1 and led == leads, f"leader and term: {led}, then {leads}"
        assert max(now) - min(indices) <= entries, f"applied: {indices}, then {now}"
        assert max(b - a for a, b in zip(stored, stores)) <= octets, f"octets stored: {stored}, then {stores}"


def file_size(file):
    try:
        return file.stat().st_size
    except FileNotFoundError:  # a compaction took it
        return 0


def check_latency(nodes, loads):
    worst = {load.node: load.stop() for load in loads}
    with nodes.target.differs("rabbitmq", "3.10.8 holds confirms up meanwhile", strict=False):
        assert max(worst.values()) < 0.5, f"p99 confirm latency by node, in seconds: {worst}"


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("way", ["delete", "owner closes", "auto-delete"])
def test_a35_one_queue_with_thousands_of_bindings(nodes, target, way, as_written):
    """Deleting it in any of three ways is complete on all nodes in ten seconds, while confirms stay under half a second."""
    others(nodes)
    if way == "delete":
        connection, ch = bind_many(nodes, "q1")
    elif way == "owner closes":
        connection, ch = bind_many(nodes, "q1", exclusive=True)
    else:
        connection, ch = bind_many(nodes, "q1", auto_delete=True)
    quiet = Quiet(nodes)
    loads = [Load(nodes, node, doomed=as_written) for node in nodes.distinct]
    time.sleep(1)  # a second of the load as it is without the deletion
    if as_written:
        eventually(lambda: ch.exists("q1").message_count, 10, "the load reaches q1")
    started = time.monotonic()
    if way == "delete":
        nodes.channel(1).queue_delete("q1")
    elif way == "owner closes":
        connection.close()
    else:
        ch.cancel(ch.consume("q1"))
    gone(nodes, "q1", started)
    time.sleep(1)  # a second of the load in which late clean-up would show
    check_latency(nodes, loads)
    if as_written:
        for load in loads:
            load.check_doomed()
    quiet.check(entries=5 + math.ceil(BINDINGS / SWEEP_STEP), octets=4 << 20)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_a35_thousands_of_exclusive_queues(nodes, target, as_written):
    """A connection with thousands of exclusive queues drops: all of them and their bindings are gone in ten seconds."""
    others(nodes)
    connection = nodes.connect(2, timeout=60)
    ch = connection.channel()
    count = scaled(target, EXCLUSIVE_QUEUES, 100)
    declares = [
        wire.method_frame(ch.number, "queue.declare", queue=f"mine{number}", exclusive=True) for number in range(count)
    ]
    pipelined(connection, ch, declares, "queue.declare-ok")
    binds = [
        wire.method_frame(ch.number, "queue.bind", queue=f"mine{number}", exchange="x1", routing_key=f"{word}.{number}")
        for number in range(count)
        for word in ("many", "more")
    ]
    pipelined(connection, ch, binds, "queue.bind-ok")
    quiet = Quiet(nodes)
    loads = [Load(nodes, node) for node in nodes.distinct]
    time.sleep(1)  # a second of the load as it is without the drop
    connection.drop()
    started = time.monotonic()
    for node in nodes.distinct:
        for number in (0, count // 2, count - 1):
            eventually(lambda: not listed(nodes.api(node), nodes.vhost, f"mine{number}"), 10, f"mine{number} is gone on node {node}")
    took = time.monotonic() - started
    if as_written:  # whole lists, too
        gone(nodes, "mine0", started)
    time.sleep(1)  # a second of the load in which late clean-up would show
    check_latency(nodes, loads)
    quiet.check(entries=50, octets=16 << 20)
    assert took < 10, f"{count} queues took {took} s to go"
    for node in nodes.distinct:
        api = nodes.api(node)
        eventually(lambda: len(nodes.bindings(api, "x1")) == OTHERS, 10, f"the bindings are gone on node {node}")
        eventually(lambda: len(api.get("queues", nodes.vhost)) == OTHERS, 10, f"the queues are gone on node {node}")


def export(api, over, exports):
    """Reads one node's definitions again and again, without looking into them; `exports` gets the octets of each."""
    connection = http.client.HTTPConnection(HOST, api.port, timeout=60)
    while not over.is_set():
        connection.request("GET", "/api/definitions", headers={"Authorization": api.authorization})
        answer = connection.getresponse()
        octets = 0
        while part := answer.read(1 << 20):
            octets += len(part)
        exports.append(octets)
    connection.close()


@pytest.mark.slow
@spread_only
def test_exports_hold_up_nobody(nodes, target):
    """Backups of 100,000 bindings of one exchange, taken of the metadata group's leader all the time beside declares: nobody is elected, and confirms stay as quick as elsewhere here."""
    target.skip_on("rabbitmq", "it takes minutes to import so many bindings")
    others(nodes)
    queues = [{"name": f"many{number}", "durable": True, "auto_delete": False, "arguments": {}} for number in range(EXPORTED_QUEUES)]
    ends = {"source": "many", "destination_type": "queue", "arguments": {}}
    bindings = [{**ends, "destination": f"many{n % EXPORTED_QUEUES}", "routing_key": f"region{n % 97}.customer{n}"} for n in range(EXPORTED_BINDINGS)]
    exchange = {"name": "many", "type": "direct", "durable": True, "auto_delete": False, "internal": False, "arguments": {}}
    nodes.api(1).post("definitions", nodes.vhost, body={"exchanges": [exchange], "queues": queues, "bindings": bindings})
    eventually(lambda: len({target.api(node).get("cluster")["applied_index"] for node in target.all()}) == 1, 10, "all nodes have them")
    (led,), _, _ = Quiet(nodes).before
    over, exports = threading.Event(), []
    exporter = threading.Thread(target=export, args=(target.api(target.number_of(led[0])), over, exports))
    loads = [Load(nodes, node) for node in nodes.distinct]
    exporter.start()
    ch, declared, begin = nodes.channel(1), 0, time.monotonic()
    while time.monotonic() < begin + 4 or (time.monotonic() < begin + 30 and (declared <= 100 or (not exports and exporter.is_alive()))):
        ch.queue_declare(f"new{declared % 10}")
        ch.queue_delete(f"new{declared % 10}")
        declared += 1
    over.set()
    exporter.join(60)
    now = Quiet(nodes).before[0]
    for load in loads:
        load.over.set()
    assert now == {led}, f"leader and term: {led}, then {now}"
    check_latency(nodes, loads)
    assert exports and min(exports) > EXPORTED_BINDINGS * 100 and declared > 100, f"{len(exports)} exports of {exports[:1]} octets, {declared} declares"
