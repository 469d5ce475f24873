"""`warren --dev`, its page in the manual and the example fixture, and the error for a port that is in use."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pika
import pytest

import transcript
from launcher import Node
from ports import free_ports
from programs import WARREN, WARRENCTL, XTASK, isolated, run
from small_disks import MIB, small_disk
from stream_client import StreamClient
from targets import HOST, REPOSITORY, Api, eventually

DOCS = REPOSITORY / "crates/docs"
EXPORTS = Path(__file__).with_name("exports")
#: Other tests need the default ports, so a node takes them only in a network of its own.
FREE_PORTS = ["--set", f"amqp.listen={HOST}:0"]
PRIVATE_NETWORK = [
    *("unshare", "--user", "--map-current-user", "--keep-caps", "--net", "--"),
    *("sh", "-c", 'ip link set lo up && exec "$@"', "sh"),
]
SHOP = "routing_tests:\n  - {exchange: '', routing_key: billing, queues: [billing]}\nqueues:\n  - {name: billing, durable: yes}\n"


class DevNode:
    """A `warren --dev` process, and the URLs that it has printed."""

    def __init__(self, process: subprocess.Popen[str], log: Path) -> None:
        self.process, self.log = process, log
        self.urls: dict[str, str] = {}

    def wait_ready(self) -> DevNode:
        while "http" not in self.urls:
            line = self.process.stdout.readline()
            assert line, self.log.read_text()
            scheme = urlsplit(line).scheme
            # A WebSocket's URL follows that of its protocol.
            self.urls[f"web-{list(self.urls)[-1]}" if scheme == "ws" else scheme] = line.strip()
        return self

    def port(self, scheme: str) -> int:
        return urlsplit(self.urls[scheme]).port

    def api(self) -> Api:
        return Api(self.port("http"))

    def connect(self) -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.URLParameters(self.urls["amqp"]))

    def publish(self, count: int = 1, body: bytes = b"hello") -> int:
        """Publishes to a durable queue with confirms, and returns the queue's length."""
        with self.connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("probe", durable=True)
            for _ in range(count):
                channel.basic_publish("", "probe", body, mandatory=True)
            return channel.queue_declare("probe", passive=True).method.message_count

    def queues(self) -> set[tuple[str, str]]:
        return {(queue["vhost"], queue["name"]) for queue in self.api().get("definitions")["queues"]}

    def stop(self, number: int = signal.SIGTERM) -> int:
        self.process.send_signal(number)
        return self.process.wait()


Launch = Callable[..., DevNode]


@pytest.fixture
def temporary(tmp_path: Path) -> Path:
    """The nodes' TMPDIR."""
    (tmp_path / "temporary").mkdir()
    return tmp_path / "temporary"


@pytest.fixture
def launch(tmp_path: Path, temporary: Path) -> Iterator[Launch]:
    """Starts a node without waiting for it, and kills it after the test."""
    processes: list[subprocess.Popen[str]] = []

    def launch(*arguments: str | Path, environment: dict[str, str] | None = None, within: Sequence[str] = (), **streams: Any) -> DevNode:
        log = tmp_path / f"node{len(processes)}.log"
        command = [*within, WARREN, "--dev", *([] if within else FREE_PORTS), *arguments]
        with log.open("w") as stderr:
            streams = {"stdout": subprocess.PIPE, "stderr": stderr, **streams}
            variables = isolated({"TMPDIR": str(temporary), **(environment or {})})
            processes.append(subprocess.Popen(command, cwd=tmp_path, env=variables, text=True, **streams))
        return DevNode(processes[-1], log)

    yield launch
    for process in processes:
        with process:
            process.kill()


