"""A release's folder, and three nodes on what is in it.

Each folder has the name of a commit of main. It holds `data.tar.xz`, data folders of three nodes that were killed, `stored.json`, what is in them,
and the configuration files `node1.toml` to `node3.toml`. The newest has `interface.txt`, what programs may rely on. From 8b40c5b on,
`backup.tar.xz` is a backup of the same data. From 40bca2c on, the data has RocksDB table files. `make.py` makes such a folder,
and `make_stops.py` adds the fixtures of `stops.py`.
"""

from __future__ import annotations

import contextlib
import tarfile
from pathlib import Path
from typing import Iterator

from launcher import Cluster
from programs import WARRENCTL, run
from targets import HOST, eventually

FOLDER = Path(__file__).parent
#: The newest release.
NEWEST = "1c09d1e"
RELEASES = sorted(path.parent.name for path in FOLDER.glob("*/stored.json"))
NODES = ("node1", "node2", "node3")


@contextlib.contextmanager
def nodes_of(folder: Path, files: Path, data: Path | None = None, binary: Path | None = None) -> Iterator[Cluster]:
    """Three nodes with these configuration files, on a copy of stored data if there is any; today's, or another binary's."""
    cluster = Cluster(folder, len(NODES))
    cluster.use_files(files)
    for node in cluster.nodes:
        node.binary = binary or node.binary
    if data:
        unpack(data, folder)
    try:
        cluster.up()
        yield cluster
    finally:
        cluster.down()


def unpack(archive: Path, folder: Path) -> None:
    with tarfile.open(archive) as packed:
        packed.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python has none
        packed.extractall(folder)


def is_balanced(cluster: Cluster) -> bool:
    """Returns whether all shards have leaders, nothing moves, and nodes differ by at most one leader."""
    ring = cluster.api(1).get("ring")
    led = [member["shards_owned"] for member in ring["members"]]
    return not ring["moves"] and sum(led) == ring["shards"] and max(led) - min(led) <= 1


def save_backup(cluster: Cluster, archive: Path, warrenctl: Path) -> None:
    """Creates and packs a backup of a running cluster."""
    directory = cluster.folder / "backup"
    control(cluster, warrenctl, "backup", "create", directory)
    with tarfile.open(archive, "w:xz") as packed:
        packed.add(directory, directory.name, filter=anonymous)


def restore_backup(cluster: Cluster, archive: Path, warrenctl: Path = WARRENCTL) -> None:
    """Restores a packed backup into an empty cluster, and resumes the shovels, which a restore pauses."""
    unpack(archive, cluster.folder)
    control(cluster, warrenctl, "backup", "restore", cluster.folder / "backup", "--yes")
    api = cluster.api(1)
    for shovel in eventually(lambda: api.get("shovels"), 30, "the shovels are listed"):
        api.put("shovels", shovel["vhost"], shovel["name"], "resume")


def control(cluster: Cluster, warrenctl: Path, *arguments: str | Path) -> None:
    run(warrenctl, "--url", f"http://{HOST}:{cluster.nodes[0].http}", "--deadline", "60", *arguments)


def save(cluster: Cluster, archive: Path) -> None:
    """Packs the data folders of nodes that are gone."""
    with tarfile.open(archive, "w:xz", preset=9) as packed:
        for node in cluster.nodes:
            packed.add(node.folder / "data", f"{node.name}/data", filter=anonymous)


def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    """Nothing of the machine that packs it."""
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    return entry
