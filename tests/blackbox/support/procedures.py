"""Runs the manual's shell blocks on stand-in machines with real nodes.

A `Machine` is a directory and a loopback address. The manual's absolute paths are moved into that
directory, and its addresses and ports are replaced by local ones. `systemctl` and `apt-get` are shell
functions that call back into the test, which owns the node's process. Nothing needs root, so file
ownership and the unit's sandbox are not tested here.
"""

from __future__ import annotations

import contextlib
import functools
import json
import re
import shutil
import socket
import subprocess
import textwrap
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

from amqp import Connection
from launcher import TIMEOUT_S
from load import Consumer, Producer, accounts, drained
from ports import free_ports
from programs import WARREN, WARRENCTL, isolated
from targets import REPOSITORY, eventually

STAND_INS = """
set -o pipefail
call_test() { echo "$*" >&$TEST_FD && read -r <&$TEST_FD; }
systemctl() { call_test systemctl "$@"; }
apt-get() { call_test apt-get "$@"; }
chown() { test -e "${@: -1}"; }
sudo() { if [ "$1" = -u ]; then shift 2; fi; "$@"; }
# The default deadline of warrenctl is too short for a busy test machine.
warrenctl() { command warrenctl --deadline 30 "$@"; }
"""
#: Enough queues that every node leads some of them.
BACKLOGS = ["orders", *(f"backlog{number}" for number in range(11))]
BODIES = [b"%d" % number for number in range(5)]


class Package(NamedTuple):
    warren: Path
    warrenctl: Path


CURRENT = Package(WARREN, WARRENCTL)


def shell_blocks(page: str, heading: str) -> list[str]:
    """Returns the shell blocks between a heading and the next. Unpack them all, so that a new block fails the test."""
    text = (REPOSITORY / "crates/docs" / page).read_text()
    (section,) = (part for part in re.split(r"(?m)^#+ ", text) if part.startswith(f"{heading}\n"))
    return [textwrap.dedent(block) for block in re.findall(r"(?ms)^ *```sh\n(.*?)^ *```", section)]