@pytest.fixture
def private_network() -> Iterator[list[str]]:
    """A command that runs its arguments in a network in which all ports are free."""
    with subprocess.Popen([*PRIVATE_NETWORK, "sh", "-c", "echo up && exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        if holder.stdout.readline() != b"up\n":
            pytest.skip("this user may not create a network namespace")
        yield ["nsenter", f"--target={holder.pid}", "--user", "--net", "--preserve-credentials", "--"]


@contextlib.contextmanager
def closed_pipe() -> Iterator[int]:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb"):
        yield writer


def failure(node: DevNode, status: int) -> str:
    """Checks that the node exits without printing a URL, and returns its standard error."""
    assert node.process.stdout.readline() == ""
    assert node.process.wait() == status, node.log.read_text()
    return node.log.read_text()


def bound_addresses(pid: int) -> set[str]:
    """Returns the local IP addresses of a process's TCP and UDP sockets, as the kernel writes them."""
    sockets = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            sockets.add(os.readlink(descriptor))
    tables = [table for name in ("tcp", "udp", "tcp6", "udp6") if (table := Path(f"/proc/{pid}/net/{name}")).exists()]
    rows = [line.split() for table in tables for line in table.read_text().splitlines()[1:]]
    return {row[1].partition(":")[0] for row in rows if f"socket:[{row[9]}]" in sockets}


def test_every_url_works_as_soon_as_it_is_printed(launch: Launch) -> None:
    node = launch("--set", "log.level=info").wait_ready()
    assert node.publish() == 1
    stream = StreamClient((HOST, node.port("rabbitmq-stream")))
    assert stream.advertised["advertised_port"] == str(node.port("rabbitmq-stream"))
    stream.drop()
    listeners = {row["protocol"]: row["port"] for row in node.api().get("overview")["listeners"]}
    assert [listeners[name] for name in ("amqp", "stream", "http")] == [node.port(scheme) for scheme in ("amqp", "rabbitmq-stream", "http")]
    assert "probe" in run(WARRENCTL, "--deadline", "30", "--url", node.urls["http"], "queue", "list").stdout
    assert node.stop() == 0
    assert node.process.stdout.read() == ""
    assert list(node.urls) == ["amqp", "rabbitmq-stream", "mqtt", "web-mqtt", "stomp", "web-stomp", "http"]
    assert [listeners[name] for name in ("mqtt", "http/web-mqtt", "stomp", "http/web-stomp")] == [node.port(name) for name in list(node.urls)[2:6]]
    assert "listening" in node.log.read_text()


def test_one_of_ten_simultaneous_nodes_gets_the_default_ports(launch: Launch, private_network: list[str], temporary: Path) -> None:
    nodes = [launch(within=private_network) for _ in range(10)]
    ports = [[node.wait_ready().port(scheme) for scheme in ("amqp", "rabbitmq-stream", "http")] for node in nodes]
    assert [5672, 5552, 15672] in ports
    assert len({port for own in ports for port in own}) == 30
    assert len(list(temporary.iterdir())) == 10
    for node in nodes:
        # This would fail if two URLs led to one node.
        ctl = [*private_network, WARRENCTL, "--deadline", "30", "--url", node.urls["http"]]
        run(*ctl, "queue", "declare", "mine", "--argument", f"x-max-length={node.port('http')}")
    assert [node.stop() for node in nodes] == [0] * 10
    assert not list(temporary.iterdir())


def test_busy_mqtt_port_moves_only_that_listener(launch: Launch, private_network: list[str]) -> None:
    launch("--set", f"amqp.listen={HOST}:0", "--set", f"mqtt.listen={HOST}:1883", within=private_network).wait_ready()
    node = launch(within=private_network).wait_ready()
    assert [node.port(name) for name in ("amqp", "web-mqtt", "stomp", "web-stomp", "http")] == [5672, 15685, 61613, 15695, 15672]
    assert node.port("mqtt") != 1883 and "mqtt.listen" in node.log.read_text()


def test_local_cluster_starts_without_a_listener_whose_port_is_busy(launch: Launch, private_network: list[str], tmp_path: Path) -> None:
    launch("--set", f"amqp.listen={HOST}:0", "--set", f"mqtt.listen={HOST}:1883", within=private_network).wait_ready()

    def xtask(*arguments: str) -> str:
        command = [*private_network, XTASK, "cluster", *arguments, "--data-dir", tmp_path / "cluster"]
        result = subprocess.run(command, cwd=REPOSITORY, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180)
        assert result.returncode == 0, result
        return result.stdout

    try:
        assert "node1 starts without mqtt.listen" in xtask("--no-build", "--nodes", "1", "--detach")
        listeners = run(*private_network, WARRENCTL, "--deadline", "30", "listeners").stdout
    finally:
        xtask("down")
    assert "port: 1883," not in listeners and all(f"port: {port}," in listeners for port in (61613, 15685, 15695))


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP], ids=lambda number: number.name)
def test_signal_removes_the_data_although_a_client_ignores_the_close(launch: Launch, temporary: Path, number: int) -> None:
    # The tests themselves may run under nohup.
    node = launch(*FREE_PORTS, within=["env", "--default-signal=HUP"]).wait_ready()
    node.publish()
    (directory,) = temporary.iterdir()
    assert directory.stat().st_mode & 0o777 == 0o700
    assert not list(directory.rglob("reserve*"))
    idle = node.connect()
    assert node.stop(number) == 0
    assert not list(temporary.iterdir())
    assert node.log.read_text() == ""
    with pytest.raises(pika.exceptions.AMQPConnectionError):
        idle.channel()


