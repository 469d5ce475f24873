"""A32: nodes of the previous release are upgraded one after the other, under load, and nothing that they had stored is lost.

Every test that needs the server of that release belongs in this file, which only the full tier runs. So do the starts on
old data that `test_released.py` leaves out.
"""

from __future__ import annotations

import os
import tomllib
from pathlib import Path

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Cluster
from load import Consumer, Producer, accounts, drained
from procedures import CURRENT, Package, consume_backlogs, restart_under_traffic, shell_blocks, three_machines, traffic
from programs import warrenctl
from release import FOLDER, NEWEST, RELEASES, is_balanced, nodes_of
from stops import check_start
from stored import fill, look, lost, properties_without_counts
from targets import REPOSITORY, Target, eventually

# So many that some keep their leader while the level rises.
BACKLOGS = [f"backlog{number}" for number in range(8)]
VERSION = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]


def released_server() -> Path:
    """Returns the previous release's server from the folder `WARREN_RELEASED`, or skips the test."""
    server = Path(os.environ.get("WARREN_RELEASED", "")) / NEWEST
    if not server.is_file():
        pytest.skip(f"there is no server of {NEWEST}: `cargo xtask test upgrades` builds it from the git history")
    return server


def append(cluster: Target, body: bytes) -> None:
    with Connection(cluster.amqp(1)) as connection:
        channel = connection.channel()
        channel.confirm_select()
        for queue in BACKLOGS:
            channel.queue_declare(queue, arguments={"x-queue-type": "quorum"})
            assert channel.routed("", queue, body)


def restart(cluster: Cluster, number: int, binary: Path) -> None:
    cluster.stop(number)
    cluster.nodes[number - 1].binary = binary
    cluster.start(number)
    eventually(lambda: not cluster.api(number).get("ring")["moves"], 60, "all copies are where they belong")


@pytest.mark.parametrize(
    ("fixture", "absent", "emptied"),
    [("stopped", None, None), ("stopped", "leader", None), ("killed", None, None), ("killed", None, "leader"), ("killed", None, "follower")],
)
@pytest.mark.parametrize("commit", RELEASES)
def test_cluster_starts_in_place(commit: str, fixture: str, absent: str | None, emptied: str | None, tmp_path: Path) -> None:
    check_start(tmp_path, FOLDER / commit, fixture, absent_role=absent, emptied_role=emptied)


def test_nodes_are_upgraded_one_after_the_other(tmp_path: Path) -> None:
    """While the releases are mixed, an old node can start again, and an upgraded one can go back."""
    server = released_server()
    with nodes_of(tmp_path, FOLDER / NEWEST, binary=server) as cluster:
        fill(cluster)
        # A quorum queue ignores the priority of requeued messages, so the first read changes their order.
        look(cluster)
        stored = look(cluster, properties_without_counts)
        with Connection(cluster.amqp(1)) as connection:
            connection.channel().queue_declare("load")
        append(cluster, b"before")
        addresses = [cluster.amqp(node) for node in cluster.all()]
        producers = [Producer(address, "load", pause_s=0.002, prefix=f"p{number}-") for number, address in enumerate(addresses)]
        consumers = [Consumer(address, "load") for address in addresses]
        for client in (*producers, *consumers):
            client.start()
        before = cluster.view(1)["level"]
        bystanders = [*producers[:-1], *consumers[:-1]]
        for number in cluster.all():
            eventually(lambda: all(producer.confirmed for producer in producers), 20, "publishes are confirmed")
            if number == cluster.size:
                eventually(lambda: all(client.connections > 1 for client in bystanders), 20, "clients of upgraded nodes have reconnected")
                connections = [client.connections for client in bystanders]
            restart(cluster, number, cluster.binary)
            if number == 1:
                restart(cluster, cluster.size, server)
                restart(cluster, number, server)
                restart(cluster, number, cluster.binary)
            if number < cluster.size:
                assert cluster.view(number)["level"] == before, "the feature level rose before the last upgrade"
                for node in cluster.nodes[0], cluster.nodes[-1]:
                    assert "feature level 12" in warrenctl(node, "backup", "follow", tmp_path / "followed", status=65).stderr
        # Leaders move once the last node is upgraded.
        eventually(lambda: is_balanced(cluster), 60, "all nodes lead equal shares")
        drained(producers, consumers)
        assert [client.connections for client in bystanders] == connections, "rebalancing disconnected a client"
        accounts(producers, consumers, lived=False)
        latest = max(member["level"] or 0 for member in cluster.view(1)["members"])
        assert latest > before
        for number in cluster.all():
            eventually(lambda: cluster.view(number)["level"] == latest, 20, f"node {number} is at the latest feature level")
        append(cluster, b"after")
        with Connection(cluster.amqp(1)) as connection:
            channel = connection.channel()
            assert [channel.bodies(queue) for queue in BACKLOGS] == [[b"before", b"after"]] * len(BACKLOGS)
            for queue in ("load", *BACKLOGS):
                channel.queue_delete(queue)
        assert lost(stored, look(cluster, properties_without_counts)) == []


