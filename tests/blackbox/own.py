"""Adapts support/launcher.py for the older tests, which edit a node's configuration file themselves.

A node here inherits the test's environment, and gets its file when it is configured instead of at each start.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from launcher import Authority, Cluster, Node, as_toml, peers_config, tls_config

__all__ = ["Authority", "OwnCluster", "OwnNode", "own_cluster"]


class OwnNode(Node):
    def configure(self, peers: dict[str, int], authority: Path, certificate: Path) -> None:
        """Writes the configuration file. `peers` has the names and QUIC ports of the nodes, including this one."""
        self.environment = dict(os.environ)
        self.use_file(as_toml(self.config | {"node.name": self.name} | peers_config(peers) | tls_config(authority / "ca.pem", certificate)))


class OwnCluster(Cluster):
    """A cluster with the keys of the section `limits`."""

    node_type = OwnNode

    def __init__(self, folder: Path, size: int = 3, limits: dict[str, Any] | None = None, far: bool = False) -> None:
        super().__init__(folder, size, {f"limits.{key}": value for key, value in (limits or {}).items()}, far=far)

    def configure(self, node: OwnNode, peers: dict[str, int] | None = None) -> None:
        peers = self.peers if peers is None else peers
        node.configure({**peers, node.name: node.announced}, self.authority.folder, self.authority.issue(node.name))


@contextlib.contextmanager
def own_cluster(folder: Path, size: int = 3, **options: Any) -> Iterator[OwnCluster]:
    """Yields a running cluster whose shards have their leaders, even on a single node."""
    with OwnCluster(folder, size, **options) as cluster:
        cluster.wait_for_leaders()
        yield cluster