def test_node_under_nohup_ignores_a_hangup(launch: Launch) -> None:
    node = launch(*FREE_PORTS, within=["nohup"]).wait_ready()
    node.process.send_signal(signal.SIGHUP)
    status = dict(line.split(":", 1) for line in Path(f"/proc/{node.process.pid}/status").read_text().splitlines())
    assert int(status["SigIgn"], 16) & 1 << signal.SIGHUP - 1
    assert node.publish() == 1
    assert node.stop() == 0


def test_next_node_removes_only_the_data_of_killed_nodes(launch: Launch, temporary: Path, tmp_path: Path) -> None:
    running = launch().wait_ready()
    running.publish()
    (tmp_path / "linked/data").mkdir(parents=True)
    (tmp_path / "linked/owner.lock").touch()
    (temporary / "warren-dev-symlink12345").symlink_to(tmp_path / "linked")
    (temporary / "warren-dev-without_lock/data").mkdir(parents=True)
    kept = set(temporary.iterdir())
    launch().wait_ready().stop(signal.SIGKILL)
    assert len(set(temporary.iterdir()) - kept) == 1
    assert launch().wait_ready().stop() == 0
    assert set(temporary.iterdir()) == kept
    assert (tmp_path / "linked/data").exists()
    assert running.publish() == 2


def test_surrounding_deployment_has_no_effect(launch: Launch, tmp_path: Path) -> None:
    for name in ("warren.toml", "rabbitmq.conf"):
        (tmp_path / name).write_text("this is not valid")
    (tmp_path / "warren-data").mkdir()
    (tmp_path / "warren-data/node-name").write_text("installed\n")
    environment = {
        "WARREN_CONFIG": "warren.toml",
        "WARREN_NODE_DATA_DIR": "warren-data",
        "WARREN_HTTP_LISTEN": "127.0.0.2:0",
        "WARREN_CLUSTER_PEERS": "not a peer",
        "WARREN_DEFINITIONS_FILE": "missing.json",
        "WARREN_AUDIT_FILE": "warren-data/audit.log",
        "RABBITMQ_CONFIG_FILE": "rabbitmq.conf",
        "RABBITMQ_DEFAULT_PASS": "secret",
    }
    node = launch(environment=environment).wait_ready()
    assert node.publish() == 1
    assert [row["name"] for row in node.api().get("nodes")] == ["dev"]
    assert bound_addresses(node.process.pid) == {socket.inet_aton(HOST)[:: -1 if sys.byteorder == "little" else 1].hex().upper()}
    assert [path.name for path in (tmp_path / "warren-data").iterdir()] == ["node-name"]
    log = node.log.read_text()
    assert all(name in log for name in environment) and "secret" not in log


def test_settings_apply_and_appear_in_the_urls(launch: Launch) -> None:
    (port,) = free_ports(1)
    settings = [f"amqp.listen={HOST}:{port}", "default.user=a@b", "default.password=p:/=%", "default.vhost=my shop", "limits.message_bytes_max=1kB"]
    node = launch(*(f"--set={setting}" for setting in settings)).wait_ready()
    assert node.urls["amqp"] == f"amqp://a%40b:p%3A%2F%3D%25@{HOST}:{port}/my%20shop"
    assert node.publish() == 1
    with pytest.raises(pika.exceptions.ChannelClosedByBroker):
        node.publish(body=bytes(1001))


