"""Adapts support/launcher.py for the tests of administration: TLS for clients, certificates made by openssl, nodes that a test may stop.

The tests speak HTTP and AMQP with the standard library and pika, as tools do that know nothing of Warren.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import os
import signal
import ssl
import subprocess
import tomllib
from pathlib import Path
from typing import Any, Callable, Iterator
from urllib.parse import quote, urlencode

import pika
import pytest
from launcher import Cluster, Config, Node, listen, tls_config
from programs import WARRENCTL
from targets import HOST, eventually, send_signal


def openssl(*arguments: str, cwd: Path) -> None:
    result = subprocess.run(["openssl", *arguments], cwd=cwd, capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, f"openssl {' '.join(arguments)}: {result.stderr}"


class Certificates:
    """CAs and certificates in PEM files of one directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        directory.mkdir()

    def path(self, name: str) -> Path:
        return self.directory / name

    def authority(self, name: str) -> None:
        """`NAME.pem` and `NAME.key`, which may sign."""
        openssl("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "30", "-subj", f"/CN={name}",
                "-keyout", f"{name}.key", "-out", f"{name}.pem", "-addext", "keyUsage=critical,keyCertSign,cRLSign", cwd=self.directory)

    def issue(self, name: str, subject: str, authority: str, names: list[str], days: int = 30) -> None:
        """`NAME.pem` and `NAME.key`, signed by an authority, for both ends of a connection."""
        (self.directory / "extensions").write_text(
            "basicConstraints=CA:FALSE\nkeyUsage=digitalSignature\nextendedKeyUsage=serverAuth,clientAuth\n"
            + (f"subjectAltName={','.join(names)}\n" if names else ""))
        openssl("req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", subject,
                "-keyout", f"{name}.key", "-out", f"{name}.csr", cwd=self.directory)
        openssl("x509", "-req", "-in", f"{name}.csr", "-CA", f"{authority}.pem", "-CAkey", f"{authority}.key", "-days", str(days),
                "-extfile", "extensions", "-out", f"{name}.pem", cwd=self.directory)


class Answer:
    """What a node answers over HTTP."""

    def __init__(self, status: int, headers: Any, body: bytes) -> None:
        self.status, self.headers, self.body = status, headers, body

    @property
    def json(self) -> Any:
        return json.loads(self.body)


