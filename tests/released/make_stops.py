"""Records the fixtures of `stops.py` for a release that has a folder: `python tests/released/make_stops.py COMMIT SERVER`.

SERVER is that release's `warren`. A fixture that exists is kept. The kill races with the nodes' timeouts, so the script
checks its result in the nodes' logs. Run it again if that check fails.
"""

from __future__ import annotations

import contextlib
import json
import signal
import sys
import tarfile
import tempfile
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).parent
sys.path[:0] = [str(FOLDER.parent / "blackbox"), str(FOLDER.parent / "blackbox/support")]

import stored_arguments  # noqa: E402  (they import what lies in those folders)
from amqp import Channel, Closed, Connection, Deadline  # noqa: E402
from launcher import TIMEOUT_S, Cluster  # noqa: E402
from release import anonymous, nodes_of  # noqa: E402
from stops import EXCHANGE  # noqa: E402
from targets import eventually  # noqa: E402

#: The copy marker, and files that a node creates again at its start.
OMITTED = ("seal", "reserve", "reserve-inodes", "LOG")
QUEUES_PER_PHASE = 3
MESSAGES_PER_BURST = 3


class Client:
    """Declares and publishes through one node, and records what it has confirmed."""

    def __init__(self) -> None:
        self.confirmed: dict[str, list[str]] = {}
        self.unconfirmed: dict[str, list[str]] = defaultdict(list)
        self.unconfirmed_queues: list[str] = []

    def connect(self, cluster: Cluster, node: int) -> None:
        self.channel = Connection(cluster.amqp(node), timeout=TIMEOUT_S).channel()
        self.channel.confirm_select()
        self.in_flight: dict[int, tuple[str, str]] = {}

    def work(self, phase: str) -> None:
        """Adds queues of both types, publishes to all queues, and consumes the first message of the new ones."""
        self.channel.exchange_declare(EXCHANGE, "direct")
        new = [f"{phase}-queue{number}" for number in range(QUEUES_PER_PHASE)]
        for number, queue in enumerate(new):
            self.channel.queue_declare(queue, arguments={"x-queue-type": "quorum"} if number % 2 else None)
            self.channel.queue_bind(queue, EXCHANGE, queue)
            self.confirmed[queue] = []
            assert self.channel.routed(EXCHANGE, queue, b"consumed", properties={"delivery_mode": 2})
            self.channel.ack(self.channel.get(queue, no_ack=False).delivery_tag)
        self.burst(phase)
        self.collect(TIMEOUT_S)
        assert not self.in_flight

    def burst(self, phase: str) -> None:
        """Publishes to all queues without waiting."""
        for queue in self.confirmed:
            for body in (f"{phase}-message{number}" for number in range(MESSAGES_PER_BURST)):
                self.in_flight[self.channel.publish(EXCHANGE, queue, body.encode(), properties={"delivery_mode": 2})] = queue, body
                self.unconfirmed[queue].append(body)

    def collect(self, timeout: float, remaining: int = 0) -> None:
        """Records confirms until at most `remaining` are missing, or none arrives within `timeout`."""
        with contextlib.suppress(Deadline, Closed):
            while len(self.in_flight) > remaining:
                event = self.channel.wait("basic.ack", "basic.nack", timeout=timeout)
                for number in [number for number in self.in_flight if number == event.delivery_tag or event.multiple and number < event.delivery_tag]:
                    queue, body = self.in_flight.pop(number)
                    if event.name == "basic.ack":
                        self.unconfirmed[queue].remove(body)
                        self.confirmed[queue].append(body)

    def declare_without_waiting(self, channel: Channel, queue: str) -> None:
        channel.send("queue.declare", queue=queue, durable=True)
        self.unconfirmed_queues.append(queue)

    def record(self, roles: dict[str, int]) -> dict[str, Any]:
        return {"roles": roles, "confirmed": self.confirmed, "unconfirmed": self.unconfirmed, "unconfirmed queues": self.unconfirmed_queues}


def roles_of(cluster: Cluster) -> dict[str, int]:
    leader = cluster.leader(1)
    follower, lagging = (node for node in cluster.all() if node != leader)
    return {"leader": leader, "follower": follower, "lagging": lagging}


def stopped(cluster: Cluster) -> dict[str, Any]:
    client, roles = Client(), roles_of(cluster)
    client.connect(cluster, 1)
    client.work("early")
    client.work("late")
    client.channel.connection.close()
    processes = [node.process for node in cluster.nodes]
    for node in cluster.all():
        cluster.signal(node, signal.SIGTERM)
    assert [process.wait(TIMEOUT_S) for process in processes] == [0] * cluster.size
    return client.record({"leader": roles["leader"]})


def killed(cluster: Cluster) -> dict[str, Any]:
    client, roles = Client(), roles_of(cluster)
    leader, follower, lagging = roles.values()
    client.connect(cluster, leader)
    client.work("early")
    cluster.signal(lagging, signal.SIGSTOP)
    survivors = {cluster.nodes[node - 1].name for node in (leader, follower)}
    eventually(lambda: all(shard["leader"] in survivors for shard in cluster.api(leader).get("ring")["placements"]), TIMEOUT_S, "the shards have new leaders")
    client.work("late")
    declaring = Connection(cluster.amqp(leader), timeout=TIMEOUT_S).channel()
    client.burst("racing")
    client.collect(TIMEOUT_S, remaining=len(client.in_flight) - 1)
    cluster.signal(follower, signal.SIGSTOP)
    client.declare_without_waiting(declaring, "tail-queue")
    client.burst("tail")
    client.collect(1)
    cluster.kill(*cluster.all())
    for text, holders in {"early-queue": cluster.all(), "late-queue": [leader, follower], "late-message": [leader, follower],
                          "tail-queue": [leader], "tail-message": [leader]}.items():
        found = {node for node in cluster.all() if has_logged(cluster, node, text)}
        assert found == set(holders), f"{text} is in the logs of {found}, with {roles}"
    return client.record(roles)


def has_logged(cluster: Cluster, node: int, text: str) -> bool:
    return any(text.encode() in segment.read_bytes() for segment in (cluster.nodes[node - 1].folder / "data/raft-log").glob("*.segment"))


def arguments(cluster: Cluster) -> dict[str, Any]:
    recorded = stored_arguments.fill(cluster)
    # Killed nodes replay the declarations from their logs.
    cluster.kill(*cluster.all())
    return recorded


def record(release: Path, server: Path, scenario: Callable[[Cluster], dict[str, Any]]) -> None:
    path = release / scenario.__name__
    if path.with_suffix(".json").exists():
        return
    with tempfile.TemporaryDirectory() as folder, nodes_of(Path(folder), release, binary=server) as cluster:
        cluster.settle()
        recorded = {"level": cluster.view(1)["level"], **scenario(cluster)}
        with tarfile.open(path.with_suffix(".tar.xz"), "w:xz") as packed:
            for node in cluster.nodes:
                packed.add(node.folder / "data", f"{node.name}/data", filter=lambda entry: None if Path(entry.name).name in OMITTED else anonymous(entry))
    path.with_suffix(".json").write_text(json.dumps(recorded) + "\n")


if __name__ == "__main__":
    commit, server = sys.argv[1:]
    for scenario in (stopped, killed, *([arguments] if commit == stored_arguments.RELEASE else [])):
        record(FOLDER / commit, Path(server).resolve(), scenario)
