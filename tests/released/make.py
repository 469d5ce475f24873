"""Makes the folder of a release: `python tests/released/make.py COMMIT CHECKOUT`.

CHECKOUT is a checkout of that commit with its release binaries (`cargo build --release`). Three nodes are filled, looked at and killed. It takes half a minute,
and needs what `tests/requirements.txt` names.
"""

from __future__ import annotations

import json
import shutil
import sys
import tempfile
from pathlib import Path

FOLDER = Path(__file__).parent
sys.path[:0] = [str(FOLDER.parent / "blackbox")]

from interface import interface  # noqa: E402  (they import what lies in that folder)
from release import NODES, nodes_of, save  # noqa: E402
from stored import fill, look  # noqa: E402
from stored_streams import fill_backlogs  # noqa: E402


def main(commit: str, checkout: Path) -> None:
    binaries = checkout / "target/release"
    release = FOLDER / commit
    release.mkdir(exist_ok=True)
    for name in NODES:
        shutil.copy(checkout / "cluster-config" / f"{name}.toml", release)
    with tempfile.TemporaryDirectory() as folder:
        with nodes_of(Path(folder), release, binary=binaries / "warren") as cluster:
            fill(cluster)
            fill_backlogs(cluster)
            stored = look(cluster)
            programs = [binaries / program for program in ("warren", "warrenctl", "xtask")]
            lines = interface(cluster, programs, (release / "node1.toml").read_text())
            cluster.kill(*cluster.all())
            save(cluster, release / "data.tar.xz")
    (release / "stored.json").write_text(json.dumps(stored, indent=1, ensure_ascii=False) + "\n")
    (release / "interface.txt").write_text("\n".join(sorted(lines)) + "\n")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]).resolve())
