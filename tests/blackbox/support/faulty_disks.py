"""A cluster whose syncs a test can stall or slow down, by creating a file in a node's folder."""

from __future__ import annotations

import subprocess
from pathlib import Path

from launcher import Cluster

#: No sync completes while the file `stalled` exists, and each takes 1.5 s while `slow` does.
INTERPOSER = r"""
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int fd) {
    while (access("stalled", F_OK) == 0) usleep(10000);
    if (access("slow", F_OK) == 0) usleep(1500000);
    return syscall(SYS_fdatasync, fd);
}
"""


def cluster_with_faulty_disks(tmp_path: Path, config: dict[str, int] | None = None) -> Cluster:
    library = tmp_path / "disk.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=INTERPOSER, text=True, check=True, timeout=60)
    cluster = Cluster(tmp_path, config=config, shards=3)
    for node in cluster.nodes:
        node.environment["LD_PRELOAD"] = str(library)
    return cluster