class Machine:
    """The machine that the manual calls nodeN, with the address 10.0.0.N."""

    def __init__(self, site: Site, number: int, root: Path) -> None:
        self.site, self.root, self.host = site, root, f"127.0.0.{number}"
        self.amqp = (self.host, site.ports["5672"])
        self.process: subprocess.Popen[bytes] | None = None
        self.follower: subprocess.Popen[bytes] | None = None
        for directory in "bin", "etc/warren", "var/lib/warren", "backups":
            (root / directory).mkdir(parents=True)
        self._unpack(site.package)

    def run(self, block: str) -> str:
        """Runs a block and returns its standard output. Every command must succeed."""
        output = ""
        # `set -e` would ignore a failure on the left of `&&`.
        for command in re.sub(r"\\\n|(?<=&&)\n", " ", block).splitlines():
            result = self.shell(command)
            assert result.returncode == 0, f"{self.root.name}: `{command}` exited with {result.returncode}:\n{result.stdout}{result.stderr}"
            output += result.stdout
        return output

    def query(self, arguments: str) -> Any:
        return json.loads(self.run(f"warrenctl {arguments} -o json"))

    def shell(self, script: str) -> subprocess.CompletedProcess[str]:
        """Runs a script as if it were pasted into a terminal, where a failed command does not stop the next."""
        script = self.site.localize(re.sub(r"(?<=[\s='\"<>])/(?=\w)", "./", script))
        ours, theirs = socket.socketpair()
        environment = isolated({"WARREN_URL": f"http://{self.host}:{self.site.ports['15672']}", "TEST_FD": str(theirs.fileno())})
        environment["PATH"] = f"{self.root / 'bin'}:{environment['PATH']}"
        environment["WARREN_NODE_DATA_DIR"] = str(self.root / "var/lib/warren")
        with ThreadPoolExecutor(1) as pool, theirs:
            calls = pool.submit(self._serve, ours)
            try:
                command = ["bash", "-c", STAND_INS + script]
                result = subprocess.run(command, cwd=self.root, env=environment, pass_fds=[theirs.fileno()], input="", capture_output=True, text=True)
            finally:
                theirs.shutdown(socket.SHUT_WR)
        calls.result()
        return result

    def _serve(self, shell: socket.socket) -> None:
        with shell, shell.makefile() as calls:
            for call in calls:
                match call.split():
                    case ["systemctl", "start", "warren"] | ["systemctl", "enable", "--now", "warren"]:
                        self._start()
                    case ["systemctl", "stop", "warren"] | ["systemctl", "disable", "--now", "warren"]:
                        self._stop()
                    case ["systemctl", "restart", "warren"]:
                        self._stop()
                        self._start()
                    case ["systemctl", "enable", "--now", "warren-backup"]:
                        self._start_follower()
                    case ["systemctl", "disable", "--now", "warren-backup"]:
                        assert self.follower
                        self.follower.terminate()
                        assert self.follower.wait(TIMEOUT_S) == 0
                    case ["apt-get", "install", *_, file]:
                        self._unpack(self.site.packages[file.split("_")[1]])
                        if self.process:
                            self._stop()
                            self._start()
                    case _:
                        raise AssertionError(f"no stand-in for `{call.strip()}`")
                shell.sendall(b"\n")

    def _unpack(self, package: Package) -> None:
        for name, program in package._asdict().items():
            link = self.root / "bin" / name
            link.unlink(missing_ok=True)
            link.symlink_to(program.resolve())

    def _start(self) -> None:
        """Returns when the node reports that it has started, like a unit of `Type=notify`."""
        assert not self.process, f"{self.root.name} is already running"
        data, config = self.root / "var/lib/warren", self.root / "etc/warren/local.toml"
        data.mkdir(exist_ok=True)
        text = self.site.localize(config.with_name("warren.toml").read_text()).replace("0.0.0.0", self.host)
        config.write_text(re.sub(r'"\.?/(?=\w)', f'"{self.root}/', text))
        manager, started = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM), threading.Event()
        manager.bind("")
        environment = isolated({"NOTIFY_SOCKET": f"@{manager.getsockname()[1:].decode()}"})
        with (self.root / "log").open("ab") as log:
            command = [self.root / "bin/warren", "--config", config]
            self.process = subprocess.Popen(command, cwd=data, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        threading.Thread(target=_read_notifications, args=(manager, self.process, started), daemon=True).start()
        assert started.wait(TIMEOUT_S), f"{self.root.name} did not start:\n{Path(log.name).read_text()[-4000:]}"

    def _start_follower(self) -> None:
        """Runs the unit's command with its environment file. A shell expands the variables as systemd would."""
        unit = dict(re.findall(r"(?m)^(\w+)=(.*)$", (REPOSITORY / "cluster-config/systemd/warren-backup.service").read_text()))
        settings = self.site.localize(Path(f"{self.root}{unit['EnvironmentFile']}").read_text()).replace("=/", f"={self.root}/")
        environment = isolated(dict(line.split("=", 1) for line in settings.splitlines()))
        with (self.root / "follower.log").open("ab") as log:
            command = ["sh", "-c", f"exec {self.root}{unit['ExecStart'].removeprefix('/usr')} --deadline 30"]
            self.follower = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _stop(self) -> None:
        assert self.process and self.process.poll() is None, f"{self.root.name} is not running"
        self.process.terminate()
        assert self.process.wait(TIMEOUT_S) == 0
        self.process = None

    def power_off(self) -> None:
        for process in filter(None, (self.process, self.follower)):
            process.kill()
            process.wait()
        self.process = self.follower = None


def _read_notifications(manager: socket.socket, node: subprocess.Popen[bytes], started: threading.Event) -> None:
    manager.settimeout(1)
    with manager:
        while node.poll() is None:
            with contextlib.suppress(TimeoutError):
                if b"READY=1" in manager.recv(4096):
                    started.set()


class Site:
    """A test's machines by number. New ones have `package` installed."""

    def __init__(self, folder: Path, package: Package) -> None:
        self.folder, self.package = folder, package
        #: What `apt-get` installs, by the version in the file's name.
        self.packages: dict[str, Package] = {}
        self.ports = dict(zip(("5672", "15672", "7671"), free_ports(3)))
        self.machines: dict[int, Machine] = {}

    def new_machine(self, number: int) -> Machine:
        """Returns an empty machine, which takes the place of any earlier one with this number."""
        root = self.folder / f"node{number}"
        if number in self.machines:
            self.machines[number].power_off()
            root = root.with_suffix(".replacement")
        self.machines[number] = Machine(self, number, root)
        return self.machines[number]

    def run_on_all(self, block: str) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(functools.partial(Machine.run, block=block), self.machines.values()))

    def localize(self, text: str) -> str:
        return re.sub(r"(?<=:)\d+\b", lambda port: str(self.ports.get(port[0], port[0])), text.replace("10.0.0.", "127.0.0."))


