"""Wrong wall clocks: data follows the majority's time, and a clock that disagrees is reported."""

from __future__ import annotations

import contextlib
import re
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from amqp import Connection
from launcher import Cluster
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

    def publish(self, node: int) -> None:
        """Publishes one message to each queue."""
        with Connection(self.amqp(node), timeout=30) as connection:
            channel = connection.channel()
            channel.confirm_select()
            for queue in QUEUES:
                channel.queue_declare(queue, arguments=TTL)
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


@pytest.mark.timed
@pytest.mark.parametrize("size", [1, 2, 3])
def test_step_counts_once_a_majority_agrees(tmp_path: Path, size: int) -> None:
    with filled_cluster(tmp_path, size) as cluster:
        for node in range(1, size // 2 + 1):
            cluster.set_clock(node, 2 * HOUR_S)
            cluster.wait_for_warning(node)
        assert cluster.lengths() == {1}
        cluster.set_clock(size // 2 + 1, 2 * HOUR_S)
        eventually(lambda: cluster.lengths() == {0}, 15, "all messages expire")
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
        for node in (1, 2):
            cluster.set_clock(node, 2 * HOUR_S)
        eventually(lambda: all("time has stepped" in node.log for node in cluster.nodes), 15, "both nodes follow the step")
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
