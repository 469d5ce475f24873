"""Nodes that are short of disk bandwidth or CPU time. Clients wait, but none fails."""

from __future__ import annotations

import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from amqp import Connection
from incidents import await_finding
from launcher import TIMEOUT_S, Cluster
from targets import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

#: While the file `throttled` exists, the Raft log takes 1 MB/s. While `slow` exists, each sync takes 400 ms.
INTERPOSER = r"""
#define _GNU_SOURCE
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

static ssize_t throttle(int fd, ssize_t bytes) {
    char link[32], path[4096] = {0};
    if (bytes < 4096 || access("throttled", F_OK) != 0) return bytes;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, "raft-log")) usleep(bytes);
    return bytes;
}
ssize_t write(int fd, const void *from, size_t n) { return throttle(fd, syscall(SYS_write, fd, from, n)); }
ssize_t writev(int fd, const struct iovec *from, int n) { return throttle(fd, syscall(SYS_writev, fd, from, n)); }
ssize_t pwrite64(int fd, const void *from, size_t n, off_t at) { return throttle(fd, syscall(SYS_pwrite64, fd, from, n, at)); }
int fdatasync(int fd) {
    if (access("slow", F_OK) == 0) usleep(400000);
    return syscall(SYS_fdatasync, fd);
}
"""
PUBLISHERS, MESSAGES, SIZE = 27, 10, 100_000


@pytest.fixture
def cluster(tmp_path):
    library = tmp_path / "disk.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=INTERPOSER, text=True, check=True, timeout=60)
    cluster = Cluster(tmp_path, shards=3)
    for node in cluster.nodes:
        node.environment["LD_PRELOAD"] = str(library)
    with cluster:
        cluster.settle()
        yield cluster


def elections(cluster):
    return sum(node.log.count("became shard leader") for node in cluster.nodes)


def publish_job(cluster, number):
    """Publishes a burst. A third of the clients each await confirms, count the queue, or just close."""
    with Connection(cluster.amqp(number % 3 + 1), timeout=120) as connection:
        channel, style = connection.channel(), number // 3 % 3
        if style == 0:
            channel.confirm_select()
        tags = [channel.publish("", "jobs", bytes(SIZE)) for _ in range(MESSAGES)]
        if style == 0:
            assert set(channel.confirms(tags, timeout=120).values()) == {"ack"}
        elif style == 1:
            assert channel.exists("jobs").message_count >= MESSAGES
        connection.send(0, "connection.close", reply_code=200)
        connection.wait(0, "connection.close-ok", timeout=120)


@pytest.mark.suite("scenarios")
def test_saturated_disks_only_slow_clients_down(cluster):
    api, began = cluster.api(1), time.monotonic()
    with Connection(cluster.amqp(1), timeout=TIMEOUT_S) as light, ThreadPoolExecutor(PUBLISHERS) as pool:
        channel = light.channel()
        channel.confirm_select()
        channel.queue_declare("jobs")
        channel.queue_declare("idle")
        for node in cluster.nodes:
            (node.folder / "throttled").touch()
        jobs = [pool.submit(publish_job, cluster, number) for number in range(PUBLISHERS)]
        confirmed, unsettled = 0, None
        while not all(job.done() for job in jobs):
            assert channel.routed("", "jobs", b"light")
            confirmed += 1
            if not unsettled and not (status := api.get("queues", "/", "idle", "settled"))["settled"]:
                unsettled = status
        for job in jobs:
            job.result()
        assert time.monotonic() - began > 20, "the disks were not saturated"
        assert confirmed >= 10, "the light client waited behind the others"
        assert channel.exists("jobs").message_count == PUBLISHERS * MESSAGES + confirmed

    assert unsettled, "an empty queue counted as settled while old publishes were in flight"
    assert api.request("GET", "queues", "/", "idle", "settled", query=f"mark={unsettled['mark']}")[1]["settled"]


@pytest.mark.suite("scenarios")
def test_http_publish_waits_for_saturated_disks(cluster):
    message = {"routing_key": "jobs", "payload": "x" * SIZE, "payload_encoding": "string", "properties": {}}

    def publish(_):
        began = time.monotonic()
        status, _ = cluster.api(1).request("POST", "exchanges", "/", "amq.default", "publish", body=message, timeout=120)
        return status, time.monotonic() - began

    cluster.api(1).put("queues", "/", "jobs", body={"durable": True})
    for node in cluster.nodes:
        (node.folder / "throttled").touch()
    with ThreadPoolExecutor(2 * PUBLISHERS) as pool:
        jobs = [pool.submit(publish_job, cluster, number) for number in range(PUBLISHERS)]
        statuses, waits = zip(*pool.map(publish, range(4 * PUBLISHERS)), strict=True)
        for job in jobs:
            job.result()
    assert set(statuses) == {200}
    assert max(waits) > 5, "the disks were not saturated"


@pytest.mark.suite("scenarios")
def test_slow_dead_letter_target_causes_no_nack(cluster):
    with Connection(cluster.amqp(1), timeout=120) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare("dead")
        channel.queue_declare("latest", arguments={"x-max-length": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
        for node in cluster.nodes:
            (node.folder / "throttled").touch()
        tags = [channel.publish("", "latest", bytes(4000)) for _ in range(3000)]
        assert set(channel.confirms(tags, timeout=120).values()) == {"ack"}
        eventually(lambda: channel.exists("dead").message_count >= len(tags) - 1, 120, "the dead letters arrive")


@pytest.mark.suite("scenarios")
def test_slow_dead_letter_target_slows_the_publisher(cluster):
    with Connection(cluster.amqp(1), timeout=120) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare("dead")
        channel.queue_declare("latest", durable=False, arguments={"x-max-length": 10, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
        for node in cluster.nodes:
            (node.folder / "throttled").touch()
        for _ in range(24):
            tags = [channel.publish("", "latest", bytes(SIZE)) for _ in range(10)]
            assert set(channel.confirms(tags, timeout=120).values()) == {"ack"}
            assert cluster.api(1).get("queues", "/", "latest")["messages_dead_lettering"] * SIZE < 12_000_000


@pytest.mark.timed("the stalls must be shorter than the longest election delay")
def test_repeated_stalls_cause_no_further_elections(cluster):
    def stall_each_node(rounds):
        for node in cluster.nodes * rounds:
            node.process.send_signal(signal.SIGSTOP)
            time.sleep(0.35)
            node.process.send_signal(signal.SIGCONT)
            time.sleep(0.3)

    stall_each_node(1)
    cluster.settle()
    before = elections(cluster)
    stall_each_node(4)
    assert elections(cluster) == before


@pytest.mark.timed("a node must lose an election because its syncs are slower than the timers")
def test_node_with_a_slow_disk_backs_off_until_it_is_fast_again(cluster):
    slow = cluster.nodes[2]
    cluster.kill(3)
    (slow.folder / "slow").touch()
    cluster.start(3)
    assert slow.name in await_finding(cluster, "disk-slow")["summary"]

    def summaries():
        return [finding["summary"] for finding in cluster.api(1).get("doctor")["findings"]]

    def leads():
        return slow.name in [shard["leader"] for shard in cluster.api(1).get("ring")["placements"]]

    eventually(lambda: any("does not take its shards back" in summary for summary in summaries()), 60, "the doctor says why")
    (slow.folder / "slow").unlink()
    eventually(leads, 30, "the node takes its shard back")