def test_top_includes_the_nodes_of_the_previous_release(tmp_path: Path) -> None:
    with nodes_of(tmp_path, FOLDER / NEWEST, binary=released_server()) as cluster:
        restart(cluster, 1, cluster.binary)
        with Connection(cluster.amqp(2), properties={"connection_name": "old"}) as connection:
            channel = connection.channel()
            channel.confirm_select()
            channel.queue_declare("q", durable=False, exclusive=True)
            assert channel.routed("", "q")
            views = {by: cluster.api(1).request("GET", "top", query=f"by={by}")[1] for by in ("vhost", "user", "client", "queue", "shard")}
    for view in views.values():
        assert view["silent_nodes"] == [] and view["rows"][0]["publish_rate"] == view["total"]["publish_rate"] > 0, view
    assert [views[by]["rows"][0]["name"] for by in ("vhost", "user", "client", "queue")] == ["/", "guest", "old", "q"]
    assert views["queue"]["rows"][0]["leader"] == views["shard"]["rows"][0]["leader"] == "node2"


def test_delivery_rate_is_shown_as_inactive_until_the_last_node_is_upgraded(tmp_path: Path) -> None:
    def rules() -> list[str]:
        return [rule["key"] for rule in cluster.api(1).get("queues", "/", "throttled")["rules"]]

    with nodes_of(tmp_path, FOLDER / NEWEST, binary=released_server()) as cluster:
        restart(cluster, 1, cluster.binary)
        declared = warrenctl(cluster.nodes[0], "queue", "declare", "throttled", "--argument", "x-delivery-rate=5")
        assert "has no effect: x-delivery-rate" in declared.stderr
        assert "delivery-rate" not in rules()
        preview = cluster.api(1).post("policies", "/", "slow", "preview", body={"pattern": "^throttled$", "definition": {"delivery-rate": 5, "max-length": 9}})
        assert [setting["key"] for group in preview["settings"] for setting in group["settings"]] == ["max-length"]
        [finding] = [one for one in cluster.api(1).get("doctor")["findings"] if "x-delivery-rate" in one["summary"]]
        assert finding["remedy"].startswith("Upgrade the remaining nodes")
        for number in (2, 3):
            restart(cluster, number, cluster.binary)
        eventually(lambda: "delivery-rate" in rules(), 20, "the rate applies")


@pytest.mark.timeout(600)
def test_upgrade_as_in_the_manual(tmp_path: Path) -> None:
    """Runs the manual's commands for the upgrade and for both ways back, each with the warrenctl that is installed at the time."""
    server, page = released_server(), "operate/upgrade.md"
    old = Package(server, server.with_name(f"{server.name}-warrenctl"))
    back_up, upgrade, verify = shell_blocks(page, "Upgrade a cluster")
    (downgrade_node,) = shell_blocks(page, "While the level is unchanged")
    downgrade_all, start, restore = shell_blocks(page, "After the level has risen")
    with three_machines(tmp_path, old) as site:
        site.packages = {"1.1.0": old, VERSION: CURRENT}
        first = site.machines[1]
        with traffic(site):
            first.run(back_up)
        restart_under_traffic(first, upgrade)
        restart_under_traffic(first, downgrade_node)
        for machine in site.machines.values():
            assert ", level 11," in first.run(verify)
            restart_under_traffic(machine, upgrade)
        with traffic(site):
            eventually(lambda: ", level 12," in first.run(verify), TIMEOUT_S, "the feature level rises")
        consume_backlogs(first)
        site.run_on_all(downgrade_all)
        site.run_on_all(start)
        first.run(restore)
        assert ", level 11," in first.run(verify)
        consume_backlogs(first)
