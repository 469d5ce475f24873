"""What a million deadlines cost. Not a test: it prints figures, and exits with 1 if a mark is missed.

Run it on an idle machine, after a release build:

    target/venv/bin/python tests/blackbox/measure/measure_deadlines.py [PART…]

It has three parts, and runs all unless some are named:

- `lives`: one node gets a million small messages: without deadlines, with different ones, and with
  different ones under `x-expiry: exact`. It is killed and started. Then a policy makes them all
  expire at once, while another queue's confirms are timed.
- `delays`: it gets a million with different delays, and is killed. One more comes due before it is
  started.
- `order`: larger messages come due in any order.
"""

from __future__ import annotations

import contextlib
import sys
import tempfile
import time
from pathlib import Path
from typing import Callable, Iterator

sys.path[:0] = [str(Path(__file__).parents[1] / "support"), str(Path(__file__).parents[1])]

from amqp import Connection, V  # noqa: E402
from launcher import Cluster  # noqa: E402
from targets import eventually  # noqa: E402

MESSAGES, JITTERED, BATCH = 1_000_000, 150_000, 10_000
MEMORY_MARK_MB, RESTART_MARK_S, CONFIRM_MARK_MS = 60, 0.5, 50
# So many that some of them share the lane of the queue that expires.
OTHERS = [f"other{number}" for number in range(12)]
HOUR_MS, DUE_MS = 3_600_000, 2000


@contextlib.contextmanager
def one_node() -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as folder, Cluster(Path(folder), size=1) as cluster:
        yield cluster


def memory_mb(cluster: Cluster) -> float:
    return cluster.api(1).get("nodes", "node1")["mem_used"] / 1e6


