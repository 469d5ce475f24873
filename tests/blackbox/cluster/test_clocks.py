"""Wrong wall clocks: data follows the majority's time, and a clock that disagrees is reported."""

from __future__ import annotations

import contextlib
import re
import struct
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from amqp import Connection
from launcher import Cluster
from programs import warrenctl
from replicated import declare_by_name
from targets import eventually

HOUR_S = 3600
TTL = {"x-message-ttl": HOUR_S * 1000}
#: Every node leads some of this many queues.
QUEUES = [f"q{number}" for number in range(24)]

#: Adds the seconds in the file `CLOCK_OFFSET` to the wall clock of the process.
PRELOAD = """
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
static volatile long long *offset;
__attribute__((constructor)) static void map_offset(void) {
    offset = mmap(0, sizeof *offset, PROT_READ, MAP_SHARED, open(getenv("CLOCK_OFFSET"), O_RDONLY), 0);
}
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME && offset) time->tv_sec += *offset;
    return result;
}
"""


class ClockCluster(Cluster):
    """A cluster in which each node's wall clock can be stepped."""

    def __init__(self, directory: Path, size: int) -> None:
        super().__init__(directory, size)
        library = directory / "clock.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=PRELOAD, text=True, timeout=60, check=True)
        for node in self.nodes:
            (node.folder / "offset").write_bytes(bytes(8))
            node.environment = {"LD_PRELOAD": str(library), "CLOCK_OFFSET": str(node.folder / "offset")}

    def set_clock(self, node: int, offset_s: int) -> None:
        with (self.nodes[node - 1].folder / "offset").open("r+b") as file:
            file.write(struct.pack("q", offset_s))

    def reported_clocks(self) -> dict[str, str]:
        findings = self.api(1).get("doctor")["findings"]
        return {finding["node"]: finding["summary"] for finding in findings if finding["check"] == "clock-skew"}

    def wait_for_warning(self, node: int, count: int = 1) -> None:
        log = self.nodes[node - 1]
        eventually(lambda: log.log.count("the wall clock disagrees") >= count, 60, "the node logs its clock")

    def step(self, offset_s: int) -> None:
        """Steps all clocks, and waits until the cluster's time has followed."""
        before = {node: node.log.count("time has stepped") for node in self.nodes}
        for number in range(1, len(self.nodes) + 1):
            self.set_clock(number, offset_s)
        eventually(lambda: all(node.log.count("time has stepped") > count for node, count in before.items()), 60, "the nodes follow the step")

    def restart(self, offset_s: int) -> None:
        """Stops all nodes, and starts them with other clocks."""
        numbers = range(1, len(self.nodes) + 1)
        for node in self.nodes:
            node.stop()
        for number in numbers:
            self.set_clock(number, offset_s)
        self.start(*numbers)

    def publish(self, node: int) -> None:
        """Publishes one message to each queue."""
        with Connection(self.amqp(node), timeout=30) as connection:
            channel = connection.channel()
            channel.confirm_select()
            for queue in QUEUES:
                declare_by_name(self.api(node), queue, TTL)
                assert channel.routed("", queue, b"m")

    def lengths(self) -> set[int]:
        with Connection(self.amqp(1), timeout=30) as connection:
            channel = connection.channel()
            return {channel.exists(queue).message_count for queue in QUEUES}

    def wait_until_leading(self, node: int) -> None:
        def leads() -> bool:
            return any(queue["node"].endswith(f"node{node}") for queue in self.api(1).get("queues") if queue.get("node"))

        eventually(leads, 30, f"node {node} leads a queue")


@contextlib.contextmanager
def filled_cluster(directory: Path, size: int) -> Iterator[ClockCluster]:
    with ClockCluster(directory, size) as cluster:
        cluster.settle(size)
        cluster.publish(1)
        cluster.wait_until_leading(size)
        yield cluster


def test_one_wrong_clock_is_reported_and_expires_nothing(tmp_path: Path) -> None:
    with filled_cluster(tmp_path, 3) as cluster:
        cluster.set_clock(3, 2 * HOUR_S)
        assert cluster.lengths() == {1}
        cluster.wait_for_warning(3)
        [(name, summary)] = eventually(cluster.reported_clocks, 60, "the doctor reports the clock").items()
        assert name == "node3" and "2 hours ahead" in summary
        offset = re.search(r"^warren_clock_offset_seconds (\S+)$", cluster.nodes[2].metrics(), re.MULTILINE)
        assert offset and float(offset[1]) == pytest.approx(2 * HOUR_S, abs=2)

        # Messages that arrive while the clock is behind must not look old once it is corrected.
        cluster.set_clock(3, -2 * HOUR_S)
        cluster.publish(3)
        cluster.set_clock(3, 0)
        eventually(lambda: not cluster.reported_clocks(), 60, "the finding disappears")
        assert cluster.lengths() == {2}


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.suite("scenarios"))])
def test_steps_age_no_message_but_downtime_does(tmp_path: Path, size: int) -> None:
    with filled_cluster(tmp_path, size) as cluster:
        cluster.step(4 * HOUR_S)
        assert cluster.lengths() == {1}
        # The nodes start with clocks that are behind, which are then corrected.
        cluster.restart(2 * HOUR_S)
        cluster.publish(1)
        cluster.step(4 * HOUR_S)
        cluster.restart(4 * HOUR_S)
        assert cluster.lengths() == {2}
        cluster.restart(6 * HOUR_S)
        eventually(lambda: cluster.lengths() == {0}, 30, "the messages have expired during the downtime")


