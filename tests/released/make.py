"""Makes the folder of a release: `python tests/released/make.py COMMIT CHECKOUT`.

CHECKOUT is a checkout of that commit with its release binaries (`cargo build --release`). Three nodes are filled, restarted, filled further,
looked at, backed up and killed. It takes a few minutes, and needs what `tests/requirements.txt` names.
"""

from __future__ import annotations

import json
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).parent
sys.path[:0] = [str(FOLDER.parent / "blackbox"), str(FOLDER.parent / "blackbox/support")]

import stored_rules  # noqa: E402  (they import what lies in those folders)
from interface import interface  # noqa: E402
from launcher import Cluster  # noqa: E402
from release import NODES, is_balanced, nodes_of, restore_backup, save, save_backup  # noqa: E402
from stored import fill, look, lost, without_history  # noqa: E402
from stored_streams import fill_backlogs, fill_variants  # noqa: E402
from targets import eventually  # noqa: E402


def restart(cluster: Cluster) -> None:
    """Restarts all nodes, which makes RocksDB write table files. Later changes stay in its write-ahead log.

    There are no blob files: they hold only messages that were stored before feature level 7.
    """
    for node in cluster.nodes:
        node.stop()
    cluster.up()
    cluster.wait_for_leaders()


def look_at_saved(release: Path, server: Path) -> dict[str, Any]:
    """Returns what a release finds in its saved data. It differs from an earlier look, which raised the delivery counts."""
    with tempfile.TemporaryDirectory() as folder, nodes_of(Path(folder), release, release / "data.tar.xz", binary=server) as cluster:
        eventually(lambda: is_balanced(cluster), 60, "all nodes lead equal shares")
        return look(cluster)


def look_at_backup(release: Path, binaries: Path) -> dict[str, Any]:
    """Returns what a release finds after it has restored its own backup."""
    with tempfile.TemporaryDirectory() as folder, nodes_of(Path(folder), release, binary=binaries / "warren") as cluster:
        eventually(lambda: is_balanced(cluster), 60, "all nodes lead equal shares")
        restore_backup(cluster, release / "backup.tar.xz", binaries / "warrenctl")
        return look(cluster)


def counts(stored: dict[str, Any]) -> dict[str, int]:
    return {name: queue["messages"] for name, queue in stored["queues"].items()}


def main(commit: str, checkout: Path) -> None:
    binaries = checkout / "target/release"
    release = FOLDER / commit
    release.mkdir(exist_ok=True)
    for name in NODES:
        shutil.copy(checkout / "cluster-config" / f"{name}.toml", release)
    with tempfile.TemporaryDirectory() as folder:
        with nodes_of(Path(folder), release, binary=binaries / "warren") as cluster:
            fill(cluster)
            stored_rules.fill(cluster)
            restart(cluster)
            fill_variants(cluster)
            fill_backlogs(cluster)
            filled = look(cluster)
            programs = [binaries / program for program in ("warren", "warrenctl", "xtask")]
            lines = interface(cluster, programs, checkout)
            save_backup(cluster, release / "backup.tar.xz", binaries / "warrenctl")
            cluster.kill(*cluster.all())
            assert all(any((node.folder / "data").glob("*.sst")) for node in cluster.nodes), "a node has no RocksDB table file"
            save(cluster, release / "data.tar.xz")
    stored = look_at_saved(release, binaries / "warren")
    assert counts(stored) == counts(filled), "the release has lost messages of its own"
    missing = lost(without_history(stored), look_at_backup(release, binaries))
    assert not missing, f"the release does not restore its own backup: {missing}"
    (release / "stored.json").write_text(json.dumps(stored, indent=1, ensure_ascii=False) + "\n")
    (release / "interface.txt").write_text("\n".join(sorted(lines)) + "\n")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]).resolve())
