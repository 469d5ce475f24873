"""Starts nodes and clusters of a test's own, on free loopback ports.

A configuration is a dictionary with the manual's dotted keys:

    with Cluster(tmp_path, 3, {"limits.memory_watermark": "48MiB"}) as cluster: ...
    with Node(tmp_path, {"auth.backends": ["internal", "http"]}) as node: ...

Before the block, a test may change a node's `config`, `environment` and `within`. A later change
takes effect at the node's next start.
"""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

import pika

from own import OwnCluster, OwnNode
from ports import free_ports
from programs import WARREN, isolated, run
from relay import Relay
from targets import HOST, Api, eventually, from_environment

#: Timeout for anything that a test waits for, in seconds.
TIMEOUT_S = 60

Config = dict[str, Any]


class Node(OwnNode):
    """One server process. As a context manager, it runs and is ready.

    The node normally gets `config` as the file node.toml. Tests of the configuration itself pass
    `arguments` instead, which name a file of their own or none. The node then gets `config` as
    environment variables, which override any file.
    """

    def __init__(
        self,
        folder: Path,
        config: Config | None = None,
        *,
        arguments: Sequence[str | Path] | None = None,
        environment: dict[str, str] | None = None,
    ) -> None:
        config = config or {}
        super().__init__(folder, config.get("node.name", folder.name), WARREN)
        self.config: Config = {
            "amqp.listen": f"{HOST}:{self.amqp}",
            "http.listen": f"{HOST}:{self.http}",
            "cluster.listen": f"{HOST}:{self.quic}",
            "cluster.shards": 1,
            **config,
        }
        self.arguments, self.environment = arguments, dict(environment or {})

    def __enter__(self) -> Self:
        self.start()
        try:
            self.wait_ready()
        except BaseException:
            self.stop(signal.SIGKILL)
            raise
        return self

    def __exit__(self, *exception: object) -> None:
        try:
            self.stop()
        finally:
            self.stop(signal.SIGKILL)

    def start(self) -> None:
        command, environment = self._prepare()
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(command, cwd=self.folder, env=isolated(environment), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def run(self, *arguments: str | Path, status: int = 0) -> subprocess.CompletedProcess[str]:
        """Runs `warren` with these arguments and the node's configuration until it exits, and checks its exit status."""
        command, environment = self._prepare(*arguments)
        return run(*command, cwd=self.folder, environment=environment, status=status)

    def _prepare(self, *arguments: str | Path) -> tuple[list[str | Path], dict[str, str]]:
        """Writes the configuration file if the node has one, and returns the command line and the environment."""
        command = [*self.within, self.binary, *arguments]
        if self.arguments is not None:
            return [*command, *self.arguments], as_variables(self.config) | self.environment
        file = self.folder / "node.toml"
        file.write_text(as_toml(self.config))
        return [*command, "--config", file], self.environment

    def wait_ready(self) -> None:
        def is_ready() -> bool:
            if self.process is None or self.process.poll() is not None:
                raise RuntimeError(f"{self.name} has exited:\n{self.log}")
            return self.healthy()

        eventually(is_ready, TIMEOUT_S, f"the node in {self.folder} is ready")

    def api(self, user: str = "guest", password: str = "guest") -> Api:
        return Api(self.http, user, password)

    def connect(self, user: str = "guest", password: str = "guest", vhost: str = "/") -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.ConnectionParameters(HOST, self.amqp, vhost, pika.PlainCredentials(user, password)))


class Cluster(OwnCluster):
    """The nodes node1, node2 and so on, which share `config`. As a context manager, it runs and has placed its shards.

    With `far`, the last node is called "far" and is reached through `relay`, as in `OwnCluster`.
    """

    nodes: list[Node]

    def __init__(self, folder: Path, size: int = 3, config: Config | None = None, *, shards: int = 12, far: bool = False) -> None:
        from_environment().skip_on("rabbitmq", "the test configures its own nodes")
        # The base class would create nodes with a fixed configuration.
        super().__init__(folder, size=0)
        self.shards, self.config = shards, config or {}
        names = [f"node{number}" for number in range(1, size + 1)]
        if far:
            names[-1] = "far"
        self.nodes = [self.stranger(name, name) for name in names]
        if far:
            self.relay = Relay(self.nodes[-1].quic)
            self.nodes[-1].announced = self.relay.port
        self.peers = {node.name: node.announced for node in self.nodes}
        for node in self.nodes:
            self.configure(node)

    def __enter__(self) -> Self:
        try:
            self.up()
            # A new cluster is healthy before it has placed its shards. With few shards, the first node may get none.
            candidates = self.nodes[:1] if self.shards >= self.size else self.nodes
            eventually(lambda: any(node.has_shards() for node in candidates), TIMEOUT_S, "the shards are placed")
            if self.size > 1:
                self.wait_for_leaders()
        except BaseException:
            self.down()
            raise
        return self

    def __exit__(self, *exception: object) -> None:
        self.down()

    def stranger(self, name: str, folder: str | None = None) -> Node:
        """Returns a node that has this cluster's configuration and CA, but no peers yet."""
        directory, certificate = self.folder / (folder or f"stranger-{name}"), self.authority.issue(name)
        config = {
            "node.name": name,
            "node.data_dir": directory / "data",
            "cluster.name": "own",
            "cluster.shards": self.shards,
            "tls.ca": self.authority.folder / "ca.pem",
            "tls.certificate": f"{certificate}.pem",
            "tls.key": f"{certificate}.key",
        }
        return Node(directory, config | self.config)

    def configure(self, node: Node, peers: dict[str, int] | None = None) -> None:
        """Sets a node's peers: by default, the nodes that formed the cluster."""
        ports = {**(self.peers if peers is None else peers), node.name: node.announced}
        node.config["cluster.peers"] = [{"name": name, "address": f"{HOST}:{port}"} for name, port in ports.items()]


def listen(node: Node, key: str) -> int:
    """Makes a node listen on one more free port, such as `stream.listen`, and returns the port."""
    (port,) = free_ports(1)
    node.config[key] = f"{HOST}:{port}"
    return port


def as_toml(config: Config) -> str:
    return "".join(f"{key} = {_toml_value(value)}\n" for key, value in config.items())


def _toml_value(value: Any) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{_toml_value(key)} = {_toml_value(item)}" for key, item in value.items()) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(map(_toml_value, value)) + "]"
    return json.dumps(str(value) if isinstance(value, Path) else value, ensure_ascii=False)


def as_variables(config: Config) -> dict[str, str]:
    return {f"WARREN_{key.upper().replace('.', '_')}": str(value) if isinstance(value, str | Path) else _toml_value(value) for key, value in config.items()}


def lines_with(node: Node, *parts: str) -> list[str]:
    """Returns the lines of a node's log that contain all parts."""
    return [line for line in node.log.splitlines() if all(part in line for part in parts)]


def logged(node: Node, *parts: str) -> str:
    """Waits for a line that contains all parts, and returns the last such line."""
    try:
        return eventually(lambda: lines_with(node, *parts), TIMEOUT_S)[-1]
    except AssertionError:
        raise AssertionError(f"{node.name} did not log {parts}:\n{node.log[-4000:]}") from None