class AdminNode(Node):
    """One process, its addresses, and its API as one user. It inherits the test's environment."""

    cluster: AdminCluster

    def __init__(self, folder: Path, config: Config) -> None:
        super().__init__(folder, config)
        self.number, self.links = int(self.name.removeprefix("node")), self.quic
        self.amqps, self.https = listen(self, "amqp.tls_listen"), listen(self, "http.tls_listen")

    # --- the process ---

    def start(self) -> None:
        limits = tomllib.loads(self.cluster.limits or "login_failures_per_minute = 0")
        self.config = {key: value for key, value in self.config.items() if not key.startswith("limits.")}
        self.config |= {f"limits.{key}": value for key, value in limits.items()}
        self.environment = dict(os.environ)
        super().start()

    ready = Node.wait_ready

    def log(self) -> str:
        return self.read_log("log")

    def signal(self, number: int) -> None:
        if self.is_running():
            send_signal(self.process.pid, number)

    def kill(self) -> None:
        super().stop(signal.SIGKILL)

    def stop(self) -> None:
        self.signal(signal.SIGCONT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            super().stop()
        self.kill()

    # --- its API ---

    def ask(self, method: str, path: str, body: Any = None, user: str | None = "guest", password: str = "guest",
            headers: dict[str, str] | None = None, timeout: float = 30.0, query: dict[str, str] | None = None) -> Answer:
        """`path` is what follows `/api/`, already encoded; `user=None` sends no login."""
        sent = dict(headers or {})
        if user is not None:
            sent["Authorization"] = "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
        data = body if isinstance(body, (bytes, type(None))) else json.dumps(body).encode()
        connection = http.client.HTTPConnection(HOST, self.http, timeout=timeout)
        try:
            target = path if path.startswith("/") else f"/api/{path}"
            connection.request(method, target + (f"?{urlencode(query)}" if query else ""), data, sent)
            answer = connection.getresponse()
            return Answer(answer.status, answer.headers, answer.read())
        finally:
            connection.close()

    def get(self, path: str, **options: Any) -> Answer:
        return self.ask("GET", path, **options)

    def put(self, path: str, body: Any, **options: Any) -> int:
        return self.ask("PUT", path, body, **options).status

    def delete(self, path: str, **options: Any) -> int:
        return self.ask("DELETE", path, **options).status

    # --- AMQP ---

    def connect(self, user: str = "guest", password: str = "guest", vhost: str = "/", **options: Any) -> pika.BlockingConnection:
        credentials = pika.PlainCredentials(user, password)
        connection = pika.BlockingConnection(pika.ConnectionParameters(HOST, self.amqp, vhost, credentials, **options))
        self.cluster.connections.append(connection)
        return connection


class AdminCluster(Cluster):
    """Three nodes, or another number of them. `limits` is the text of that section, and takes effect at a node's next start."""

    node_type, ctl = AdminNode, WARRENCTL

    def __init__(self, directory: Path, limits: str = "", count: int = 3) -> None:
        directory.mkdir(exist_ok=True)
        self.limits = limits
        self.connections: list[pika.BlockingConnection] = []
        self.certificates = Certificates(directory / "certificates")
        self.certificates.authority("links")
        self.certificates.authority("clients")
        self.certificates.issue("server", "/O=Warren/CN=server", "clients", ["DNS:localhost", f"IP:{HOST}"])
        files = {"certificate": "server.pem", "key": "server.key", "ca": "clients.pem"}
        config = {f"client_tls.{key}": self.certificates.path(file) for key, file in files.items()}
        super().__init__(directory, count, config | {"client_tls.login_from": "common_name", "cluster.name": "admin", "http.metrics_objects_max": 5})
        for node in self.nodes:
            node.cluster = self

    def credentials(self, name: str) -> Config:
        self.certificates.issue(name, f"/CN={name}", "links", ["DNS:warren-node", f"DNS:{name}"])
        return tls_config(self.certificates.path("links.pem"), self.certificates.path(name))

    def __getitem__(self, number: int) -> AdminNode:
        """A node by its number, from 1."""
        return self.nodes[number - 1]

    def start(self) -> None:
        super().start(*self.all())
        self.wait_for_leaders()

    def heal(self) -> None:
        """Brings back what a test has stopped."""
        for node in self.nodes:
            node.signal(signal.SIGCONT)
            if not node.is_running():
                node.start()
        for node in self.nodes:
            node.ready()
        eventually(lambda: all(n["running"] for n in self[1].get("nodes").json), 20, "all nodes run")
        self.wait_for_leaders()

    def close_connections(self) -> None:
        """Those that the test has opened. A node that it has stopped goes on first: a connection waits for minutes until its close is answered."""
        for node in self.nodes:
            node.signal(signal.SIGCONT)
        for connection in self.connections:
            with contextlib.suppress(Exception):
                connection.close()
        self.connections.clear()

    def stop(self) -> None:
        self.close_connections()
        for node in self.nodes:
            node.stop()

    # --- the command line ---

    def run(self, *arguments: str, node: int = 1, check: bool = True, text: str | None = None,
            environment: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        """warrenctl against a node, as guest unless the arguments say otherwise."""
        env = {key: value for key, value in os.environ.items() if not key.startswith("WARREN_")}
        env["WARREN_URL"] = f"http://{HOST}:{self[node].http}"
        env.update(environment or {})
        # Longer than any test lets it wait, so that it can say what it has waited for.
        result = subprocess.run([str(self.ctl), *arguments], env=env, input=text if text is not None else "", capture_output=True, text=True, timeout=90)
        if check:
            assert result.returncode == 0, f"warrenctl {' '.join(arguments)} ended with {result.returncode}: {result.stderr}{result.stdout}{self.logs()}"
        return result

    def client_context(self, certificate: str | None = None, version: ssl.TLSVersion | None = None) -> ssl.SSLContext:
        """What a client needs to trust the nodes, with a certificate of its own or none."""
        context = ssl.create_default_context(cafile=str(self.certificates.path("clients.pem")))
        if certificate:
            context.load_cert_chain(self.certificates.path(f"{certificate}.pem"), self.certificates.path(f"{certificate}.key"))
        if version:
            context.minimum_version = context.maximum_version = version
        return context


@pytest.fixture(scope="session")
def admin_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AdminCluster]:
    cluster = AdminCluster(tmp_path_factory.mktemp("admin"))
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def cluster(admin_cluster: AdminCluster) -> Iterator[AdminCluster]:
    """The cluster, whole at each test's start, without connections of earlier tests."""
    yield admin_cluster
    admin_cluster.close_connections()
    admin_cluster.heal()


@pytest.fixture
def new_cluster(tmp_path: Path) -> Callable[..., AdminCluster]:
    """Makes a cluster of so many nodes, not started, that the test stops itself."""
    return lambda count, limits="": AdminCluster(tmp_path / "cluster", limits, count)


@pytest.fixture
def segment() -> Callable[[str], str]:
    """A name as one part of a path."""
    return lambda name: quote(name, safe="")


@pytest.fixture(name="eventually")
def _eventually() -> Callable[..., Any]:
    """`targets.eventually` with the description before the timeout, for checks that use pika."""
    return lambda check, what, timeout=20.0: eventually(check, timeout, what, retried=(pika.exceptions.AMQPError,))
