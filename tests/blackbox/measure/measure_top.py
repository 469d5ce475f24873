"""Measures how long `warrenctl top --once` takes in each view. It exits with 1 if one takes more than a second.

Run it on an idle machine, after a release build:

    target/venv/bin/python tests/blackbox/measure/measure_top.py
    target/venv/bin/python tests/blackbox/measure/measure_top.py --connections 1000 --queues 5000

Three nodes get durable queues that each carry a message, and connections with distinct names. The script times each view while
the queues are idle, after every queue has received another message, and while a node is paused.
"""

from __future__ import annotations

import argparse
import fcntl
import json
import os
import resource
import signal
import sys
import tempfile
import time
from pathlib import Path

sys.path[:0] = [str(Path(__file__).parents[1] / "support"), str(Path(__file__).parents[1])]

from amqp import Connection  # noqa: E402
from launcher import Cluster  # noqa: E402
from measure_queues import Marks, carry_messages, declare_queues, queue_name, wait_until_closed  # noqa: E402
from programs import warrenctl  # noqa: E402
from targets import eventually  # noqa: E402

VIEWS = ["queue", "shard", "vhost", "user", "client"]
TARGET_MS, TIMEOUT_S, RUNS = 1000, 300, 3
#: The client's `select` needs the descriptors below this one.
FIRST_HELD_DESCRIPTOR = 1024


def open_connections(cluster: Cluster, count: int) -> list[int]:
    """Returns the descriptors of connections on which channel 1 is open."""
    descriptors = []
    for number in range(count):
        connection = Connection(cluster.amqp(1 + number % cluster.size), properties={"connection_name": f"client-{number}"})
        connection.channel()
        descriptors.append(fcntl.fcntl(connection.sock, fcntl.F_DUPFD_CLOEXEC, FIRST_HELD_DESCRIPTOR))
        connection.sock.close()
    return descriptors


def publish_to_all(cluster: Cluster, descriptors: list[int], queues: int) -> None:
    """Spreads one message for each queue over the connections, and waits until all are queued."""

    def queued() -> int:
        return cluster.api(1).get("overview")["queue_totals"]["messages"]

    before, placeholder = queued(), queue_name(0)
    with Connection(cluster.amqp(1)) as connection:
        message = connection.channel().publish_bytes("", placeholder.decode(), b"body")
    for first, descriptor in enumerate(descriptors):
        os.write(descriptor, b"".join(message.replace(placeholder, queue_name(n)) for n in range(first, queues, len(descriptors))))
    eventually(lambda: queued() == before + queues, TIMEOUT_S, "the messages are queued")


def time_top(cluster: Cluster, view: str) -> tuple[float, dict]:
    started = time.monotonic()
    output = warrenctl(cluster.nodes[0], "top", "--once", "--by", view, "-o", "json").stdout
    return 1000 * (time.monotonic() - started), json.loads(output)


def time_views(cluster: Cluster, state: str, connections: int, marks: Marks) -> None:
    for view in VIEWS:
        runs = [time_top(cluster, view) for _ in range(RUNS)]
        for _, top in runs:
            assert top["rows"] and not top["silent_nodes"] and not top["unavailable_shards"], top
            assert top["total"].get("connections", connections) == connections, top
        rate = runs[0][1]["total"]["publish_rate"]
        marks.most(f"--by {view}, {state}, {rate:,.0f} publishes/s", max(ms for ms, _ in runs), TARGET_MS, "ms")


def measure(cluster: Cluster, connections: int, queues: int, marks: Marks) -> None:
    with Connection(cluster.amqp(1), timeout=TIMEOUT_S) as connection:
        declare_queues(connection, queues)
    carry_messages(lambda: Connection(cluster.amqp(1), timeout=TIMEOUT_S), queues)
    descriptors = open_connections(cluster, connections)
    wait_until_closed(cluster)
    time_views(cluster, "idle queues", connections, marks)
    publish_to_all(cluster, descriptors, queues)
    time_views(cluster, "active queues", connections, marks)
    cluster.signal(3, signal.SIGSTOP)
    try:
        for view in VIEWS:
            ms, top = time_top(cluster, view)
            assert top["silent_nodes"] == ["node3"], top
            marks.most(f"--by {view}, a paused node", ms, TARGET_MS, "ms")
    finally:
        cluster.signal(3, signal.SIGCONT)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--connections", type=int, default=10_000)
    parser.add_argument("--queues", type=int, default=100_000)
    arguments = parser.parse_args()
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    print(f"connections: {arguments.connections:,}, queues: {arguments.queues:,}, cores: {os.cpu_count()}")
    marks = Marks()
    with tempfile.TemporaryDirectory(prefix="warren-top-") as folder, Cluster(Path(folder), 3) as cluster:
        measure(cluster, arguments.connections, arguments.queues, marks)
    return 1 if marks.missed else 0


if __name__ == "__main__":
    sys.exit(main())
