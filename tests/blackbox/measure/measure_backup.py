"""What a backup and a restore cost a cluster under load. Not a test: it prints figures.

Run it on an idle machine, after a release build of `warren`, `warrenctl` and `warren-bench`:

    target/venv/bin/python tests/blackbox/measure/measure_backup.py --gigabytes 10

It backs up three nodes and restores into three new ones, and needs five times that size on disk.
Targets: at most 200 MiB more memory in any process, no election, and 70% of the clients' throughput.
It exits with 1 if one is missed.

With `--idle`, it compares a restore into an idle cluster with publishing the same messages. Target: half the rate.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

sys.path[:0] = [str(Path(__file__).parents[1] / "support"), str(Path(__file__).parents[1])]

from backups import confirming, create, restore  # noqa: E402
from launcher import Cluster  # noqa: E402
from programs import WARREN, WARRENCTL  # noqa: E402
from targets import HOST  # noqa: E402

MEMORY_MIB_MAX, THROUGHPUT_MIN, IDLE_RATE_MIN = 200, 0.7, 0.5
LOAD = "load --queues 6 --producers 3 --consumers 3 --size 1024 --confirm 2000 --prefetch 2000 --multi-ack --seconds 3600".split()
WARMUP_S, BASELINE_S = 5, 15
VHOST, QUEUES = "backlog", [f"q{number}" for number in range(24)]


def fill(cluster: Cluster, total_bytes: int, size: int, node: int = 0) -> int:
    """Publishes the backlog, and returns the number of messages."""
    cluster.api(1).put("vhosts", VHOST)
    with confirming(cluster.nodes[node], VHOST) as channel:
        for queue in QUEUES:
            channel.queue_declare(queue)
        block = [channel.publish_bytes("", queue, os.urandom(size)) for queue in QUEUES for _ in range(max(1, (256 << 10) // size))]
        while channel.published * size < total_bytes:
            channel.connection.send_raw(b"".join(block))
            channel.published += len(block)
            assert set(channel.confirms(range(channel.published - len(block) + 1, channel.published + 1)).values()) == {"ack"}
        return channel.published


@contextlib.contextmanager
def running(*command: str | Path) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


def metric(cluster: Cluster, name: str) -> int:
    values = [int(value) for node in cluster.nodes for value in re.findall(rf"^{name}(?:{{.*}})? (\d+)", node.metrics(), re.M)]
    assert values, name
    return sum(values)


def resident_mib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20


def observe(cluster: Cluster, pids: list[int], is_done: Callable[[], bool]) -> tuple[float, float, list[int]]:
    """Returns the duration, the confirms per second, and each process's peak memory."""
    confirms = "rabbitmq_global_messages_confirmed_total"
    before, began, peaks = metric(cluster, confirms), time.monotonic(), [0] * len(pids)
    while not is_done():
        peaks = [max(peak, resident_mib(pid)) for peak, pid in zip(peaks, pids, strict=True)]
        time.sleep(0.05)
    seconds = time.monotonic() - began
    return seconds, (metric(cluster, confirms) - before) / seconds, peaks


def measure(cluster: Cluster, bench: Path, verb: str, backup: Path) -> bool:
    pids, terms = [cluster.pid(node) for node in cluster.all()], "(?:rabbitmq|warren)_raft_term"
    with running(bench, *LOAD, "--url", ",".join(f"{HOST}:{node.amqp}" for node in cluster.nodes)) as clients:
        time.sleep(WARMUP_S)
        end = time.monotonic() + BASELINE_S
        _, usual_rate, usual_peaks = observe(cluster, pids, lambda: time.monotonic() > end)
        terms_before = metric(cluster, terms)
        with running(WARRENCTL, "--url", f"{HOST}:{cluster.nodes[0].http}", "backup", verb, backup, "--vhost", VHOST, "--yes", "--quiet") as command:
            seconds, rate, peaks = observe(cluster, [*pids, command.pid], lambda: command.poll() is not None)
        assert command.returncode == 0 and clients.poll() is None
    has_elected = metric(cluster, terms) != terms_before
    added = [peak - usual for peak, usual in zip(peaks, [*usual_peaks, 0], strict=True)]
    print(f"{verb}: {seconds:.0f} s; added MiB: nodes {added[:-1]}, warrenctl {added[-1]}; {'ELECTIONS' if has_elected else 'no election'}; ", end="")
    print(f"{rate:,.0f} of {usual_rate:,.0f} confirms/s ({rate / usual_rate:.0%})", flush=True)
    return max(added) <= MEMORY_MIB_MAX and not has_elected and rate >= THROUGHPUT_MIN * usual_rate


@contextlib.contextmanager
def new_cluster() -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as folder, Cluster(Path(folder), 3) as cluster:
        cluster.settle()
        yield cluster


def compare_with_publishing(total_bytes: int, size: int, backup: Path) -> bool:
    """Both times include declaring the queues. Each node has one publishing process."""
    with new_cluster() as cluster:
        publishers = [multiprocessing.get_context("fork").Process(target=fill, args=(cluster, total_bytes // 3, size, node)) for node in range(3)]
        began = time.monotonic()
        for publisher in publishers:
            publisher.start()
        for publisher in publishers:
            publisher.join()
        publish_s = time.monotonic() - began
        assert not any(publisher.exitcode for publisher in publishers)
        messages = create(cluster.nodes[0], backup, "--vhost", VHOST)["messages"]
    with new_cluster() as cluster:
        began = time.monotonic()
        restore(cluster.nodes[0], backup)
        restore_s = time.monotonic() - began
    print(f"{messages:,} messages of {size} bytes: published in {publish_s:.1f} s, restored in {restore_s:.1f} s ({publish_s / restore_s:.0%} of the rate)")
    return publish_s >= IDLE_RATE_MIN * restore_s


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gigabytes", type=float, default=10, help="the size of the backlog")
    parser.add_argument("--size", type=int, default=4096, help="the size of its messages in bytes")
    parser.add_argument("--bench", type=Path, default=WARREN.with_name("warren-bench"), help="the load generator")
    parser.add_argument("--idle", action="store_true", help="compare the rates of restoring and publishing")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as backup:
        if options.idle:
            return 0 if compare_with_publishing(int(options.gigabytes * 1e9), options.size, Path(backup)) else 1
        with new_cluster() as cluster:
            messages = fill(cluster, int(options.gigabytes * 1e9), options.size)
            created = measure(cluster, options.bench, "create", Path(backup))
        with new_cluster() as cluster:
            restored = measure(cluster, options.bench, "restore", Path(backup))
            assert sum(queue["messages"] for queue in cluster.api(1).get("queues", VHOST)) == messages
    return 0 if created and restored else 1


if __name__ == "__main__":
    sys.exit(main())
