"""The manual's page on losing a site works as written."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from amqp import Connection
from launcher import TIMEOUT_S
from procedures import BACKLOGS, BODIES, Machine, Site, consume_backlogs, shell_blocks, three_machines, traffic
from s3_server import S3Server
from targets import REPOSITORY, eventually

pytestmark = [pytest.mark.suite("scenarios"), pytest.mark.timeout(900)]

PAGE = "operate/site-loss.md"


class Operator:
    """Types the page's commands on the first machine of a site. Only the S3 server's address is added to them."""

    def __init__(self, site: Site, server: S3Server) -> None:
        self.site, self.machine, self.server = site, site.machines[1], server

    def run(self, block: str) -> str:
        exports, _ = shell_blocks(PAGE, "Monitor")
        result = self.machine.shell(f"set -e\nexport AWS_ENDPOINT_URL={self.server.endpoint}\n{exports}{block}")
        assert result.returncode == 0, result
        return result.stdout

    def follow(self, prefix: str) -> None:
        page = (REPOSITORY / "crates/docs" / PAGE).read_text()
        (settings,) = re.findall(r"(?ms)^```ini\n(.*?)^```", page)
        assert f"s3://acme/{prefix}" in page
        (self.machine.root / "backup.env").write_text(f"{settings.replace('site-a', prefix)}AWS_ENDPOINT_URL={self.server.endpoint}\n")
        self.run(shell_blocks(PAGE, "Set up")[1])
        self.await_instant(prefix)

    def await_instant(self, prefix: str) -> None:
        self.server.repository(prefix).await_instant()

    def empty_cluster(self) -> None:
        _, empty, start = shell_blocks(PAGE, "Rehearse")
        self.site.run_on_all(empty)
        self.site.run_on_all(start)


def publish(machine: Machine, queue: str) -> None:
    with Connection(machine.amqp, vhost="shop", timeout=TIMEOUT_S) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare(queue, durable=True)
        assert all(channel.routed("", queue, body) for body in BODIES)


def test_site_is_lost_and_regained(tmp_path: Path) -> None:
    create_key, _ = shell_blocks(PAGE, "Set up")
    with S3Server(tmp_path / "s3") as server, three_machines(tmp_path / "a") as site_a, three_machines(tmp_path / "b") as site_b:
        first, second = Operator(site_a, server), Operator(site_b, server)
        second.empty_cluster()
        first.run(f"{create_key}warrenctl user declare admin --tags administrator --new-password secret")
        shutil.copy(first.machine.root / "backup.key", second.machine.root)
        first.follow("site-a")
        status = second.run(shell_blocks(PAGE, "Monitor")[1])

        consume_backlogs(first.machine, ["orders"])
        first.await_instant("site-a")
        (undo,) = shell_blocks(PAGE, "Undo a purge")
        first.run(undo.replace("--at 10m", f"--at {status.split()[1]}"))
        consume_backlogs(first.machine, ["orders.recovered"])

        assert "backlog0" in second.run(shell_blocks(PAGE, "Rehearse")[0])
        second.empty_cluster()

        with traffic(site_a):
            publish(first.machine, "late")
            first.await_instant("site-a")
        for machine in site_a.machines.values():
            machine.power_off()
            shutil.rmtree(machine.root / "var/lib/warren")
        second.run(*shell_blocks(PAGE, "Fail over"))
        second.follow("site-b")
        consume_backlogs(second.machine, ["late"])
        publish(second.machine, "meanwhile")

        site_a.run_on_all(shell_blocks(PAGE, "Rehearse")[2])
        hand_over, take_over = shell_blocks(PAGE, "Move back")
        second.run(hand_over)
        shutil.copytree(second.machine.root / "handover", first.machine.root / "handover")
        first.run(take_over)
        first.follow("site-a2")
        eventually(lambda: second.run("warrenctl backup status s3://acme/site-a2 --max-age 1m"), TIMEOUT_S, "the backup is current")
        consume_backlogs(first.machine, [*BACKLOGS[1:], "meanwhile"])
