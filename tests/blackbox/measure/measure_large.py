"""Whether large messages disturb a cluster. Not a test: it prints figures.

Run it on an idle machine, after a release build:

    target/venv/bin/python tests/blackbox/measure/measure_large.py          # 16, 32, 64 and 128 MiB
    target/venv/bin/python tests/blackbox/measure/measure_large.py 24 48    # other sizes

For each size, three new nodes take large messages one after the other, while another client with
a heartbeat of a second publishes small ones to the same queue's shard and to others. Then the large
queue's leader is killed while a large message is under way. Marks: no election before the kill, no
lost connection, and 500 ms at most between two confirms. It exits with 1 if one is missed.
"""

from __future__ import annotations

import multiprocessing
import re
import sys
import tempfile
import time
from pathlib import Path
from urllib.request import urlopen

import pika

sys.path[:0] = [str(Path(__file__).parents[1] / "support"), str(Path(__file__).parents[1])]

from amqp import Closed, Connection, Deadline  # noqa: E402
from launcher import Cluster  # noqa: E402
from targets import HOST, eventually  # noqa: E402

MARK_MS, MESSAGES = 500, 6


def terms(cluster: Cluster) -> int:
    """Grows with every election."""
    with urlopen(f"http://{HOST}:{cluster.nodes[0].http}/metrics", timeout=30) as answer:
        return sum(map(int, re.findall(r"^(?:rabbitmq_raft_term_total|warren_raft_term) (\d+)", answer.read().decode(), re.M)))


def publish_small(address, longest_ms, confirmed) -> None:
    channel = pika.BlockingConnection(pika.ConnectionParameters(*address, heartbeat=1)).channel()
    channel.confirm_delivery()
    while True:
        begun = time.monotonic()
        channel.basic_publish("amq.fanout", "", b"small")
        longest_ms.value = max(longest_ms.value, round((time.monotonic() - begun) * 1000))
        confirmed.value += 1
        time.sleep(0.01)


def measure(cluster: Cluster, mebibytes: int) -> bool:
    api = cluster.api(1)
    for queue in ("large", "a", "b", "c"):
        api.put("queues", "/", queue, body={"durable": True})
        api.post("bindings", "/", "e", "amq.fanout", "q", queue)
    # Leaders take a moment to get to their places.
    time.sleep(5)
    leader = cluster.number_of(api.get("queues", "/", "large")["leader"])
    address = cluster.amqp(leader % 3 + 1)
    channel = Connection(address, timeout=60).channel()
    channel.confirm_select()
    frames = channel.publish_bytes("", "large", bytes(mebibytes << 20))
    longest_ms, confirmed = multiprocessing.Value("i"), multiprocessing.Value("i")
    small = multiprocessing.Process(target=publish_small, args=(address, longest_ms, confirmed), daemon=True)
    before = terms(cluster)
    small.start()

    def pause_ms() -> int:
        seen = confirmed.value
        eventually(lambda: confirmed.value > seen + 1 or not small.is_alive(), 60, "small messages are confirmed")
        longest, longest_ms.value = longest_ms.value, 0
        return longest

    try:
        for _ in range(MESSAGES):
            channel.connection.send_raw(frames)
            channel.wait("basic.ack")
        beside, elections = pause_ms(), terms(cluster) - before
        print(f"{mebibytes} MiB: {elections} elections, confirms pause for {beside} ms", end="", flush=True)
        channel.connection.send_raw(frames)
        cluster.kill(leader)
        channel.wait("basic.ack")
        failover = pause_ms()
        print(f", after a kill for {failover} ms; the other client {'goes on' if small.is_alive() else 'HAS FAILED'}")
        return not elections and small.is_alive() and max(beside, failover) <= MARK_MS
    except (Closed, Deadline) as error:
        print(f"\n{mebibytes} MiB: a large message was not confirmed: {error}")
        return False
    finally:
        small.kill()


def main() -> int:
    reached = []
    for mebibytes in map(int, sys.argv[1:] or (16, 32, 64, 128)):
        with tempfile.TemporaryDirectory() as folder, Cluster(Path(folder), 3, {"limits.message_bytes_max": mebibytes << 20}) as cluster:
            reached.append(measure(cluster, mebibytes))
    return 0 if all(reached) else 1


if __name__ == "__main__":
    sys.exit(main())
