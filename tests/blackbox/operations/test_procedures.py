"""The manual's operating procedures work as written. The upgrade is in `released/test_upgrade.py`."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from launcher import TIMEOUT_S
from procedures import Machine, Site, consume_backlogs, restart_under_traffic, shell_blocks, three_machines, traffic
from targets import eventually

pytestmark = pytest.mark.suite("scenarios")

NODES, BACKUP = "operate/nodes.md", "operate/backup.md"
START = "systemctl start warren\nwarrenctl cluster await-ready --nodes 3"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with three_machines(tmp_path) as site:
        yield site


def members(machine: Machine) -> list[str]:
    rows = machine.query("cluster status")["members"]
    assert all(row["up"] and row["shards_placed"] for row in rows), rows
    return [row["name"] for row in rows]


def join(site: Site, number: int, prepare: str, start: str) -> Machine:
    first, new = site.machines[1], site.new_machine(number)
    first.run(prepare)
    shutil.copytree(first.root / f"node{number}", new.root / f"node{number}")
    new.run(start)
    return new


def start_empty_cluster(site: Site) -> None:
    for machine in site.machines.values():
        machine.power_off()
        shutil.rmtree(machine.root / "var/lib/warren")
    site.run_on_all(START)


def test_rolling_restart(site: Site) -> None:
    (restart,) = shell_blocks(NODES, "Restart a node")
    for machine in site.machines.values():
        restart_under_traffic(machine, restart)
    consume_backlogs(site.machines[1])


def test_add_and_remove_a_node(site: Site) -> None:
    with traffic(site):
        added = join(site, 4, *shell_blocks(NODES, "Add a node"))
    assert members(added) == ["node1", "node2", "node3", "node4"]
    drain, forget = shell_blocks(NODES, "Remove a node")
    with traffic(site, stopping=site.machines[2]):
        site.machines[2].run(drain)
        added.run(forget)
    assert members(added) == ["node1", "node3", "node4"]
    site.machines[1].power_off()
    consume_backlogs(added)


def test_replace_a_dead_node(site: Site) -> None:
    status, prepare, start = shell_blocks(NODES, "Replace a dead node")
    first, dead = site.machines[1], site.machines[3]
    with traffic(site, stopping=dead):
        dead.power_off()
        eventually(lambda: not first.query("cluster status")["members"][2]["up"], TIMEOUT_S, "node3 is shown as down")
        first.run(status)
        replacement = join(site, 3, prepare, start)
    assert members(replacement) == ["node1", "node2", "node3"]
    # Every quorum now needs the replacement.
    first.power_off()
    consume_backlogs(replacement)


def test_back_up_and_restore(site: Site) -> None:
    first = site.machines[1]
    with traffic(site):
        for heading in "Create a backup", "Verify a backup":
            first.run(*shell_blocks(BACKUP, heading))
        consume_backlogs(first, ["orders"])
        first.run(*shell_blocks(BACKUP, "Select a virtual host or a queue"))
        consume_backlogs(first, ["orders.recovered"])
        first.run(*shell_blocks(BACKUP, "Scheduled jobs and pipes"))
    start_empty_cluster(site)
    first.run(*shell_blocks(BACKUP, "Restore a backup"))
    consume_backlogs(site.machines[2])


def test_copy_and_restore_the_data_directories(site: Site) -> None:
    for heading in "Copy the data directories", "Restore the whole cluster":
        site.run_on_all("systemctl stop warren")
        site.run_on_all(*shell_blocks(BACKUP, heading))
        site.run_on_all(START)
        consume_backlogs(site.machines[1])
