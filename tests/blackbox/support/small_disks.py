"""Clusters whose nodes have small disks of their own, which survive restarts of the nodes."""

from __future__ import annotations

import contextlib
import os
import random
import subprocess
from pathlib import Path
from typing import Iterator

import pytest

from amqp import Channel
from launcher import Cluster, Config

MIB = 1 << 20
UNSHARE = ["unshare", "--mount"] + ([] if os.geteuid() == 0 else ["--map-root-user"])


@contextlib.contextmanager
def small_disk(mount_point: Path, size: int, inodes: int | None = None) -> Iterator[Path]:
    """Mounts a tmpfs in a private namespace, which lasts until its holder's input is closed. Yields a path that leads into it."""
    mount_point.mkdir()
    script = 'mount -t tmpfs -o "size=$1,mode=700" tmpfs "$2" && echo mounted && exec cat'
    with subprocess.Popen([*UNSHARE, "sh", "-c", script, "sh", str(size) + (f",nr_inodes={inodes}" if inodes else ""), str(mount_point)], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        if holder.stdout.readline() != b"mounted\n":
            pytest.skip("mount namespaces are not available")
        yield Path(f"/proc/{holder.pid}/root{mount_point}")


@contextlib.contextmanager
def cluster_on_small_disks(folder: Path, nodes: int, disk_bytes: int | list[int], config: Config | None = None, inodes: int | None = None) -> Iterator[Cluster]:
    """Yields a running cluster. A list gives each node's disk its own size."""
    cluster = Cluster(folder, nodes, config)
    with contextlib.ExitStack() as stack:
        sizes = disk_bytes if isinstance(disk_bytes, list) else [disk_bytes] * nodes
        for node, size in zip(cluster.nodes, sizes):
            (node.folder / "data").symlink_to(stack.enter_context(small_disk(node.folder / "disk", size, inodes)))
        yield stack.enter_context(cluster)


def data_dir(cluster: Cluster, node: int) -> Path:
    return cluster.nodes[node - 1].folder / "data"


def used_bytes(cluster: Cluster, node: int) -> int:
    disk = os.statvfs(data_dir(cluster, node))
    return (disk.f_blocks - disk.f_bfree) * disk.f_frsize


def leave_free(cluster: Cluster, node: int, free_bytes: int) -> None:
    """Creates the file `filler`, which takes all but `free_bytes` of the node's disk."""
    disk = os.statvfs(data_dir(cluster, node))
    with open(data_dir(cluster, node) / "filler", "wb") as filler:
        os.posix_fallocate(filler.fileno(), 0, disk.f_bavail * disk.f_frsize - free_bytes)


def idle_bytes_max(disk_bytes: int) -> int:
    """The documented disk use of an idle node with 12 shards and no messages: the reserve, the active log segment and the rest."""
    return 2 * min(64 * MIB, disk_bytes // 8) + min(48 * MIB, disk_bytes // 12)


def has_disk_alarm(cluster: Cluster, node: int) -> bool:
    return cluster.api(node).get("nodes", cluster.nodes[node - 1].name)["disk_free_alarm"]


def body(number: int, size: int) -> bytes:
    """Returns a body that depends only on its number and does not compress."""
    return random.Random(number).randbytes(size)


def publish_confirmed(channel: Channel, exchange: str, key: str, numbers: range, size: int) -> None:
    """Publishes the bodies with these numbers, a few at a time, and asserts that all are confirmed."""
    for first in range(0, len(numbers), 16):
        tags = [channel.publish(exchange, key, body(number, size), properties={"delivery_mode": 2}) for number in numbers[first : first + 16]]
        assert set(channel.confirms(tags, timeout=60).values()) == {"ack"}


def consume_exactly(channel: Channel, queue: str, numbers: range, size: int) -> None:
    """Consumes and acknowledges the bodies with these numbers, in order, and asserts that the queue is then empty."""
    channel.qos(64)
    tag = channel.consume(queue)
    for number in numbers:
        delivery = channel.wait("basic.deliver", timeout=60)
        is_intact = delivery.body == body(number, size)
        assert is_intact, f"message {number} of {queue} is missing or wrong"
        channel.ack(delivery.delivery_tag)
    channel.cancel(tag)
    assert channel.get(queue) is None
