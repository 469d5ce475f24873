"""A real RabbitMQ of the test's own: one node on free ports of loopback, out of the packages that
`cargo xtask test` takes from conda-forge."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from pathlib import Path
from typing import Iterator

import pytest
from ports import free_ports
from targets import HOST, Api, eventually

PLUGINS = "[rabbitmq_management,rabbitmq_consistent_hash_exchange,rabbitmq_shovel,rabbitmq_federation,rabbitmq_federation_management]."


class RabbitMQ:
    """Its addresses, its API and its command line."""

    def __init__(self, installed: Path, folder: Path, plugins: str = PLUGINS, settings: str = "") -> None:
        self.folder = folder
        self.amqp, http, distribution, epmd = free_ports(4)
        self.api = Api(http)
        (folder / "plugins").write_text(plugins)
        (folder / "rabbitmq.conf").write_text(f"management.tcp.ip = {HOST}\nmanagement.tcp.port = {http}\n{settings}")
        # Schedulers that do not spin leave the processor to the nodes under test.
        erlang = "+S 1 +sbwt none +sbwtdcpu none +sbwtdio none -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}"
        self.environment = {
            "PATH": f"{installed}/lib/rabbitmq/sbin:{installed}/bin:{os.environ['PATH']}",
            "HOME": str(folder),
            "LANG": "C.UTF-8",
            "ERL_EPMD_ADDRESS": HOST,
            "ERL_EPMD_PORT": str(epmd),
            "RABBITMQ_NODENAME": "rabbit@localhost",
            "RABBITMQ_NODE_IP_ADDRESS": HOST,
            "RABBITMQ_NODE_PORT": str(self.amqp),
            "RABBITMQ_DIST_PORT": str(distribution),
            "RABBITMQ_CONF_ENV_FILE": os.devnull,
            "RABBITMQ_CONFIG_FILE": str(folder / "rabbitmq.conf"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "plugins"),
            "RABBITMQ_MNESIA_BASE": str(folder / "data"),
            "RABBITMQ_LOG_BASE": str(folder / "log"),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": erlang,
            "RABBITMQ_CTL_ERL_ARGS": erlang,
        }

    def ctl(self, *arguments: str) -> None:
        result = subprocess.run(["rabbitmqctl", *arguments], env=self.environment, cwd=self.folder, input="", capture_output=True, text=True, timeout=120)
        assert result.returncode == 0, result.stdout + result.stderr

    @contextlib.contextmanager
    def running(self, program: str) -> Iterator[None]:
        with (self.folder / f"{program}.out").open("wb") as out:
            process = subprocess.Popen([program], env=self.environment, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True)
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait(30)

    def serves(self) -> bool:
        with contextlib.suppress(Exception):
            return bool(self.api.get("health", "checks", "port-listener", str(self.amqp)))
        return False


@contextlib.contextmanager
def own_rabbitmq(version: str, folder: Path, **options: str) -> Iterator[RabbitMQ]:
    """A node that is up, and is gone afterwards."""
    installed = Path(os.environ.get("WARREN_PACKAGES", "")) / f"rabbitmq-server-{version}"
    if not installed.is_dir():
        pytest.skip(f"RabbitMQ {version} is not installed: `cargo xtask test blackbox` does that where it finds micromamba")
    rabbit = RabbitMQ(installed, folder, **options)
    with rabbit.running("epmd"), rabbit.running("rabbitmq-server"):
        eventually(rabbit.serves, 180, f"RabbitMQ serves; its logs are in {folder}")
        yield rabbit
