"""Measures a quiet queue's confirms beside a saturated queue on three nodes, in the same shard and in another one.

Run it on an idle machine, after a release build of `warren` and `warren-bench`:

    target/venv/bin/python tests/blackbox/measure/measure_neighbour.py
"""

from __future__ import annotations

import argparse
import itertools
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path[:0] = [str(Path(__file__).parents[1] / "support"), str(Path(__file__).parents[1])]

from launcher import Cluster  # noqa: E402
from programs import WARREN, run  # noqa: E402
from replicated import declare_by_name  # noqa: E402
from targets import HOST, eventually  # noqa: E402


def place_queues(cluster: Cluster) -> dict[str, str]:
    """Declares a queue in the hot queue's shard, and one in another shard with the same leader."""
    api = cluster.api(0)

    def status(queue: str) -> tuple[str, int]:
        found = api.get("queues", "quorum", "/", queue, "status")
        return found["leader"], found["shard"]

    leader, shard = status(eventually(lambda: api.get("queues"), timeout=10)[0]["name"])
    queues: dict[str, str] = {}
    names = (f"quiet{number}" for number in itertools.count())
    while len(queues) < 2:
        declare_by_name(api, queue := next(names))
        its_leader, its_shard = status(queue)
        if its_leader == leader:
            queues["same shard" if its_shard == shard else "another shard"] = queue
    return queues


def measure(bench: Path, seconds: int, size: int) -> None:
    with tempfile.TemporaryDirectory() as folder, Cluster(Path(folder)) as cluster, ThreadPoolExecutor() as pool:
        cluster.settle()
        window = min(1000, (4 << 20) // size)
        options = f"--url={HOST}:{cluster.nodes[0].amqp} --size={size} --producers=4 --confirm={window} --multi-ack --seconds={seconds}"
        load = pool.submit(run, bench, "load", *options.split())
        queues = place_queues(cluster)
        channel = cluster.nodes[0].connect().channel()
        channel.confirm_delivery()
        waits: dict[str, list[float]] = {place: [] for place in sorted(queues)}
        while not load.done():
            for place, queue in queues.items():
                start = time.monotonic()
                channel.basic_publish("", queue, b"quiet")
                waits[place].append(time.monotonic() - start)
            time.sleep(0.05)
        load.result()
    medians = (f"{place} {statistics.median(times) * 1000:.1f} ms" for place, times in waits.items())
    print(f"median of {len(waits['same shard'])} confirms beside messages of {size} bytes:", "; ".join(medians), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--bench", type=Path, default=WARREN.with_name("warren-bench"), help="the load generator")
    parser.add_argument("--seconds", type=int, default=10, help="the duration of each measurement")
    options = parser.parse_args()
    for size in 1024, 65_536:
        measure(options.bench, options.seconds, size)


if __name__ == "__main__":
    main()
