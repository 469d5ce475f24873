"""The threads of an idle node sleep. Linux counts their wake-ups as voluntary context switches."""

import re
import time
from contextlib import suppress
from pathlib import Path

import pytest

from launcher import Cluster
from targets import eventually

WINDOW_S = 3


def switches(node, prefix):
    counts = {}
    for thread in Path(f"/proc/{node.process.pid}/task").iterdir():
        # A thread of the blocking pool may have just ended.
        with suppress(OSError):
            if (thread / "comm").read_text().startswith(prefix):
                counts[thread] = int(re.search(r"\bvoluntary_ctxt_switches:\s*(\d+)", (thread / "status").read_text())[1])
    assert counts
    return counts


def wake_ups_per_second(node, prefix):
    before = switches(node, prefix)
    time.sleep(WINDOW_S)
    return sum(count - before.get(thread, 0) for thread, count in switches(node, prefix).items()) / WINDOW_S


@pytest.mark.timed
@pytest.mark.parametrize(("size", "threads", "limit"), [(1, "warren", 55), (3, "warren-standby", 2)])
def test_idle_threads_rarely_wake(tmp_path, size, threads, limit):
    with Cluster(tmp_path, size, {"runtime.threads": 2}, shards=3) as cluster:
        eventually(lambda: wake_ups_per_second(cluster.nodes[0], threads) < limit, 20, f"fewer than {limit} wake-ups per second")
