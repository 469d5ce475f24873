"""Nobody else of a node's machine reads what the node has stored."""

from __future__ import annotations

import stat
from pathlib import Path

from launcher import TIMEOUT_S, Node
from targets import eventually


def open_to_others(data: Path) -> list[str]:
    """Files and folders with rights for others than their owner."""
    return [str(path) for path in (data, *data.rglob("*")) if stat.S_IMODE(path.lstat().st_mode) & 0o077]


def test_stored_data_is_for_the_nodes_user_alone(tmp_path):
    data = tmp_path / "data"
    data.mkdir()
    data.chmod(0o755)
    node = Node(tmp_path, {"node.data_dir": data})
    node.within = ["sh", "-c", 'umask 0 && exec "$@"', "sh"]
    with node:
        eventually(node.has_shards, TIMEOUT_S, "the node has its shard")
    assert open_to_others(data) == []
    # As an earlier release would have left it.
    for path in (data, *data.rglob("*")):
        path.chmod(0o755 if path.is_dir() else 0o644)
    with node:
        pass
    assert open_to_others(data) == []
