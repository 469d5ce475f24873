"""A suspended machine, whose monotonic clock stands still while the other nodes let its leases expire."""

from __future__ import annotations

import contextlib
import os
import signal
import struct
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from incidents import TIMEOUT, connect
from launcher import Cluster, Node

pytestmark = pytest.mark.suite("scenarios")

#: Sets the monotonic clock back by the nanoseconds in the file "suspended". The kernel's clock is
#: unchanged, so waits for an absolute time end early, and their callers repeat them.
PRELOAD = """
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
static volatile long long *suspended;
__attribute__((constructor)) static void map_file(void) {
    suspended = mmap(0, sizeof *suspended, PROT_READ, MAP_SHARED, open("suspended", O_RDONLY), 0);
}
int clock_gettime(clockid_t clock, struct timespec *time) {
    long long hidden = clock == CLOCK_MONOTONIC && suspended ? *suspended : 0;
    int result = syscall(SYS_clock_gettime, clock, time);
    long long nanos = time->tv_sec * 1000000000LL + time->tv_nsec - hidden;
    *time = (struct timespec){nanos / 1000000000, nanos % 1000000000};
    return result;
}
"""


@contextlib.contextmanager
def suspended(node: Node) -> Iterator[None]:
    assert node.process
    node.process.send_signal(signal.SIGSTOP)
    os.waitpid(node.process.pid, os.WUNTRACED)
    began = time.monotonic_ns()
    try:
        yield
    finally:
        with (node.folder / "suspended").open("r+b") as file:
            file.write(struct.pack("q", time.monotonic_ns() - began))
        node.process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_resumed_node_confirms_nothing_with_its_old_routing_table(tmp_path: Path, role: str) -> None:
    library = tmp_path / "suspend.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=PRELOAD, text=True, check=True, timeout=60)
    cluster = Cluster(tmp_path, shards=3)
    for node in cluster.nodes:
        (node.folder / "suspended").write_bytes(bytes(8))
        node.environment["LD_PRELOAD"] = str(library)
    with cluster:
        sleeper = cluster.leader(1) if role == "leader" else cluster.leader(1) % 3 + 1
        with connect(cluster, "publisher", sleeper) as publisher, connect(cluster, "admin", sleeper % 3 + 1) as admin:
            publishing, declaring = publisher.channel(), admin.channel()
            publishing.confirm_select()
            declaring.queue_declare("orders", exclusive=True)
            with suspended(cluster.nodes[sleeper - 1]):
                # The reply waits until the suspended node's lease has expired.
                declaring.queue_bind("orders", "amq.fanout")
                numbers = [publishing.publish("amq.fanout", "", b"order") for _ in range(100)]
            outcomes = list(publishing.confirms(numbers, TIMEOUT).values())
            assert len(declaring.drain("orders")) >= outcomes.count("ack")