@contextlib.contextmanager
def three_machines(folder: Path, package: Package = CURRENT) -> Iterator[Site]:
    """Yields a cluster from `warrenctl cluster new`, with backlogs in the virtual host `shop`. Machine 1 has the CA."""
    site = Site(folder, package)
    try:
        first, *_ = [site.new_machine(number) for number in (1, 2, 3)]
        first.run("warrenctl cluster new --nodes node1=10.0.0.1,node2=10.0.0.2,node3=10.0.0.3")
        for number, machine in site.machines.items():
            shutil.copytree(first.root / f"warren-cluster/node{number}", machine.root / "etc/warren", dirs_exist_ok=True)
        site.run_on_all("systemctl start warren\nwarrenctl cluster await-ready --nodes 3")
        first.run("warrenctl add_vhost shop\nwarrenctl set_permissions -p shop guest '.*' '.*' '.*'")
        with Connection(first.amqp, vhost="shop", timeout=TIMEOUT_S) as connection:
            channel = connection.channel()
            channel.confirm_select()
            for queue in BACKLOGS:
                channel.queue_declare(queue, durable=True)
                assert all(channel.routed("", queue, body) for body in BODIES)
        yield site
    finally:
        for machine in site.machines.values():
            machine.power_off()


def consume_backlogs(machine: Machine, queues: list[str] = BACKLOGS) -> None:
    """Empties the queues, and checks that each had its whole backlog in order."""
    with Connection(machine.amqp, vhost="shop", timeout=TIMEOUT_S) as connection:
        channel = connection.channel()
        assert {queue: channel.bodies(queue) for queue in queues} == dict.fromkeys(queues, BODIES)


@contextlib.contextmanager
def traffic(site: Site, stopping: Machine | None = None) -> Iterator[None]:
    """Publishes and consumes through every running node, and checks that service continues.

    No confirmed message may be lost. Only the clients of `stopping` may be disconnected or get a nack.
    """
    machines = [machine for machine in site.machines.values() if machine.process]
    others = [machine for machine in machines if machine is not stopping]
    queues = [f"traffic{number}" for number in range(len(machines))]
    with Connection(others[0].amqp, timeout=TIMEOUT_S) as connection:
        for queue in queues:
            connection.channel().queue_declare(queue, durable=True)
    producers = [Producer(machine.amqp, queue, pause_s=0.02, prefix=f"{queue}-") for machine, queue in zip(machines, queues)]
    consumers = [Consumer(machine.amqp, queue) for machine in machines for queue in queues]
    addresses = [machine.amqp for machine in others]
    served = [producer for producer in producers if producer.address in addresses]

    def await_confirms(clients: list[Producer]) -> None:
        counts = [len(client.confirmed) for client in clients]
        eventually(lambda: all(len(client.confirmed) > count + 10 for client, count in zip(clients, counts)), TIMEOUT_S, "publishes are confirmed")

    for client in *producers, *consumers:
        client.start()
    try:
        await_confirms(producers)
        yield
        await_confirms(served)
        drained(producers, consumers)
    finally:
        for client in *producers, *consumers:
            client.over.set()
    accounts(producers, consumers, lived=False)
    assert all(client.connections == 1 for client in (*producers, *consumers) if client.address in addresses), "a client of another node was disconnected"
    assert not any(producer.nacked or producer.returned for producer in served), "a publish through another node was refused"
    with Connection(others[0].amqp, timeout=TIMEOUT_S) as connection:
        for queue in queues:
            connection.channel().queue_delete(queue)


def restart_under_traffic(machine: Machine, block: str) -> None:
    """Runs a block that must restart the node, but only if the preceding check passes."""
    process = machine.process
    machine.shell(f"warrenctl() {{ return 69; }}\n{block}")
    assert machine.process is process, "the node was stopped after a failed check"
    with traffic(machine.site, stopping=machine):
        machine.run(block)
    assert machine.process not in (None, process), "the node was not restarted"