def test_message_expires_after_a_step_back(tmp_path: Path) -> None:
    with ClockCluster(tmp_path, 1) as cluster, Connection(cluster.amqp(1), timeout=30) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare("q", arguments={"x-message-ttl": 3000})
        assert channel.routed("", "q", b"m")
        cluster.step(-HOUR_S)
        eventually(lambda: channel.exists("q").message_count == 0, 30, "the message expires")


def test_stream_keeps_its_messages_and_timestamps_across_a_step(tmp_path: Path) -> None:
    with ClockCluster(tmp_path, 1) as cluster, Connection(cluster.amqp(1), timeout=30) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare("s", arguments={"x-queue-type": "stream", "x-max-age": "1h"})
        assert channel.routed("", "s", b"before")
        cluster.step(2 * HOUR_S)
        assert channel.routed("", "s", b"after")

        def hours_ahead(query: str) -> list[int]:
            rows = cluster.api(1).request("GET", "streams", "/", "s", "messages", query=f"count=9&{query}")[1]["messages"]
            return [round((row["timestamp_ms"] / 1000 - time.time()) / HOUR_S) for row in rows]

        assert hours_ahead("offset=first") == [0, 2]
        assert hours_ahead(f"timestamp_ms={int(time.time() + HOUR_S) * 1000}") == [2]


@pytest.mark.suite("scenarios")
def test_backup_keeps_the_ages_of_messages_between_clusters_with_different_steps(tmp_path: Path) -> None:
    with filled_cluster(tmp_path / "source", 1) as source:
        source.step(2 * HOUR_S)
        warrenctl(source.nodes[0], "backup", "create", tmp_path / "backup")
    with ClockCluster(tmp_path / "target", 1) as target:
        target.restart(5 * HOUR_S)
        target.publish(1)
        for queue in QUEUES:
            target.api(1).delete("queues", "/", queue)
        target.step(2 * HOUR_S)
        warrenctl(target.nodes[0], "backup", "restore", tmp_path / "backup", "--yes")
        assert target.lengths() == {1}


@pytest.mark.timed
@pytest.mark.parametrize("size", [1, 2, 3])
def test_step_counts_once_a_majority_agrees(tmp_path: Path, size: int) -> None:
    with filled_cluster(tmp_path, size) as cluster:
        for node in range(1, size // 2 + 1):
            cluster.set_clock(node, 2 * HOUR_S)
            cluster.wait_for_warning(node)
        assert cluster.lengths() == {1}
        cluster.set_clock(size // 2 + 1, 2 * HOUR_S)
        eventually(lambda: all("time has stepped" in node.log for node in cluster.nodes), 15, "all nodes follow the step")
        assert cluster.lengths() == {1}
        assert list(cluster.reported_clocks()) == (["node3"] if size == 3 else [])


@pytest.mark.timed
@pytest.mark.parametrize(("size", "stopped"), [(2, [2]), (3, [3]), (3, [1, 2, 3])])
def test_node_that_starts_with_a_wrong_clock_expires_nothing(tmp_path: Path, size: int, stopped: list[int]) -> None:
    with filled_cluster(tmp_path, size) as cluster:
        cluster.kill(*stopped)
        cluster.set_clock(size, 2 * HOUR_S)
        cluster.start(*stopped)
        cluster.settle(size)
        cluster.wait_until_leading(size)
        assert cluster.lengths() == {1}
        assert list(cluster.reported_clocks()) == [f"node{size}"]


@pytest.mark.timed
def test_clock_that_is_behind_after_a_full_restart_expires_nothing(tmp_path: Path) -> None:
    with filled_cluster(tmp_path, 2) as cluster:
        # The certificates are not valid in the past, so the correct time moves ahead instead.
        cluster.restart(2 * HOUR_S)
        eventually(lambda: cluster.lengths() == {0}, 15, "the first messages expire")
        for node in cluster.nodes:
            node.stop()
        cluster.set_clock(2, 0)
        cluster.start(1, 2)
        cluster.settle(2)
        cluster.publish(1)
        assert list(cluster.reported_clocks()) == ["node2"]
        cluster.set_clock(2, 2 * HOUR_S)
        eventually(lambda: not cluster.reported_clocks(), 15, "the finding disappears")
        assert cluster.lengths() == {1}
