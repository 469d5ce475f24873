"""Starts the nodes and clusters of all black-box tests, on free loopback ports.

A configuration is a dictionary with the manual's dotted keys:

    with Cluster(tmp_path, 3, {"limits.memory_watermark": "48MiB"}) as cluster: ...
    with Node(tmp_path, {"auth.backends": ["internal", "http"]}) as node: ...

Before the block, a test may change a node's `config`, `environment`, `binary` and `within`. A later
change takes effect at the node's next start.

The older tests use this module through the adapters in own.py and admin/conftest.py.
"""

from __future__ import annotations

import contextlib
import functools
import json
import re
import signal
import subprocess
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

import pika

from log_files import read_log
from ports import consecutive_free_ports, free_ports
from programs import WARREN, isolated, run
from relay import Relay
from targets import HOST, REPOSITORY, Api, Warren, ended, eventually, from_environment

#: Timeout for anything that a test waits for, in seconds.
TIMEOUT_S = 60

#: The sections of the listeners for MQTT and STOMP, each with its port in node1.toml.
PROTOCOL_PORTS = {"mqtt": 1883, "stomp": 61613, "web_mqtt": 15685, "web_stomp": 15695}

Config = dict[str, Any]


class Authority:
    """A certificate authority in a directory. It is valid for `days`, and the certificates that it issues for two days."""

    def __init__(self, folder: Path, name: str = "CA of a test", days: int = 30) -> None:
        self.folder = folder
        folder.mkdir(parents=True)
        self._openssl(*"req -x509 -newkey ed25519 -nodes -keyout ca.key -out ca.pem".split(), "-days", str(days), "-subj", f"/CN={name}")

    def issue(self, name: str) -> Path:
        """Creates a node's certificate and key unless they exist, and returns their path without a suffix."""
        path = self.folder / name
        if not path.with_suffix(".pem").exists():
            extensions = self.folder / f"{name}.extensions"
            extensions.write_text(f"subjectAltName=DNS:warren-node,DNS:{name}\nextendedKeyUsage=serverAuth,clientAuth\nkeyUsage=digitalSignature\n")
            self._openssl("req", "-newkey", "ed25519", "-nodes", "-keyout", f"{name}.key", "-out", f"{name}.csr", "-subj", f"/CN={name}")
            self._openssl(
                *("x509", "-req", "-in", f"{name}.csr", "-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial"),
                *("-out", f"{name}.pem", "-days", "2", "-extfile", extensions.name),
            )
        return path

    def _openssl(self, *arguments: str) -> None:
        run("openssl", *arguments, cwd=self.folder)


