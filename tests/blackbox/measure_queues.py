"""How soon a node with a million stored messages delivers the first after a start, in how much memory; and what 100,000 queues cost. Not a test: it prints figures.

Run it on an idle machine, after a release build:

    target/venv/bin/python tests/blackbox/measure_queues.py                                   # a million messages, then 100,000 queues: some minutes
    target/venv/bin/python tests/blackbox/measure_queues.py --messages 10000000 --queues 0    # 20 GB of disk
    target/venv/bin/python tests/blackbox/measure_queues.py --messages 100000 --queues 10000  # quick, to try it

Messages of 1 KiB lie in one durable queue of one node, published 2,000 a write and, on another node, each in a write of its own: so they come in few large log entries
or in many small ones. The node is killed, stopped in order, and stopped and started with what it has stored out of the file cache. The queues are durable ones of three nodes,
and each has carried a message; what the nodes do with and without them while nobody asks for anything is measured as processor time. Marks stand beside the figures; it exits with 1 if one is missed.
"""

from __future__ import annotations

import argparse
import itertools
import os
import signal
import struct
import sys
import tempfile
import time
from pathlib import Path
from typing import Callable, Iterator

sys.path[:0] = [str(Path(__file__).parent / "support"), str(Path(__file__).parent)]

import wire  # noqa: E402
from amqp import Closed, Connection, Deadline  # noqa: E402
from measure_restart import settled_rss  # noqa: E402
from own import OwnCluster  # noqa: E402
from targets import eventually  # noqa: E402

SIZE, WINDOW, QUEUE = 1024, 4000, "stored"
MEMORY_MB, COLD_S = 100, 1.2
DECLARES_S, QUEUE_KIB, IDLE_PERCENT = 20_000, 1.5, 3.0
BODY, GET_CHANNELS, CHANNEL_OPEN_OK = b"carried message.", 250, struct.pack(">IHH", 8, 20, 11)
# A queue is idle at most 13 s after its last use.
IDLE_AFTER_S = 15


class Marks:
    """Prints figures beside their marks, and counts those that are missed."""

    def __init__(self) -> None:
        self.missed = 0

    def most(self, what: str, figure: float, mark: float, unit: str) -> None:
        self._say(what, figure, mark, unit, figure <= mark)

    def least(self, what: str, figure: float, mark: float, unit: str) -> None:
        self._say(what, figure, mark, unit, figure >= mark)

    def _say(self, what: str, figure: float, mark: float, unit: str, met: bool) -> None:
        print(f"  {what}: {figure:,.2f} {unit} (mark: {mark:,g}){'' if met else '  MISSED'}", flush=True)
        self.missed += not met


# --- stored messages ---


def publish(ch, count: int, a_write: int) -> None:
    """Publishes messages of 1 KiB, `a_write` at a time, with at most `WINDOW` unconfirmed."""
    message = ch.publish_bytes("", QUEUE, b"." * SIZE, mandatory=True, properties={"delivery_mode": 2})
    sent = confirmed = 0
    while confirmed < count:
        while sent < count and sent - confirmed + a_write <= WINDOW:
            part = min(a_write, count - sent)
            ch.connection.send_raw(message * part)
            sent += part
        event = ch.wait("basic.ack", timeout=120)
        confirmed = event.delivery_tag if event.multiple else confirmed + 1
        ch.connection.frames.clear()


def first_delivery(cluster: OwnCluster) -> float:
    """Starts the node; seconds from then until a consumer has a message."""
    since = time.monotonic()
    cluster.nodes[0].start()
    while True:
        try:
            with Connection(cluster.amqp(1), timeout=60) as connection:
                ch = connection.channel()
                ch.qos(1)
                ch.consume(QUEUE)
                ch.deliveries(1)
                return time.monotonic() - since
        except (OSError, Closed, Deadline):  # nobody listens or lets clients in yet
            assert time.monotonic() - since < 300, cluster.nodes[0].log[-2000:]
            time.sleep(0.002)


