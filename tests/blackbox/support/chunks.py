"""Fills queues until their messages reach chunk files, and finds and damages those files."""

import os
import re

from amqp import Connection
from small_disks import MIB, body, consume_exactly, data_dir, publish_confirmed
from targets import eventually

DISK_BYTES = 256 * MIB
SIZE = 32 << 10
COUNT = 12 * MIB // SIZE
#: Messages that are in different chunks once `COUNT` have been published.
FIRST, SECOND, THIRD = 5, 55, 105
FAST_SCRUB = {"limits.scrub_interval_s": 1, "limits.scrub_bytes_per_second": 0}
NO_SCRUB = {"limits.scrub_interval_s": 0}


def fill(cluster, queue, kind="classic", numbers=range(COUNT)):
    with Connection(cluster.amqp(1), timeout=60) as connection:
        channel = connection.channel()
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind})
        channel.confirm_select()
        publish_confirmed(channel, "", queue, numbers, SIZE)


def locate(cluster, node, number):
    """Returns the one chunk file that holds a message, and an offset well within its body."""
    # A block's checksum can interrupt one of two neighbouring pieces, but not both.
    pieces = [body(number, SIZE)[at : at + 32] for at in (SIZE // 2, SIZE // 2 + 32)]

    def search():
        try:
            files = {path: path.read_bytes() for path in data_dir(cluster, node).glob("chunks/*/*.chunk")}
        except FileNotFoundError:
            return None
        found = [(path, at) for path, data in files.items() if (at := max(map(data.find, pieces))) >= 0]
        return len(found) == 1 and found[0]

    return eventually(search, 60, f"message {number} is in a chunk on node {node}")


def flip(path, at):
    with open(path, "r+b") as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, at)[0] ^ 1]), at)


def metric(cluster, node, name):
    return int(re.search(rf"^warren_{name} (\d+)", cluster.nodes[node - 1].metrics(), re.MULTILINE)[1])


def findings(cluster, node):
    return {finding["check"]: finding["summary"] for finding in cluster.api(node).get("doctor")["findings"]}


def leader(cluster, queue, seen_by=1):
    return cluster.number_of(eventually(lambda: cluster.api(seen_by).get("queues", "/", queue).get("leader"), 30, "the queue has a leader"))


def drain(cluster, node, queue, numbers):
    with Connection(cluster.amqp(node), timeout=60) as connection:
        consume_exactly(connection.channel(), queue, numbers, SIZE)