class Node:
    """One server process. As a context manager, it runs and is ready.

    The node normally gets `config` as the file node.toml. Tests of the configuration itself pass
    `arguments` instead, which name a file of their own or none. The node then gets `config` as
    environment variables, which override any file.

    With `protocols`, the node also listens on the ports `mqtt`, `stomp`, `web_mqtt` and `web_stomp`.
    """

    def __init__(
        self,
        folder: Path,
        config: Config | None = None,
        *,
        arguments: Sequence[str | Path] | None = None,
        environment: dict[str, str] | None = None,
        protocols: bool = False,
    ) -> None:
        config = config or {}
        folder.mkdir(parents=True, exist_ok=True)
        self.folder, self.name, self.binary = folder, config.get("node.name", folder.name), WARREN
        self.amqp, self.http, self.quic = free_ports(3)
        #: The port that the other nodes dial.
        self.announced = self.quic
        self.config: Config = {
            "amqp.listen": f"{HOST}:{self.amqp}",
            "http.listen": f"{HOST}:{self.http}",
            "cluster.listen": f"{HOST}:{self.quic}",
            "cluster.shards": 1,
            **config,
        }
        if protocols:
            self.open_protocols()
        self.arguments, self.environment = arguments, dict(environment or {})
        #: A command that runs the node, such as `unshare`.
        self.within: list[str] = []
        self.process: subprocess.Popen[bytes] | None = None
        self._has_fixed_file = False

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

    def open_protocols(self) -> None:
        """Adds the four listeners for MQTT and STOMP without TLS to the configuration."""
        self.mqtt, self.stomp, self.web_mqtt, self.web_stomp = (listen(self, f"{section}.listen") for section in PROTOCOL_PORTS)

    def start(self) -> None:
        command, environment = self._prepare()
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(command, cwd=self.folder, env=isolated(environment), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def stop(self, number: int = signal.SIGTERM) -> None:
        """Sends a signal, and waits until the process has exited."""
        if self.process is not None:
            self.process.send_signal(number)
            self.process.wait(30)
            self.process = None

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def use_file(self, text: str) -> None:
        """Writes node.toml now. Later starts ignore `config`, and leave the file as it is."""
        (self.folder / "node.toml").write_text(text)
        self._has_fixed_file = True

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
        if not self._has_fixed_file:
            file.write_text(as_toml(self.config))
        return [*command, "--config", file], self.environment

    def wait_ready(self, timeout: float = TIMEOUT_S) -> None:
        def is_ready() -> bool:
            if not self.is_running():
                raise RuntimeError(f"{self.name} has exited with {self.process and self.process.returncode}:\n{self.read_log('log')[-4000:]}")
            return self.healthy()

        eventually(is_ready, timeout, f"the node in {self.folder} is ready")

    def healthy(self) -> bool:
        with contextlib.suppress(Exception):
            return self.api().request("GET", "health", timeout=5)[0] == 200
        return False

    def has_shards(self) -> bool:
        return "\nwarren_shard_groups 0\n" not in self.metrics()

    def metrics(self) -> str:
        with urllib.request.urlopen(f"http://{HOST}:{self.http}/metrics", timeout=30) as response:
            return response.read().decode()

    @property
    def log(self) -> str:
        return self.read_log("log")

    def read_log(self, name: str) -> str:
        return read_log(self.folder / name, self.process)

    def api(self, user: str = "guest", password: str = "guest") -> Api:
        return Api(self.http, user, password)

    def connect(self, user: str = "guest", password: str = "guest", vhost: str = "/") -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.ConnectionParameters(HOST, self.amqp, vhost, pika.PlainCredentials(user, password)))

    def reset_vhost(self) -> None:
        """Replaces the default virtual host with an empty one, for the next test that shares this node."""
        self.api().delete("vhosts", "/")
        self.api().put("vhosts", "/")


