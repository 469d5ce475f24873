"""Small fixtures that a release leaves when all its nodes stop, and the check that today's nodes start on them in place.

`python tests/released/make_stops.py COMMIT SERVER` records them. Each is an archive with a JSON file of the same name:

- `stopped`: all nodes were stopped cleanly.
- `killed`: all nodes were killed under load. The node `lagging` lacks the later entries, and only the node `leader` has
  the last ones, which are not committed.
"""

from __future__ import annotations

import contextlib
import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from amqp import Connection
from launcher import TIMEOUT_S, Cluster
from release import NODES, unpack
from targets import eventually

#: The lowest feature level at which a node serves.
OLDEST_SERVED = 11
#: Each queue is bound to this exchange with its own name as the key.
EXCHANGE = "orders"


@contextlib.contextmanager
def started_in_place(folder: Path, archive: Path, absent: int | None = None, emptied: int | None = None) -> Iterator[Cluster]:
    """Today's nodes, other than `absent`, on an archive without copy markers, so that they take it for their own data."""
    cluster = Cluster(folder, len(NODES))
    cluster.use_files(archive.parent)
    unpack(archive, folder)
    assert not list(folder.glob("*/data/seal"))
    if emptied:
        shutil.rmtree(cluster.nodes[emptied - 1].folder / "data")
    try:
        cluster.start(*(node for node in cluster.all() if node != absent))
        yield cluster
    finally:
        cluster.down()


def check_start(folder: Path, release: Path, fixture: str, *, absent_role: str | None = None, emptied_role: str | None = None) -> None:
    """Checks that the nodes serve all that was confirmed, and that an absent member agrees with them when it returns.

    After the kill, only `lagging` can be absent: a node waits for a peer that saw it stop. The manual's remedy for another
    lost member is an empty node with its name.
    """
    recorded = json.loads((release / f"{fixture}.json").read_text())
    absent, emptied = (role and recorded["roles"][role] for role in (absent_role, emptied_role))
    with started_in_place(folder, release / f"{fixture}.tar.xz", absent, emptied) as cluster:
        present = [node for node in cluster.all() if node != absent]
        levels = [cluster.view(node)["level"] for node in present]
        found = contents(cluster, present[0])
        check_contents(recorded, found)
        if absent:
            cluster.start(absent)
            assert contents(cluster, absent) == found
        eventually(lambda: have_equal_tables(cluster), TIMEOUT_S, "the routing tables are identical")
        assert min(levels) >= OLDEST_SERVED, "a node was ready at a lower level"


def have_equal_tables(cluster: Cluster) -> bool:
    return len({cluster.digest(node)["digest"] for node in cluster.all()}) == 1


def contents(cluster: Cluster, node: int) -> dict[str, Any]:
    """Returns the bodies in each queue, and the bindings' keys and queues. The messages stay in their places."""
    definitions = cluster.api(node).get("definitions")
    bindings = sorted((row["routing_key"], row["destination"]) for row in definitions["bindings"] if row["source"] == EXCHANGE)
    # A read fails while the queue has no leader, or if its leader moves.
    return eventually(lambda: {"bindings": bindings, "queues": {row["name"]: bodies(cluster, node, row["name"]) for row in definitions["queues"]}}, TIMEOUT_S)


def bodies(cluster: Cluster, node: int, queue: str) -> list[str]:
    with Connection(cluster.amqp(node), timeout=TIMEOUT_S) as connection:
        channel = connection.channel()
        found = [message.body.decode() for message in iter(lambda: channel.get(queue, no_ack=False), None)]
        channel.close()
        channel = connection.channel()
        eventually(lambda: channel.exists(queue).message_count == len(found), TIMEOUT_S, "the messages are back")
        return found


def check_contents(recorded: dict[str, Any], found: dict[str, Any]) -> None:
    """All that was confirmed is there once, and in order. What was not confirmed may be there, and nothing else."""
    assert recorded["confirmed"]
    assert set(recorded["confirmed"]) <= set(found["queues"]) <= {*recorded["confirmed"], *recorded["unconfirmed queues"]}
    assert found["bindings"] == [(queue, queue) for queue in sorted(recorded["confirmed"])]
    for queue, held in found["queues"].items():
        unconfirmed = recorded["unconfirmed"].get(queue, [])
        assert len(held) == len(set(held)), f"{queue} has duplicates"
        assert [body for body in held if body not in unconfirmed] == recorded["confirmed"].get(queue, []), queue