def fill(cluster: Cluster, expiry: str | None) -> float:
    """Returns the node's memory in MB."""
    with Connection(cluster.amqp(1), timeout=60) as connection:
        channel = connection.channel()
        channel.queue_declare("q", arguments={"x-expiry": expiry or "head"})
        lives = [{"expiration": str(HOUR_MS + number * 7919 % 1_000_000)} if expiry else {} for number in range(BATCH)]
        frames = b"".join(channel.publish_bytes("", "q", bytes(16), properties=life) for life in lives)
        for _ in range(MESSAGES // BATCH):
            connection.send_raw(frames)
        assert channel.exists("q").message_count == MESSAGES
    return memory_mb(cluster)


def fill_delayed(cluster: Cluster) -> float:
    """No two delays are the same, and they come in no order. Returns the node's memory in MB."""
    with Connection(cluster.amqp(1), timeout=60) as connection:
        channel = connection.channel()
        channel.queue_declare("q")
        # Encoding a million publishes would take longer than all the rest.
        head, tail = channel.publish_bytes("", "q", bytes(16), headers={"x-delivery-delay": V("I", HOUR_MS)}).split(HOUR_MS.to_bytes(4, "big"))
        for first in range(0, MESSAGES, BATCH):
            delays_ms = (HOUR_MS + number * 7919 % MESSAGES for number in range(first, first + BATCH))
            connection.send_raw(b"".join(head + delay.to_bytes(4, "big") + tail for delay in delays_ms))
        assert channel.exists("q").message_count == 0
    eventually(lambda: cluster.api(1).get("queues", "/", "q")["messages"] == MESSAGES, 60, "all messages wait")
    return memory_mb(cluster)


def restart_s(cluster: Cluster) -> float:
    """From the start of the process to the first message."""
    cluster.kill(1)
    begun = time.monotonic()
    cluster.start(1)
    with Connection(cluster.amqp(1)) as connection:
        assert connection.channel().get("q", no_ack=True)
        return time.monotonic() - begun


def restart_delayed_s(cluster: Cluster) -> float:
    """From the start of the process to a message that came due while the node was down."""
    with Connection(cluster.amqp(1)) as connection:
        channel = connection.channel()
        channel.confirm_select()
        assert channel.routed("", "q", b"due", headers={"x-delivery-delay": DUE_MS})
    cluster.kill(1)
    time.sleep(DUE_MS / 1000)  # its delay goes by
    begun = time.monotonic()
    cluster.start(1)
    with Connection(cluster.amqp(1), timeout=60) as connection:
        channel = connection.channel()
        channel.consume("q", no_ack=True)
        assert channel.deliveries(1)[0].body == b"due"
        seconds = time.monotonic() - begun
    eventually(lambda: cluster.api(1).get("queues", "/", "q")["messages"] == MESSAGES, 60, "the others still wait")
    return seconds


def slowest_confirm_ms(cluster: Cluster, act: Callable[[], object], seconds: float, left: int) -> float:
    """Of other queues, for so long after `act`. So many messages must be ready then."""
    with Connection(cluster.amqp(1)) as connection:
        channel, slowest = connection.channel(), 0.0
        channel.confirm_select()
        for queue in OTHERS:
            channel.queue_declare(queue)
            channel.queue_bind(queue, "amq.fanout")
        act()
        until = time.monotonic() + seconds
        while (begun := time.monotonic()) < until:
            channel.publish_confirmed("amq.fanout", "", b"")
            slowest = max(slowest, time.monotonic() - begun)
        assert channel.exists("q").message_count == left
        return slowest * 1000


def at_once_ms(cluster: Cluster) -> float:
    policy = {"pattern": "^q$", "definition": {"max-length": 0}}
    return slowest_confirm_ms(cluster, lambda: cluster.api(1).put("policies", "/", "end", body=policy), 3, 0)


def in_any_order_ms(cluster: Cluster) -> float:
    def delay() -> None:
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            channel.queue_declare("q")
            headers = [{"x-delivery-delay": 4000 + number * 7919 % 5003} for number in range(BATCH)]
            frames = b"".join(channel.publish_bytes("", "q", bytes(1024), headers=each) for each in headers)
            for _ in range(JITTERED // BATCH):
                connection.send_raw(frames)
            channel.exists("q")

    return slowest_confirm_ms(cluster, delay, 11, JITTERED)


def lives() -> bool:
    """Like the other parts, it prints its figures and returns whether a mark is missed."""
    plain_mb, missed = None, False
    for expiry in (None, "head", "exact"):
        with one_node() as cluster:
            memory, restart, confirm = fill(cluster, expiry), restart_s(cluster), at_once_ms(cluster)
        plain_mb = plain_mb or memory
        print(f"{expiry or 'no deadlines'}: {memory - plain_mb:+.0f} MB, restart in {restart:.2f} s, slowest confirm {confirm:.0f} ms")
        missed |= memory - plain_mb > MEMORY_MARK_MB or restart > RESTART_MARK_S or confirm > CONFIRM_MARK_MS
    return missed


def delays() -> bool:
    with one_node() as cluster:
        plain_mb, plain_s = fill(cluster, None), restart_s(cluster)
    with one_node() as cluster:
        memory, restart = fill_delayed(cluster), restart_delayed_s(cluster)
    print(f"different delays: {memory - plain_mb:+.0f} MB, restart in {restart:.2f} s; without them {plain_mb:.0f} MB and {plain_s:.2f} s")
    return memory - plain_mb > MEMORY_MARK_MB or restart > RESTART_MARK_S


def order() -> bool:
    with one_node() as cluster:
        confirm = in_any_order_ms(cluster)
    print(f"{JITTERED} delays of 1 KiB in any order: slowest confirm {confirm:.0f} ms")
    return confirm > CONFIRM_MARK_MS


def main() -> int:
    parts = {part.__name__: part for part in (lives, delays, order)}
    chosen = sys.argv[1:] or list(parts)
    if not set(chosen) <= set(parts):
        sys.exit(f"the parts are: {', '.join(parts)}")
    missed = [parts[name]() for name in chosen]
    return int(any(missed))


if __name__ == "__main__":
    sys.exit(main())