def forget_files(folder: Path) -> None:
    """Takes what a stopped node has stored out of the system's file cache."""
    os.sync()
    for path in folder.rglob("*"):
        if path.is_file():
            with open(path, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def stored_messages(folder: Path, count: int, a_write: int, marks: Marks) -> None:
    """One node with so many messages in a queue, started again in each way."""
    print(f"{count:,} messages of 1 KiB, {a_write:,} a write, one node", flush=True)
    cluster = OwnCluster(folder, 1)
    node = cluster.nodes[0]
    warm_s = 0.3 if count <= 1_000_000 else 1.0
    try:
        cluster.up()
        with Connection(cluster.amqp(1), timeout=120) as connection:
            ch = connection.channel()
            ch.queue_declare(QUEUE)
            ch.confirm_select()
            started = time.monotonic()
            publish(ch, count, a_write)
            print(f"  published at {count / (time.monotonic() - started):,.0f}/s", flush=True)
        ways: list[tuple[str, int, Callable[[], None], float]] = [
            ("killed after they were published", signal.SIGKILL, lambda: None, warm_s),
            ("stopped in order", signal.SIGTERM, lambda: None, warm_s),
            ("killed again", signal.SIGKILL, lambda: None, warm_s),
            ("stopped in order, cold file cache", signal.SIGTERM, lambda: forget_files(node.folder / "data"), COLD_S),
        ]
        for way, number, meanwhile, mark in ways:
            node.stop(number)
            meanwhile()
            marks.most(f"{way}, until the first delivery", first_delivery(cluster), mark, "s")
            marks.most(f"{way}, memory", settled_rss(cluster, 1) / 1e6, MEMORY_MB, "MB")
    finally:
        cluster.down()


# --- queues ---


def processor_time(cluster: OwnCluster, seconds: float) -> float:
    """Percent of a core that the busiest node takes over a while."""

    def used() -> list[float]:
        stats = [Path(f"/proc/{cluster.pid(node)}/stat").read_text().rsplit(")", 1)[1].split() for node in cluster.all()]
        return [(int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK") for fields in stats]

    before, started = used(), time.monotonic()
    time.sleep(seconds)
    took = time.monotonic() - started
    return max(100 * (after - then) / took for then, after in zip(before, used()))


def queue_name(number: int) -> bytes:
    return b"queue-%07d" % number


def in_windows(numbers: range, size: int = WINDOW) -> Iterator[range]:
    return (numbers[start : start + size] for start in range(0, len(numbers), size))


def exchange_frames(connection: Connection, frames: bytes, marker: bytes, replies: int) -> None:
    """Sends the frames, and discards the input once it has `replies` times the marker. Parsing it would take longer than the broker does."""
    connection.send_raw(frames)
    deadline = time.monotonic() + connection.timeout
    while connection.received.count(marker) < replies or not connection.received.endswith(b"\xce"):
        assert connection.fill(deadline) and not connection.eof, f"replies are missing after {bytes(connection.received[-300:])!r}"
    connection.received.clear()


def declare_queues(connection: Connection, count: int) -> None:
    placeholder = queue_name(0)
    frame = wire.method_frame(connection.channel().number, "queue.declare", queue=placeholder.decode(), durable=True)
    for numbers in in_windows(range(count), 1000):
        exchange_frames(connection, b"".join(frame.replace(placeholder, queue_name(n)) for n in numbers), b"queue-", len(numbers))


def carry_messages(connect: Callable[[], Connection], count: int) -> None:
    """Publishes a message to each queue, and takes it out of every second one. A queue that was never used has no state on its replicas."""
    placeholder = queue_name(0)
    for numbers in in_windows(range(count)):
        with connect() as connection:
            ch = connection.channel()
            ch.confirm_select()
            message = ch.publish_bytes("", placeholder.decode(), BODY, properties={"delivery_mode": 2})
            connection.send_raw(b"".join(message.replace(placeholder, queue_name(n)) for n in numbers))
            assert set(ch.confirms(range(1, len(numbers) + 1)).values()) == {"ack"}
            # A channel has only one get in flight.
            channels = range(ch.number + 1, ch.number + 1 + GET_CHANNELS)
            exchange_frames(connection, b"".join(wire.method_frame(number, "channel.open") for number in channels), CHANNEL_OPEN_OK, GET_CHANNELS)
            gets = [wire.method_frame(number, "basic.get", queue=placeholder.decode(), no_ack=True) for number in channels]
            drained = numbers[::2]
            exchange_frames(connection, b"".join(get.replace(placeholder, queue_name(n)) for n, get in zip(drained, itertools.cycle(gets))), BODY, len(drained))


def wait_until_closed(cluster: OwnCluster) -> None:
    """Waits until the queues that were just used or opened are idle."""
    next(node for node in cluster.nodes if node.process).api().get("overview")
    time.sleep(IDLE_AFTER_S)


def queues(folder: Path, count: int, idle_s: float, marks: Marks) -> None:
    """Three nodes without and with so many queues."""
    print(f"{count:,} durable queues that each carry a message, three nodes", flush=True)
    cluster = OwnCluster(folder, 3)
    try:
        cluster.up()
        eventually(lambda: not cluster.api(1).get("ring")["moves"], 30, "leaders are at home")
        empty = [settled_rss(cluster, node) for node in cluster.all()]
        marks.most("nobody asks for anything, without them", processor_time(cluster, idle_s), IDLE_PERCENT, "% of a core")
        with Connection(cluster.amqp(1), timeout=120) as connection:
            started = time.monotonic()
            declare_queues(connection, count)
            marks.least("declared", count / (time.monotonic() - started), DECLARES_S, "a second")
        carry_messages(lambda: Connection(cluster.amqp(1), timeout=120), count)
        wait_until_closed(cluster)
        grown = [settled_rss(cluster, node) - before for node, before in zip(cluster.all(), empty)]
        marks.most("memory", max(grown) / count / 1024, QUEUE_KIB, "KiB a queue and node")
        marks.most("nobody asks for anything, with them", processor_time(cluster, idle_s), IDLE_PERCENT, "% of a core")
    finally:
        cluster.down()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--messages", type=int, default=1_000_000, help="0: none")
    parser.add_argument("--queues", type=int, default=100_000, help="0: none")
    parser.add_argument("--idle", type=float, default=30, metavar="SECONDS", help="for how long processor time is measured")
    arguments = parser.parse_args()
    print(f"{os.cpu_count()} cores")
    marks = Marks()
    with tempfile.TemporaryDirectory(prefix="warren-queues-") as folder:
        if arguments.messages:
            for a_write in (2000, 1):
                stored_messages(Path(folder) / f"messages-{a_write}", arguments.messages, a_write, marks)
        if arguments.queues:
            queues(Path(folder) / "queues", arguments.queues, arguments.idle, marks)
    print(f"{marks.missed} marks are missed" if marks.missed else "all marks are met")
    return 1 if marks.missed else 0


if __name__ == "__main__":
    sys.exit(main())
