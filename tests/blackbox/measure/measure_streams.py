"""Measures the cost of a long stream, and of many idle ones. It prints figures, and is not a test.

    target/venv/bin/python tests/blackbox/measure/measure_streams.py                  # needs 11 GB of disk
    target/venv/bin/python tests/blackbox/measure/measure_streams.py --gigabytes 1 --idle-streams 0

The long stream has 1 KiB messages and is on one node. The idle streams are on three nodes.
"""

from __future__ import annotations

import argparse
import os
import signal
import statistics
import struct
import sys
import tempfile
import time
from pathlib import Path

sys.path[:0] = [str(Path(__file__).parents[1] / "support"), str(Path(__file__).parents[1])]

from launcher import Cluster  # noqa: E402
from measure_queues import forget_files, processor_time  # noqa: E402
from measure_restart import settled_rss  # noqa: E402
from ports import free_ports  # noqa: E402
from stream_client import CONFIRM, OK, PUBLISH, Refused, StreamClient, array, at_offset, sized  # noqa: E402
from targets import HOST, eventually  # noqa: E402

STREAM = "long"
SIZE, MESSAGES_PER_FRAME, FRAMES_IN_FLIGHT = 1024, 500, 4
SEEKS = 50
IDLE_S = 15

Address = tuple[str, int]


def publish(client: StreamClient, frames: int) -> None:
    frame = b"\0" + array([struct.pack(">Q", id) + sized(os.urandom(SIZE)) for id in range(MESSAGES_PER_FRAME)])
    for number in range(frames + FRAMES_IN_FLIGHT):
        if number < frames:
            client.send(PUBLISH, frame)
        if number >= FRAMES_IN_FLIGHT:
            client.wait(CONFIRM)


def seek_seconds(address: Address, start: bytes) -> float:
    """Returns the time from a subscription to its first chunk."""
    client = StreamClient(address)
    try:
        began = time.monotonic()
        if (code := client.subscribe(STREAM, start, credit=1)) != OK:
            raise Refused(code)
        client.chunk()
        return time.monotonic() - began
    finally:
        client.drop()


def restart_seconds(cluster: Cluster, address: Address) -> float:
    """Kills the node and empties the file cache. Returns the time from its start to a delivery."""
    node = cluster.nodes[0]
    node.stop(signal.SIGKILL)
    forget_files(node.folder / "data")
    began = time.monotonic()
    node.start()
    eventually(node.healthy, 60, "the node is healthy")
    seek_seconds(address, at_offset(0))
    return time.monotonic() - began


def long_stream(directory: Path, gigabytes: int) -> None:
    address = (HOST, free_ports(1)[0])
    with Cluster(directory, 1, {"stream.listen": f"{HOST}:{address[1]}"}) as cluster:
        client = StreamClient(address)
        assert (client.create(STREAM), client.declare_publisher(STREAM)) == (OK, OK)
        frames, began_ms = 10**9 // (SIZE * MESSAGES_PER_FRAME), time.time() * 1000
        for stored in range(1, gigabytes + 1):
            publish(client, frames)
            ended_ms = time.time() * 1000
            if stored in (1, gigabytes):
                print(f"memory with {stored} GB: {settled_rss(cluster, 1) / 1e6:.0f} MB", flush=True)
        print(f"first delivery after a kill: {restart_seconds(cluster, address):.2f} s")
        messages = gigabytes * frames * MESSAGES_PER_FRAME
        offsets = [at_offset(messages * n // SEEKS) for n in range(SEEKS)]
        times = [struct.pack(">HQ", 5, int(began_ms + (ended_ms - began_ms) * n / SEEKS)) for n in range(SEEKS)]
        for kind, starts in (("offset", offsets), ("time", times)):
            took = [1000 * seek_seconds(address, start) for start in starts]
            print(f"seek by {kind}: median {statistics.median(took):.0f} ms, slowest {max(took):.0f} ms")
        print(f"memory after the seeks: {settled_rss(cluster, 1) / 1e6:.0f} MB", flush=True)


def idle_streams(directory: Path, count: int) -> None:
    with Cluster(directory, 3) as cluster:
        cluster.settle()
        print(f"busiest idle node without streams: {processor_time(cluster, IDLE_S):.1f}% of a core")
        api = cluster.api(1)
        for name in map(str, range(count)):
            api.put("queues", "/", name, body={"durable": True, "arguments": {"x-queue-type": "stream", "x-max-age": "1h"}})
            message = {"properties": {}, "routing_key": name, "payload": "m", "payload_encoding": "string"}
            assert api.post("exchanges", "/", "amq.default", "publish", body=message)["routed"]
        print(f"with {count} streams: {processor_time(cluster, IDLE_S):.1f}% of a core")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--gigabytes", type=int, default=10, help="size of the long stream; 0 skips it")
    parser.add_argument("--idle-streams", type=int, default=1000, help="number of idle streams; 0 skips them")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="warren-streams-") as directory:
        if arguments.gigabytes:
            long_stream(Path(directory) / "long", arguments.gigabytes)
        if arguments.idle_streams:
            idle_streams(Path(directory) / "idle", arguments.idle_streams)


if __name__ == "__main__":
    main()
