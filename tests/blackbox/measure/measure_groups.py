"""Measures the rate and the memory of a grouped queue with 16 consumers on three nodes.

Run it on an idle machine, after a release build of `warren` and `warren-bench`:

    target/venv/bin/python tests/blackbox/measure/measure_groups.py
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from pathlib import Path

sys.path[:0] = [str(Path(__file__).parents[1] / "support"), str(Path(__file__).parents[1])]

from launcher import Cluster  # noqa: E402
from programs import WARREN, run  # noqa: E402
from targets import HOST  # noqa: E402


def peak_rss_mib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) >> 10


def measure(bench: Path, seconds: int, keys: int, blocked: int) -> None:
    with tempfile.TemporaryDirectory() as folder, Cluster(Path(folder)) as cluster:
        cluster.settle()
        urls = ",".join(f"{HOST}:{node.amqp}" for node in cluster.nodes)
        result = run(bench, "groups", f"--url={urls}", "--size=256", f"--seconds={seconds}", f"--keys={keys}", f"--blocked={blocked}")
        rate = json.loads(result.stdout.splitlines()[-1])["per_second"]
        peak = max(peak_rss_mib(cluster.pid(node)) for node in cluster.all())
    print(f"keys={keys} blocked={blocked}: {rate:.0f} deliveries/s", f"at most {peak} MiB per node", *result.stderr.splitlines(), sep="; ", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--bench", type=Path, default=WARREN.with_name("warren-bench"), help="the load generator")
    parser.add_argument("--seconds", type=int, default=20, help="the duration of each measurement")
    parser.add_argument("--blocked", type=int, default=500_000, help="the messages of the blocked group")
    options = parser.parse_args()
    for keys, blocked in (1, 0), (1000, 0), (1_000_000, 0), (1000, options.blocked):
        measure(options.bench, options.seconds, keys, blocked)


if __name__ == "__main__":
    main()