@pytest.mark.parametrize(
    ("arguments", "status", "message"),
    [
        (["--config", "warren.toml"], 2, "--dev cannot be used with --config"),
        (["--data-dir", "data"], 2, "--dev cannot be used with --data-dir"),
        (["--check"], 2, "--dev cannot be used with --check"),
        (["export", "out"], 2, "--dev cannot be used with a subcommand"),
        (["--set", "log.level="], 2, "expected a key and a value"),
        (["--set", "node.data_dir=data"], 78, "--set: node.data_dir: --dev accepts only"),
        (["--set", "cluster.peers=dev=127.0.0.1:1"], 78, "--set: cluster.peers: --dev accepts only"),
        (["--set", "limits.login_failures_per_minute=1"], 78, "--dev does not delay logins"),
        (["--set", "http.listen=0.0.0.0:0"], 78, "--set: http.listen: --dev needs one loopback address"),
        (["--set", "limits.chanel_max=1"], 78, "--set: limits.chanel_max: unknown key"),
        (["--set", "log.level=loud"], 78, "--set: log.level: unknown variant"),
        (["--set", "cluster.shards=0"], 78, "--set: cluster.shards = 0: must be in the range"),
    ],
)
def test_unsuitable_option_is_refused(launch: Launch, temporary: Path, arguments: list[str], status: int, message: str) -> None:
    assert message in failure(launch(*arguments), status)
    assert not list(temporary.iterdir())


@pytest.mark.parametrize(("option", "value"), [("--definitions", "shop.yaml"), ("--set", "log.level=info")])
def test_option_of_dev_is_refused_without_it(tmp_path: Path, option: str, value: str) -> None:
    assert f"{option} requires --dev" in run(WARREN, "--check", option, value, cwd=tmp_path, status=2).stderr


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("shop.yaml", SHOP.encode()),
        ("shop.YML", f"---\n{SHOP}".replace("\n", "\r\n").encode("utf-8-sig")),
        ("shop", SHOP.encode("utf-16")),
        ("shop.json", '{"queues": [\r\n{"name": "billing", "vhost": "/", "durable": true}]}'.encode("utf-8-sig")),
    ],
    ids=["yaml", "yaml from windows", "utf-16 without extension", "json from windows"],
)
def test_definitions_are_loaded_before_the_urls_appear(launch: Launch, tmp_path: Path, name: str, content: bytes) -> None:
    (tmp_path / name).write_bytes(content)
    node = launch("--definitions", name).wait_ready()
    with node.connect() as connection:
        connection.channel().queue_declare("billing", passive=True)
    assert node.log.read_text() == ""


@pytest.mark.parametrize("name", ["rabbitmq-3.10.8.json", "rabbitmq-3.10.8-vhost.json", "rabbitmq-4.3.json"])
def test_guest_reaches_every_queue_of_a_rabbitmq_export(launch: Launch, name: str) -> None:
    queues = {(queue.get("vhost", "/"), queue["name"]) for queue in json.loads((EXPORTS / name).read_text())["queues"]}
    node = launch("--definitions", EXPORTS / name).wait_ready()
    assert node.queues() == queues
    for vhost, queue in queues:
        with pika.BlockingConnection(pika.ConnectionParameters(HOST, node.port("amqp"), vhost)) as connection:
            connection.channel().queue_declare(queue, passive=True)
    assert node.publish() == 1


def test_other_password_for_guest_is_refused_with_remedies_that_work(launch: Launch, tmp_path: Path) -> None:
    (tmp_path / "users.yaml").write_text("users: [{name: guest, password: changed, tags: [administrator]}]")
    error = failure(launch("--definitions", "users.yaml"), 78)
    for key, value in (("default.password", "changed"), ("default.user", "dev")):
        assert f"--set {key}=" in error
        assert launch("--definitions", "users.yaml", "--set", f"{key}={value}").wait_ready().publish() == 1


def test_restricted_guest_keeps_its_permissions_and_causes_a_warning(launch: Launch, tmp_path: Path) -> None:
    (tmp_path / "users.yaml").write_text("vhosts: [{name: /}]\npermissions: [{user: guest, vhost: /, configure: '^$', write: .*, read: .*}]")
    node = launch("--definitions", "users.yaml").wait_ready()
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="403"):
        node.publish()
    assert node.stop() == 0
    assert "the definitions restrict the user" in node.log.read_text()


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("missing.json", None, "No such file"),
        ("empty.yaml", "", "has no lists"),
        ("cut.json", '{"queues": [\n{"na', "line 2"),
        ("merged.json", '{"queues": [{"name": "a"}],\n"queues": [{"name": "b"}]}', "line 2"),
        ("cut.yaml", "queues:\n- {name: a", "line 2"),
        ("other.yaml", "services: {broker: {}}", "not a definitions file"),
        ("refused.yaml", "exchanges: [{name: orders, type: tpoic}]", "tpoic"),
        ("unplaced.yaml", "vhosts: [{name: shop}]\nqueues: [{name: billing}]", "vhost"),
    ],
)
def test_unusable_definitions_end_the_node(launch: Launch, tmp_path: Path, temporary: Path, name: str, text: str | None, message: str) -> None:
    if text is not None:
        (tmp_path / name).write_text(text)
    error = failure(launch("--definitions", name), 78)
    assert name in error and message in error
    assert not list(temporary.iterdir())


