"""What lists of 100,000 queues cost, and what they cost those who publish meanwhile. Not a test: it takes minutes, and prints figures.

Run it on an idle machine, after a release build of the server and the benchmark (`cargo build --release -p warren -p warren-bench`):

    target/venv/bin/python tests/blackbox/measure_lists.py
    target/venv/bin/python tests/blackbox/measure_lists.py --queues 5000 --seconds 1 --rounds 1   # quick, to try it

Marks: the first page in 200 ms, whatever it is sorted by; the whole list in 3 s; and publishes, confirmed, go on as fast as before, 5 % less at most, while one
client asks for the whole list again and again: those that come at 50,000/s, and those that take all the processor time they can get. It exits with 1 if one is missed.
Each load runs by turns without and with that client, and medians are compared, since other things go on on most machines. The nodes are a cluster of their own in a temporary folder.
"""

from __future__ import annotations

import argparse
import http.client
import json
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

sys.path[:0] = [str(Path(__file__).parent / "support"), str(Path(__file__).parent)]

import wire  # noqa: E402
from amqp import Connection  # noqa: E402
from own import OwnCluster  # noqa: E402
from programs import WARREN  # noqa: E402
from targets import HOST  # noqa: E402

PAGE_MARK_S, LIST_MARK_S, SLOWER_MARK = 0.2, 3.0, 0.05
WINDOW = 2000
#: Every so many-th queue has messages, so that there is something to sort by.
USED = 50
LISTS = {
    "first page": ("queues?page=1&page_size=100", PAGE_MARK_S),
    "by messages": ("queues?page=1&page_size=100&sort=messages&sort_reverse=true", PAGE_MARK_S),
    "by name": ("queues?page=1&page_size=100&sort=name&sort_reverse=true", PAGE_MARK_S),
    "three fields": ("queues?columns=name,messages,node", LIST_MARK_S),
    "whole list": ("queues", LIST_MARK_S),
}
LOAD = "load --queues 6 --producers 3 --consumers 3 --size 1024 --confirm 2000 --prefetch 2000 --multi-ack".split()
LOADS = {"at 50,000/s": ["--rate", "50000"], "at full speed": []}


class Reader:
    """Reads answers of one node's HTTP API without looking into them, over one connection."""

    def __init__(self, cluster: OwnCluster, node: int) -> None:
        self.connection = http.client.HTTPConnection(HOST, cluster.nodes[node - 1].http, timeout=60)
        self.headers = {"Authorization": cluster.api(node).authorization}

    def read(self, path: str) -> tuple[float, int]:
        """Seconds that an answer took, and its octets."""
        started = time.monotonic()
        self.connection.request("GET", f"/api/{path}", headers=self.headers)
        answer = self.connection.getresponse()
        octets = 0
        while part := answer.read(1 << 20):
            octets += len(part)
        assert answer.status == 200, f"{path}: {answer.status}"
        return time.monotonic() - started, octets


class Lister(threading.Thread):
    """One client that asks for all queues again and again."""

    def __init__(self, cluster: OwnCluster) -> None:
        super().__init__(daemon=True)
        self.reader, self.over, self.took = Reader(cluster, 1), threading.Event(), []

    def run(self) -> None:
        while not self.over.is_set():
            self.took.append(self.reader.read("queues")[0])

    def finish(self) -> list[float]:
        self.over.set()
        self.join(60)
        assert not self.is_alive() and self.took, "no list was read to its end"
        return self.took


def processor_s(cluster: OwnCluster) -> list[float]:
    """Seconds of processor time that each node has used."""
    stats = [Path(f"/proc/{cluster.pid(node)}/stat").read_text().rsplit(")", 1)[1].split() for node in cluster.all()]
    return [(int(stat[11]) + int(stat[12])) / os.sysconf("SC_CLK_TCK") for stat in stats]


