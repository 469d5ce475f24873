"""A release's folder, and three nodes on what is in it.

Each folder has the name of a commit of main. It holds `data.tar.xz`, data folders of three nodes that were killed, `stored.json`, what is in them,
`interface.txt`, what programs may rely on, and the configuration files `node1.toml` to `node3.toml`. `make.py` makes one.
"""

from __future__ import annotations

import contextlib
import re
import tarfile
from pathlib import Path
from typing import Iterator

from own import OwnCluster, OwnNode
from targets import HOST

FOLDER = Path(__file__).parent
NODES = ("node1", "node2", "node3")


class Configured(OwnCluster):
    """Three nodes with the configuration files of a release. Only addresses and folders are others."""

    def __init__(self, folder: Path, files: Path, binary: Path | None) -> None:
        super().__init__(folder, len(NODES))
        self.files = files
        for node in self.nodes:
            node.binary = binary or node.binary
            self.configure_as_released(node)

    def configure_as_released(self, node: OwnNode) -> None:
        """Writes a node's configuration file beside its certificates."""
        text = (self.files / f"{node.name}.toml").read_text()
        for number, other in enumerate(self.nodes):
            for usual, port in ((5672, other.amqp), (15672, other.http), (7671, other.quic)):
                text = text.replace(f'"{HOST}:{usual + number}"', f'"{HOST}:{port}"')
        text = re.sub(r"(?m)^data_dir = .*$", f'data_dir = "{node.folder}/data"', text)
        text = text.replace('"certificates/', f'"{self.authority.folder}/')
        (node.folder / "node.toml").write_text(text)


@contextlib.contextmanager
def nodes_of(folder: Path, files: Path, data: Path | None = None, binary: Path | None = None) -> Iterator[Configured]:
    """Three nodes with these configuration files, on a copy of stored data if there is any; today's, or another binary's."""
    cluster = Configured(folder, files, binary)
    if data:
        with tarfile.open(data) as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python has none
            archive.extractall(folder)
    try:
        cluster.up()
        yield cluster
    finally:
        cluster.down()


def is_balanced(cluster: Configured) -> bool:
    """Returns whether all shards have leaders, nothing moves, and nodes differ by at most one leader."""
    ring = cluster.api(1).get("ring")
    led = [member["shards_owned"] for member in ring["members"]]
    return not ring["moves"] and sum(led) == ring["shards"] and max(led) - min(led) <= 1


def save(cluster: Configured, archive: Path) -> None:
    """Packs the data folders of nodes that are gone."""
    with tarfile.open(archive, "w:xz", preset=9) as packed:
        for node in cluster.nodes:
            packed.add(node.folder / "data", f"{node.name}/data", filter=anonymous)


def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    """Nothing of the machine that packs it."""
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    return entry
