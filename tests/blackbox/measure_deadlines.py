"""What a million deadlines cost. Not a test: it prints figures, and exits with 1 if a mark is missed.

Run it on an idle machine, after a release build:

    target/venv/bin/python tests/blackbox/measure_deadlines.py

One node gets a million small messages: without deadlines, with different ones, and with different
ones under `x-expiry: exact`. It is killed and started. Then a policy makes them all expire at once,
while another queue's confirms are timed. Last, larger messages come due in any order.
"""

from __future__ import annotations

import sys
import tempfile
import time
from pathlib import Path
from typing import Callable

from amqp import Connection
from own import OwnCluster, own_cluster

MESSAGES, JITTERED, BATCH = 1_000_000, 150_000, 10_000
MEMORY_MARK_MB, RESTART_MARK_S, CONFIRM_MARK_MS = 60, 0.5, 50
# So many that some of them share the lane of the queue that expires.
OTHERS = [f"other{number}" for number in range(12)]


def fill(cluster: OwnCluster, expiry: str | None) -> float:
    """Returns the node's memory in MB."""
    with Connection(cluster.amqp(1), timeout=60) as connection:
        channel = connection.channel()
        channel.queue_declare("q", arguments={"x-expiry": expiry or "head"})
        lives = [{"expiration": str(3_600_000 + number * 7919 % 1_000_000)} if expiry else {} for number in range(BATCH)]
        frames = b"".join(channel.publish_bytes("", "q", bytes(16), properties=life) for life in lives)
        for _ in range(MESSAGES // BATCH):
            connection.send_raw(frames)
        assert channel.exists("q").message_count == MESSAGES
    return cluster.api(1).get("nodes", "node1")["mem_used"] / 1e6


def restart_s(cluster: OwnCluster) -> float:
    """From the start of the process to the first message."""
    cluster.kill(1)
    begun = time.monotonic()
    cluster.start(1)
    with Connection(cluster.amqp(1)) as connection:
        assert connection.channel().get("q", no_ack=True)
        return time.monotonic() - begun


def slowest_confirm_ms(cluster: OwnCluster, act: Callable[[], object], seconds: float, left: int) -> float:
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


def at_once_ms(cluster: OwnCluster) -> float:
    policy = {"pattern": "^q$", "definition": {"message-ttl": 1}}
    return slowest_confirm_ms(cluster, lambda: cluster.api(1).put("policies", "/", "end", body=policy), 3, 0)


def in_any_order_ms(cluster: OwnCluster) -> float:
    def delay() -> None:
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            channel.queue_declare("q")
            delays = [{"x-delivery-delay": 4000 + number * 7919 % 5003} for number in range(BATCH)]
            frames = b"".join(channel.publish_bytes("", "q", bytes(1024), headers=delay) for delay in delays)
            for _ in range(JITTERED // BATCH):
                connection.send_raw(frames)
            channel.exists("q")

    return slowest_confirm_ms(cluster, delay, 11, JITTERED)


def main() -> int:
    plain_mb, missed = None, False
    for expiry in (None, "head", "exact"):
        with tempfile.TemporaryDirectory() as folder, own_cluster(Path(folder), size=1) as cluster:
            memory, restart, confirm = fill(cluster, expiry), restart_s(cluster), at_once_ms(cluster)
        plain_mb = plain_mb or memory
        print(f"{expiry or 'no deadlines'}: {memory - plain_mb:+.0f} MB, restart in {restart:.2f} s, slowest confirm {confirm:.0f} ms")
        missed |= memory - plain_mb > MEMORY_MARK_MB or restart > RESTART_MARK_S or confirm > CONFIRM_MARK_MS
    with tempfile.TemporaryDirectory() as folder, own_cluster(Path(folder), size=1) as cluster:
        confirm = in_any_order_ms(cluster)
    print(f"{JITTERED} delays of 1 KiB in any order: slowest confirm {confirm:.0f} ms")
    return int(missed or confirm > CONFIRM_MARK_MS)


if __name__ == "__main__":
    sys.exit(main())