def declare(cluster: OwnCluster, count: int) -> None:
    """Durable queues, `WINDOW` ahead of their answers, some of them with messages."""
    with Connection(cluster.amqp(1), timeout=120) as connection:
        ch = connection.channel()
        for start in range(0, count, WINDOW):
            numbers = range(start, min(start + WINDOW, count))
            connection.send_raw(b"".join(wire.method_frame(ch.number, "queue.declare", queue=f"queue.{n:06}", durable=True) for n in numbers))
            for _ in numbers:
                ch.wait("queue.declare-ok", timeout=120)
            connection.frames.clear()
        ch.confirm_select()
        for number in range(0, count, USED):
            for _ in range(1 + number // USED % 3):
                ch.publish("", f"queue.{number:06}", b"m")
        ch.confirms(range(1, ch.published + 1), timeout=60)


def lists(cluster: OwnCluster, rounds: int) -> bool:
    """Times each list; whether all marks are met."""
    reader, met = Reader(cluster, 1), True
    for name, (path, mark) in LISTS.items():
        reader.read(path)
        before = processor_s(cluster)
        took, octets = zip(*(reader.read(path) for _ in range(rounds)))
        spent = [(after - then) / rounds for after, then in zip(processor_s(cluster), before)]
        median = statistics.median(took)
        print(
            f"  {name:<14} {median * 1000:7.0f} ms (mark {mark * 1000:.0f}), {octets[0] / 1e6:6.2f} MB;"
            f" processor time {spent[0] * 1000:.0f} ms on the node that is asked, {max(spent[1:]) * 1000:.0f} ms on another"
        )
        met = met and median <= mark
    return met


def load(cluster: OwnCluster, more: list[str], seconds: int) -> tuple[float, float]:
    """Runs the benchmark against all nodes: publishes confirmed a second, and the 99th percentile of their latency in seconds."""
    nodes = ",".join(f"{host}:{port}" for host, port in map(cluster.amqp, cluster.all()))
    command = [str(WARREN.with_name("warren-bench")), *LOAD, *more, "--url", nodes, "--seconds", str(seconds)]
    ran = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=seconds + 120)
    assert ran.returncode == 0, f"{' '.join(command)} ended with {ran.returncode}: {ran.stderr}"
    report = json.loads(ran.stdout.splitlines()[-1])
    return report["confirmed_per_second"], report["confirm_latency_us"]["p99"] / 1e6


def beside(cluster: OwnCluster, name: str, more: list[str], seconds: int, rounds: int) -> bool:
    """Runs a load without and with a client that lists all the time; whether the mark is met."""
    alone, listed, lists_took = [], [], []
    for _ in range(rounds):
        alone.append(load(cluster, more, seconds))
        lister = Lister(cluster)
        lister.start()
        listed.append(load(cluster, more, seconds))
        lists_took += lister.finish()
    rates = [statistics.median(rate for rate, _ in runs) for runs in (alone, listed)]
    p99 = [statistics.median(p99 for _, p99 in runs) * 1000 for runs in (alone, listed)]
    slower = 1 - rates[1] / rates[0]
    print(
        f"  {name:<14} {rates[0]:.0f}/s alone, {rates[1]:.0f}/s beside lists: {slower:.1%} less (mark {SLOWER_MARK:.0%});"
        f" p99 {p99[0]:.0f} and {p99[1]:.0f} ms; a list took {statistics.median(lists_took):.2f} s"
    )
    return slower <= SLOWER_MARK


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--queues", type=int, default=100_000)
    parser.add_argument("--seconds", type=int, default=10, help="of each load")
    parser.add_argument("--rounds", type=int, default=3, help="of each load, without and with lists")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="warren-lists-") as folder:
        cluster = OwnCluster(Path(folder) / "cluster", 3)
        try:
            cluster.up()
            declare(cluster, arguments.queues)
            print(f"three nodes, {arguments.queues} queues, {os.cpu_count()} cores")
            met = [lists(cluster, 5)]
            print("publishes of 1 KiB, confirmed")
            met += [beside(cluster, name, more, arguments.seconds, arguments.rounds) for name, more in LOADS.items()]
        finally:
            cluster.down()
    return 0 if all(met) else 1


if __name__ == "__main__":
    sys.exit(main())
