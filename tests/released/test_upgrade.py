"""Nodes of an earlier release are upgraded one after the other, under load: nothing that they had stored is lost, and the cluster knows what is new in the end."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from amqp import Connection
from load import Consumer, Producer, accounts, drained
from release import FOLDER, nodes_of
from stored import fill, look, lost
from targets import Target, eventually

RELEASES = sorted(path.parent for path in FOLDER.glob("*/stored.json"))
# So many that some keep their leader while the level rises.
BACKLOGS = [f"backlog{number}" for number in range(8)]


def append(cluster: Target, body: bytes) -> None:
    with Connection(cluster.amqp(1)) as connection:
        channel = connection.channel()
        channel.confirm_select()
        for queue in BACKLOGS:
            channel.queue_declare(queue, arguments={"x-queue-type": "quorum"})
            assert channel.routed("", queue, body)


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_nodes_are_upgraded_one_after_the_other(release: Path, tmp_path: Path) -> None:
    """`WARREN_RELEASED` names the folder with each release's server, which `cargo xtask test released` builds."""
    server = Path(os.environ.get("WARREN_RELEASED", "")) / release.name
    if not server.is_file():
        pytest.skip(f"there is no server of {release.name}: run through `cargo xtask test released`")
    with nodes_of(tmp_path, release, binary=server) as cluster:
        fill(cluster)
        stored = look(cluster)
        with Connection(cluster.amqp(1)) as connection:
            connection.channel().queue_declare("load")
        append(cluster, b"before")
        addresses = [cluster.amqp(node) for node in cluster.all()]
        producers = [Producer(address, "load", pause_s=0.002, prefix=f"p{number}-") for number, address in enumerate(addresses)]
        consumers = [Consumer(address, "load") for address in addresses]
        for client in (*producers, *consumers):
            client.start()
        before = cluster.view(1)["level"]
        for number in cluster.all():
            eventually(lambda: all(producer.confirmed for producer in producers), 20, "publishes are confirmed")
            cluster.stop(number)
            cluster.nodes[number - 1].binary = cluster.binary
            cluster.start(number)
            eventually(lambda: not cluster.api(number).get("ring")["moves"], 60, "all copies are where they belong")
        drained(producers, consumers)
        accounts(producers, consumers, lived=False)
        eventually(lambda: cluster.view(1)["level"] > before, 20, "the cluster knows what is new")
        append(cluster, b"after")
        with Connection(cluster.amqp(1)) as connection:
            channel = connection.channel()
            assert [channel.bodies(queue) for queue in BACKLOGS] == [[b"before", b"after"]] * len(BACKLOGS)
            for queue in ("load", *BACKLOGS):
                channel.queue_delete(queue)
        assert lost(stored, look(cluster)) == []