class Cluster(Warren):
    """The nodes node1, node2 and so on, which share `config`. As a context manager, it runs and has placed its shards.

    With `far`, the last node is reached through `relay`, which can delay and drop packets. That node is
    called "far", because the node with the greater name dials, and so all its links use the relay.
    """

    node_type = Node
    #: Whether the nodes also listen for MQTT and STOMP; see `Node`.
    protocols = False

    def __init__(self, folder: Path, size: int = 3, config: Config | None = None, *, shards: int = 12, far: bool = False, protocols: bool = False) -> None:
        from_environment().skip_on("rabbitmq", "the test configures its own nodes")
        super().__init__(folder)
        self.folder, self.shards, self.config, self.protocols = folder, shards, config or {}, protocols
        names = [f"node{number}" for number in range(1, size + 1)]
        if far:
            names[-1] = "far"
        self.nodes = [self.stranger(name, name) for name in names]
        self.relay = Relay(self.nodes[-1].quic) if far else None
        if self.relay:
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

    # --- Configuration ---

    @functools.cached_property
    def authority(self) -> Authority:
        return Authority(self.folder / "certificates")

    def stranger(self, name: str, folder: str | None = None) -> Node:
        """Returns a node that has this cluster's configuration and CA, but no peers yet."""
        directory = self.folder / (folder or f"stranger-{name}")
        config = {"node.name": name, "node.data_dir": directory / "data", "cluster.name": "own", "cluster.shards": self.shards}
        node = self.node_type(directory, config | self.credentials(name) | self.config)
        if self.protocols:
            node.open_protocols()
        return node

    def credentials(self, name: str) -> Config:
        """Issues a node's certificate for the peer links, and returns the keys that name it."""
        return tls_config(self.authority.folder / "ca.pem", self.authority.issue(name))

    def configure(self, node: Node, peers: dict[str, int] | None = None) -> None:
        """Sets a node's peers: by default, the nodes that formed the cluster."""
        node.config |= peers_config({**(self.peers if peers is None else peers), node.name: node.announced})

    def use_files(self, directory: Path) -> None:
        """Gives three nodes the sample files node1.toml to node3.toml, with only their ports and paths replaced.

        Each protocol gets consecutive ports, as in the files.
        """
        count = self.size
        sample = [Warren.amqp_base, Warren.http_base, Warren.quic_base, Warren.stream_base, *PROTOCOL_PORTS.values()]
        free = consecutive_free_ports(len(sample) * count)
        self.amqp_base, self.http_base, self.quic_base, self.stream_base, *_ = free[::count]
        ports = dict(zip((str(base + offset) for base in sample for offset in range(count)), free))
        for offset, node in enumerate(self.nodes):
            node.amqp, node.http, node.quic, _, node.mqtt, node.stomp, node.web_mqtt, node.web_stomp = free[offset::count]
            node.announced = self.peers[node.name] = node.quic
            text = (directory / f"{node.name}.toml").read_text()
            text = re.sub(rf'(?<="{HOST}:)\d+', lambda port: str(ports.get(port[0], port[0])), text)
            text = re.sub(r"(?m)^data_dir = .*$", f'data_dir = "{node.folder}/data"', text)
            node.use_file(text.replace('"certificates/', f'"{self.authority.folder}/'))

    # --- Processes ---

    def up(self) -> None:
        self.start(*self.all())

    def down(self) -> None:
        for node in self.nodes:
            with contextlib.suppress(subprocess.TimeoutExpired):
                node.stop(signal.SIGKILL)
        if self.relay:
            self.relay.close()

    def add(self, name: str) -> int:
        """Starts one more node, waits until it is ready, and returns its number."""
        node = self.stranger(name, name)
        self.configure(node)
        self.nodes.append(node)
        self.start(self.size)
        return self.size

    def start_process(self, node: int) -> None:
        self.nodes[node - 1].start()

    def kill(self, *nodes: int) -> None:
        """Kills the nodes at the same time, and waits until they have exited."""
        self.dirty = True
        victims = [self.nodes[node - 1] for node in nodes]
        for victim in victims:
            if victim.process:
                victim.process.kill()
        for victim in victims:
            victim.stop(signal.SIGKILL)

    def wait_ready(self, node: int, timeout: float = TIMEOUT_S) -> None:
        try:
            self.nodes[node - 1].wait_ready(timeout)
        except AssertionError as error:
            raise AssertionError(f"{error}{self.logs()}") from error

    def settle(self, replicas: int = 3) -> None:
        """Waits until every shard has a leader and this many replicas, and nothing moves."""

        def has_settled() -> bool:
            ring = self.api(1).get("ring")
            return not ring["moves"] and all(shard["leader"] and len(shard["replicas"] or []) == replicas for shard in ring["placements"])

        eventually(has_settled, TIMEOUT_S, "all shards have their replicas and leaders")

    # --- Addresses and state ---

    @property
    def size(self) -> int:
        return len(self.nodes)

    def amqp(self, node: int) -> tuple[str, int]:
        return HOST, self.nodes[node - 1].amqp

    def api(self, node: int, user: str = "guest", password: str = "guest") -> Api:
        return self.nodes[node - 1].api(user, password)

    def pid(self, node: int) -> int:
        process = self.nodes[node - 1].process
        assert process is not None, f"node {node} is not running"
        return process.pid

    def number_of(self, name: str) -> int:
        return [node.name for node in self.nodes].index(name) + 1

    def view(self, node: int) -> dict[str, Any]:
        """Returns the metadata group as a node sees it."""
        return self.api(node).get("cluster")

    def leader(self, node: int) -> int:
        """Returns the number of the metadata leader, as a node sees it."""
        return self.number_of(eventually(lambda: self.view(node)["leader"], 10, "a leader is known"))

    def logs(self) -> str:
        """Returns the state and the last log lines of each node that was started. CI keeps nothing else of a failure."""
        started = [node for node in self.nodes if (node.folder / "log").exists()]
        return "".join(f"\n--- {node.name} {'runs' if node.is_running() else 'has exited'}\n{node.read_log('log')[-2000:]}" for node in started)


class SharedCluster(Cluster):
    """The cluster of the `target` and `nodes` fixtures, which runs the repository's sample configuration."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.use_files(REPOSITORY / "cluster-config")

    def start_process(self, node: int) -> None:
        """Starts a node unless it runs, so that a test can clean up without knowing how far it got."""
        member = self.nodes[node - 1]
        if not member.is_running() or ended(member.process.pid):
            member.stop(signal.SIGKILL)
            member.start()


def tls_config(ca: Path, certificate: Path) -> Config:
    """Returns the keys for the peer links' TLS. `certificate` is a path without a suffix."""
    return {"tls.ca": ca, "tls.certificate": f"{certificate}.pem", "tls.key": f"{certificate}.key"}


def peers_config(ports: dict[str, int]) -> Config:
    return {"cluster.peers": [{"name": name, "address": f"{HOST}:{port}"} for name, port in ports.items()]}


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
