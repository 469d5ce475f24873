"""Measures what many idle queues cost after each has carried a message. It prints figures, and exits with 1 if a target is missed.

Run it on an idle machine, after a release build:

    target/venv/bin/python tests/blackbox/measure/measure_idle_queues.py                         # three nodes; needs 16 GB of memory
    target/venv/bin/python tests/blackbox/measure/measure_idle_queues.py --nodes 1 --bindings 0
    target/venv/bin/python tests/blackbox/measure/measure_idle_queues.py --queues 20000 --bindings 50000

It declares durable queues, publishes one message to each, takes half of the messages out again and
adds the bindings. It then runs the operations whose cost could grow with the number of idle queues.

Each step is one row of a table. Meanwhile a second process, the probe, repeats passive declares of
queues on all shards, through the last node. The columns are:

- `s`, `CPU s`: the step's duration, and the CPU time of all nodes.
- `elections`: unplanned elections.
- `stall ms`: the probe's longest round trip.
- `busy ms`: the most CPU time that a control or shard thread used during one round trip, and that thread.
  Other load on the machine affects this less than it affects the stall.

The steps after the bindings take about two minutes at any size, mostly waiting for queues to become idle.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import multiprocessing
import multiprocessing.connection
import os
import re
import signal
import struct
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

sys.path[:0] = [str(Path(__file__).parents[1] / "support"), str(Path(__file__).parents[1])]

import wire  # noqa: E402
from amqp import Closed, Connection, Deadline  # noqa: E402
from launcher import Cluster  # noqa: E402
from measure_queues import QUEUE_KIB, Marks, carry_messages, declare_queues, exchange_frames, in_windows, queue_name, wait_until_closed  # noqa: E402
from targets import HOST, ApiError, eventually  # noqa: E402

STALL_MS, FAILOVER_S = 20, 1
VHOST, TIMEOUT_S = "many", 300
PROBE_PAUSE_S = 0.01
BIND_OK = struct.pack(">IHH", 4, 50, 21)
# Enough for a checkpoint of the queue's shard.
BUSY_MIB = 128
# A shard is searched for garbage within this time after a change.
GARBAGE_SEARCH_S = 6


def event_loops(pid: int) -> dict[Path, str]:
    """Returns the control thread and the shard threads of a node, with their names."""
    loops: dict[str, Path] = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        # Threads for blocking work have the same names, but start later.
        with contextlib.suppress(OSError):
            loops.setdefault((thread / "comm").read_text().strip(), thread)
    return {thread: name for name, thread in loops.items() if re.match("warren-(shard|control)", name)}


def declare_probes(cluster: Cluster) -> list[str]:
    """Declares queues until each shard has one, and returns one name for each shard."""
    request = urllib.request.Request(f"http://{HOST}:{cluster.nodes[0].http}/api/ring?queues=true", headers={"Authorization": cluster.api(1).authorization})
    names: list[str] = []
    with Connection(cluster.amqp(1)) as connection:
        channel = connection.channel()
        for number in range(1000):
            channel.queue_declare(f"probe{number}")
            with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
                counts = [shard["queues"] for shard in json.load(response)["placements"]]
            if sum(map(bool, counts)) > len(names):
                names.append(f"probe{number}")
            if all(counts):
                return names
    raise AssertionError(f"some shards get no queues: {counts}")


def probe(address: tuple[str, int], queues: list[str], pids: list[int], pipe: multiprocessing.connection.Connection) -> None:
    """Repeats round trips until the pipe has a message, and then replies with the worst figures."""
    stall_s, busy_ns, busiest = 0.0, 0, ""
    names = {thread: name for pid in pids for thread, name in event_loops(pid).items()}
    files = {thread: os.open(thread / "schedstat", os.O_RDONLY) for thread in names}

    def read_times() -> dict[Path, int]:
        return {thread: int(os.pread(file, 100, 0).split()[0]) for thread, file in files.items()}

    with Connection(address, timeout=TIMEOUT_S) as connection:
        declares = b"".join(wire.method_frame(connection.channel().number, "queue.declare", queue=queue, passive=True) for queue in queues)
        pipe.send(None)
        while not pipe.poll(PROBE_PAUSE_S):
            before, started = read_times(), time.monotonic()
            exchange_frames(connection, declares, b"probe", len(queues))
            stall_s = max(stall_s, time.monotonic() - started)
            for thread, used in read_times().items():
                busy_ns, busiest = max((busy_ns, busiest), (used - before[thread], names[thread]))
    pipe.send((stall_s * 1e3, busy_ns / 1e6, busiest))


class Measurement:
    """A cluster, and the results of the steps so far."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.probes = declare_probes(cluster)
        self.elections = 0
        self.stalls_ms: dict[str, float] = {}

    def pids(self) -> list[int]:
        return [node.process.pid for node in self.cluster.nodes if node.process]

    def cpu_s(self) -> dict[int, float]:
        stats = {pid: Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in self.pids()}
        return {pid: (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK") for pid, fields in stats.items()}

    def election_count(self) -> int:
        metrics = "".join(node.metrics() for node in self.cluster.nodes if node.process)
        return sum(map(int, re.findall(r"^warren_unplanned_elections_total (\d+)", metrics, re.MULTILINE)))

    def memory(self) -> list[int]:
        return [self.cluster.rss(node) for node in self.cluster.all()]

    def connect(self, vhost: str = VHOST) -> Connection:
        return Connection(self.cluster.amqp(self.cluster.size), vhost=vhost, timeout=TIMEOUT_S)

    @contextlib.contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Runs the block beside the probe, and prints its row."""
        pipe, probes_end = multiprocessing.Pipe()
        process = multiprocessing.Process(target=probe, args=(self.cluster.amqp(self.cluster.size), self.probes, self.pids(), probes_end), daemon=True)
        elections = self.election_count()
        process.start()
        probes_end.close()
        pipe.recv()
        before, started = self.cpu_s(), time.monotonic()
        yield
        took, cpu_s = time.monotonic() - started, sum(used - before.get(pid, 0) for pid, used in self.cpu_s().items())
        pipe.send(None)
        self.stalls_ms[name], busy_ms, thread = pipe.recv()
        process.join()
        elections = self.election_count() - elections
        self.elections += elections
        print(f"{name:32}{took:8.2f}{cpu_s:8.2f}{elections:11}{self.stalls_ms[name]:10.0f}{busy_ms:9.0f} {thread}", flush=True)

    def until_served(self, since: float) -> float:
        """Returns the time from `since` until all shards have confirmed a publish and delivered it."""
        while True:
            try:
                with self.connect("/") as connection:
                    channel = connection.channel()
                    channel.confirm_select()
                    outcomes = channel.confirms([channel.publish("", queue, b"m") for queue in self.probes])
                    if set(outcomes.values()) == {"ack"}:
                        gets = b"".join(wire.method_frame(connection.channel().number, "basic.get", queue=queue, no_ack=True) for queue in self.probes)
                        exchange_frames(connection, gets, b"probe", len(self.probes))
                        return time.monotonic() - since
            except (OSError, Closed, Deadline):
                time.sleep(0.01)
            assert time.monotonic() - since < TIMEOUT_S, self.cluster.nodes[-1].log[-2000:]

    def wait_for_preferred_leaders(self) -> None:
        eventually(lambda: not self.cluster.api(1).get("ring")["moves"], TIMEOUT_S, "all shards have their preferred leaders")


def bind(connection: Connection, bindings: int, queues: int) -> None:
    """Binds the queues in turn, half of the bindings to a topic exchange and half to a direct one."""
    channel = connection.channel().number

    def frame(number: int) -> bytes:
        # `wire.method_frame` would take longer than the broker does.
        queue, key = queue_name(number % queues), b"region%d.customer%d.created" % (number % 97, number)
        exchange = b"\x09amq.topic" if number % 2 else b"\x0aamq.direct"
        arguments = b"%c%b%b%c%b\0\0\0\0\0" % (len(queue), queue, exchange, len(key), key)
        return struct.pack(">BHIHHH", 1, channel, 6 + len(arguments), 50, 20, 0) + arguments + b"\xce"

    for numbers in in_windows(range(bindings)):
        exchange_frames(connection, b"".join(map(frame, numbers)), BIND_OK, len(numbers))


def use_one_queue(connection: Connection) -> None:
    """Passes `BUSY_MIB` through one queue in 10 s, and waits for the search for garbage that follows."""
    channel = connection.channel()
    channel.queue_declare("busy")
    channel.confirm_select()
    for _ in range(BUSY_MIB):
        channel.confirms([channel.publish("", "busy", bytes(64 << 10)) for _ in range(16)])
        channel.queue_purge("busy")
        time.sleep(10 / BUSY_MIB)
    time.sleep(GARBAGE_SEARCH_S)


def use_all_shards(connection: Connection, queues: list[str]) -> None:
    """Passes a message through each shard every second, for long enough that each is searched for garbage twice."""
    channel = connection.channel()
    channel.confirm_select()
    for _ in range(11):
        channel.confirms([channel.publish("", queue, b"m") for queue in queues])
        for queue in queues:
            channel.get(queue)
        time.sleep(1)


def populate(run: Measurement, queues: int, bindings: int, marks: Marks) -> None:
    cluster, empty = run.cluster, run.memory()
    with run.step("declare"), run.connect() as connection:
        declare_queues(connection, queues)
    with run.step("publish and get"):
        carry_messages(run.connect, queues)
    with run.step("become idle"):
        wait_until_closed(cluster)
    used = run.memory()
    marks.most("memory per idle queue and node", max(after - before for before, after in zip(empty, used)) / queues / 1024, QUEUE_KIB, "KiB")
    if bindings:
        with run.step("bind"), run.connect() as connection:
            bind(connection, bindings, queues)
        print(f"  memory per binding and node: {max(after - before for before, after in zip(used, run.memory())) / bindings:.0f} bytes")
    totals = cluster.api(1).get("overview")
    assert totals["queue_totals"]["messages"] == queues // 2, totals["queue_totals"]


def operate(run: Measurement) -> None:
    cluster = run.cluster
    with run.step("idle"):
        time.sleep(10)
    with run.step("ten scrapes of each node"):
        for node in cluster.nodes * 10:
            node.metrics()
    with run.step("ten overviews"):
        for _ in range(10):
            cluster.api(1).get("overview")
    with run.step("a few messages in each shard"), run.connect("/") as connection:
        use_all_shards(connection, run.probes)
    with run.step(f"{BUSY_MIB} MiB through one queue"), run.connect() as connection:
        use_one_queue(connection)


def fail_over(run: Measurement, marks: Marks) -> None:
    """Kills the first node, and starts it again once the others have opened its queues."""
    cluster = run.cluster
    cluster.nodes[0].process.send_signal(signal.SIGKILL)
    marks.most("failover", run.until_served(time.monotonic()), FAILOVER_S, "s")
    cluster.nodes[0].stop(signal.SIGKILL)
    with run.step("open the failed node's queues"):
        wait_until_closed(cluster)
    with run.step("the node returns"):
        cluster.nodes[0].start()
        cluster.wait_ready(1, TIMEOUT_S)
        run.wait_for_preferred_leaders()
        wait_until_closed(cluster)


def restart(run: Measurement) -> None:
    cluster = run.cluster
    cluster.kill(*cluster.all())
    started = time.monotonic()
    for node in cluster.nodes:
        node.start()
    print(f"  restart after a kill of all nodes: {run.until_served(started):.2f} s", flush=True)
    for node in cluster.all():
        cluster.wait_ready(node, TIMEOUT_S)
    with run.step("open the queues"):
        run.wait_for_preferred_leaders()
        wait_until_closed(cluster)


def change_all_queues(run: Measurement) -> None:
    api = run.cluster.api(1)

    def can_declare_again() -> bool:
        with contextlib.suppress(ApiError, TimeoutError):
            return api.request("PUT", "vhosts", VHOST, body={}, timeout=TIMEOUT_S)[0] < 300
        return False

    with run.step("set a policy for all queues"):
        api.request("PUT", "policies", VHOST, "all", body={"pattern": "", "definition": {"max-length": 1000}}, timeout=TIMEOUT_S)
        wait_until_closed(run.cluster)
    with run.step("delete the virtual host"):
        api.request("DELETE", "vhosts", VHOST, timeout=TIMEOUT_S)
        # The virtual host is gone at once, but its name is free only when its records are.
        eventually(can_declare_again, 3 * TIMEOUT_S, "the virtual host has been swept")
        time.sleep(GARBAGE_SEARCH_S)


def measure(cluster: Cluster, queues: int, bindings: int, marks: Marks) -> None:
    run, api = Measurement(cluster), cluster.api(1)
    api.put("vhosts", VHOST)
    api.put("permissions", VHOST, "guest", body={"configure": ".*", "write": ".*", "read": ".*"})
    run.wait_for_preferred_leaders()
    print(f"{'':32}{'s':>8}{'CPU s':>8}{'elections':>11}{'stall ms':>10}{'busy ms':>9}", flush=True)
    populate(run, queues, bindings, marks)
    loading = set(run.stalls_ms)
    operate(run)
    if cluster.size == 1:
        marks.most("longest stall beside the idle queues", max(ms for name, ms in run.stalls_ms.items() if name not in loading), STALL_MS, "ms")
    else:
        fail_over(run, marks)
    restart(run)
    change_all_queues(run)
    marks.most("unplanned elections", run.elections, 0, "in all steps")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--nodes", type=int, default=3, choices=[1, 3])
    parser.add_argument("--queues", type=int, default=1_000_000)
    parser.add_argument("--bindings", type=int, default=10_000_000)
    arguments = parser.parse_args()
    print(f"nodes: {arguments.nodes}, queues: {arguments.queues:,}, bindings: {arguments.bindings:,}, cores: {os.cpu_count()}")
    marks = Marks()
    with tempfile.TemporaryDirectory(prefix="warren-idle-") as folder, Cluster(Path(folder), arguments.nodes) as cluster:
        try:
            measure(cluster, arguments.queues, arguments.bindings, marks)
        except Exception:
            for node in cluster.nodes:
                print(f"--- the end of {node.name}'s log\n{node.log[-4000:]}", file=sys.stderr)
            raise
    return 1 if marks.missed else 0


if __name__ == "__main__":
    sys.exit(main())