def test_closed_pipes_do_no_harm(launch: Launch, temporary: Path) -> None:
    (port,) = free_ports(1)
    with closed_pipe() as pipe:
        assert launch("--set", "log.level=loud", stderr=pipe).process.wait() == 78
        without_log = launch("--set", "log.level=info", stderr=pipe).wait_ready()
        without_urls = launch("--set", f"amqp.listen={HOST}:{port}", stdout=pipe)
    without_urls.urls["amqp"] = f"amqp://{HOST}:{port}/%2F"
    eventually(lambda: "failed to print" in without_urls.log.read_text(), 60, "the node has tried to print its URLs")
    for node in (without_log, without_urls):
        assert node.publish() == 1
        assert node.stop() == 0
    assert not list(temporary.iterdir())


def test_small_tmpfs_blocks_no_publisher(launch: Launch, tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", 32 * MIB) as disk:
        nodes = [launch(environment={"TMPDIR": str(disk)}).wait_ready() for _ in range(2)]
        for node in nodes:
            assert node.publish(20, bytes(MIB // 4)) == 20
        assert [node.stop() for node in nodes] == [0, 0]


@pytest.mark.parametrize("size", [None, 4096], ids=["missing", "full"])
def test_unusable_temporary_directory_ends_the_node(launch: Launch, tmp_path: Path, size: int | None) -> None:
    with small_disk(tmp_path / "disk", size) if size else contextlib.nullcontext(tmp_path / "missing") as disk:
        assert "set TMPDIR" in failure(launch(environment={"TMPDIR": str(disk)}), 69)
        assert not list(disk.glob("*"))


def test_chosen_port_is_not_replaced_by_a_free_one(launch: Launch) -> None:
    with socket.create_server((HOST, 0)) as other:
        assert "set http.listen to another port" in failure(launch("--set", f"http.listen={HOST}:{other.getsockname()[1]}"), 69)


@pytest.mark.parametrize("key", ["amqp.listen", "http.listen", "stream.listen", "metrics.listen", "cluster.listen", "cluster.first_thread_port"])
def test_port_clash_of_any_node_names_the_key(tmp_path: Path, key: str) -> None:
    (port,) = free_ports(1)
    with socket.socket(type=socket.SOCK_DGRAM if key.startswith("cluster.") else socket.SOCK_STREAM) as other:
        other.bind((HOST, port))
        node = Node(tmp_path / "node", {key: f"{HOST}:{port}" if key.endswith("listen") else port})
        last_line = node.run(status=69).stderr.splitlines()[-1]
    assert f"{HOST}:{port}" in last_line and f"set {key} to another port" in last_line


def test_manual_page_prints_the_documented_output(launch: Launch, private_network: list[str], tmp_path: Path, temporary: Path) -> None:
    page = DOCS / "start/development.md"
    (tmp_path / "bin").mkdir()
    for name, program in (("warren", WARREN), ("warrenctl", WARRENCTL)):
        (tmp_path / "bin" / name).symlink_to(program.resolve())
    environment = {"PATH": f"{tmp_path / 'bin'}:{os.environ['PATH']}", "TMPDIR": str(temporary)}
    transcript.check([page], "trap 'kill $(jobs -p) 2>/dev/null' EXIT", environment, private_network)
    assert "\n".join(["```text", *launch(within=private_network).wait_ready().urls.values(), "```"]) in page.read_text()


def test_example_fixture_gives_each_test_its_own_node(temporary: Path) -> None:
    command = [sys.executable, "-B", "-m", "pytest", "-p", "no:cacheprovider", DOCS / "examples/python/pytest_fixture"]
    environment = {"WARREN_BIN": str(WARREN.resolve()), "TMPDIR": str(temporary), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    assert "2 passed" in run(*command, environment=environment).stdout
    assert not list(temporary.glob("warren-dev-*"))
