"""Fixtures of the black-box tests: the cluster, and for each test a virtual host of its own with connections to any node.

Every test with the `nodes` fixture runs twice: "one" sends all operations to node 1, "spread" sends each to the node that the scenario
names. Tests share the cluster and nothing else, so they run in any order.

`--restarts` runs the tests that are fit for it once more in another way: operations are spread over two nodes while the third is restarted again
and again, each node in its turn (see `restarts`). Not fit are those marked slow, which restart nodes or measure by themselves, and those marked `calm`, with the reason.

`--as-written` gives the scenarios that are cut short for CI their full sizes and durations (see `as_written`).

`--suite`, `--subset` and `--part` select tests; `suites.py` defines them.
"""

from __future__ import annotations

import contextlib
import itertools
import re
import secrets
from pathlib import Path
from typing import Any, Iterator

import pytest

import targets
from amqp import Channel, Connection
from launcher import SharedCluster
from restarts import Restarts
from suites import PARTS, SUBSETS, SUITES, is_outside_core, part_of, subset_of, suite_of
from targets import Api, ApiError, Target, eventually

_count = itertools.count(1)
_restarted = pytest.StashKey[int]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--restarts", action="store_true", help="restart nodes one after the other while the tests that are fit for it run")
    parser.addoption("--as-written", action="store_true", help="run the scenarios at their full sizes and durations")
    parser.addoption("--part", choices=PARTS, help="only the tests of this part")
    parser.addoption("--subset", choices=SUBSETS, help="only the core of the standard suite, or only the other tests")
    parser.addoption("--suite", choices=list(SUITES), help="only the tests of this suite")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "calm(reason): not fit for nodes that are restarted meanwhile")
    config.addinivalue_line("markers", "alone(reason): not fit for other tests' load beside it")
    config.addinivalue_line("markers", "timed(reason): not even fit for work of the lowest priority beside it")
    config.addinivalue_line("markers", "waiting(reason): has a cluster of its own, and leaves it alone for minutes")


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    if _restarted in config.stash:
        terminalreporter.write_line(f"{config.stash[_restarted]} restarts of nodes meanwhile")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return True if config.getoption("subset") == "core" and is_outside_core(collection_path) else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    suite, subset, part, restarts = (config.getoption(name) for name in ("suite", "subset", "part", "restarts"))

    def chosen(item: pytest.Item) -> bool:
        if (suite and suite != suite_of(item)) or (subset and subset != subset_of(item)):
            return False
        return (not part or part == part_of(item)) and (not restarts or fit_for_restarts(item))

    config.hook.pytest_deselected(items=[item for item in items if not chosen(item)])
    items[:] = [item for item in items if chosen(item)]


def fit_for_restarts(item: pytest.Item) -> bool:
    """Whether nodes may be restarted while it runs."""
    marked = item.get_closest_marker("slow") or item.get_closest_marker("calm")
    return "nodes" in item.fixturenames and item.callspec.params.get("nodes") == "spread" and not marked


@pytest.fixture(scope="session")
def target(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    """The cluster under test."""
    target = targets.from_environment()
    with contextlib.ExitStack() as stack:
        try:
            if target.rabbitmq or target.directory:
                for node in target.all():
                    target.wait_ready(node)
                target.wait_for_leaders()
            else:
                target = stack.enter_context(SharedCluster(tmp_path_factory.mktemp("shared")))
        except (AssertionError, RuntimeError) as error:
            pytest.exit(f"the cluster did not start: {error}", 70)
        yield target


@pytest.fixture(scope="session")
def restarts(request: pytest.FixtureRequest, target: Target) -> Iterator[Restarts | None]:
    """What restarts nodes meanwhile, where that was asked for."""
    if not request.config.getoption("restarts"):
        yield None
        return
    restarts = Restarts(target)
    yield restarts
    restarts.end()
    request.config.stash[_restarted] = restarts.count
    assert not restarts.error, restarts.error
    assert restarts.count or request.session.testscollected < 10, "no node was restarted: this run says nothing"


@pytest.fixture
def as_written(request: pytest.FixtureRequest) -> bool:
    """Whether a scenario is to be as large and as long as it is written, instead of what CI has time for."""
    return request.config.getoption("as_written")


@pytest.fixture
def names(request: pytest.FixtureRequest) -> Any:
    """Makes names that no other test uses: names("q")."""
    stem = re.sub(r"[^a-z0-9]+", "-", request.node.name.lower())[:40].strip("-")
    run = secrets.token_hex(3)
    return lambda suffix: f"{stem}-{run}-{suffix}"


class Nodes:
    """Connections to the cluster's nodes, in the test's own virtual host."""

    def __init__(self, target: Target, mode: str, vhost: str, used: list[int] | None = None) -> None:
        self.target, self.mode, self.vhost = target, mode, vhost
        self.used = used  # the nodes to use, where not all are
        self.open: list[Connection] = []
        self.main: dict[int, Connection] = {}
        self.vhosts = [vhost]

    def number(self, node: int) -> int:
        """The node that an operation for `node` goes to in this mode."""
        if self.used:
            return self.used[(node - 1) % len(self.used)]
        return 1 if self.mode == "one" else node

    @property
    def distinct(self) -> list[int]:
        """The nodes in use: one, or all."""
        return self.used or ([1] if self.mode == "one" else self.target.all())

    def connect(self, node: int, **options: Any) -> Connection:
        """A new connection, closed at the test's end."""
        options.setdefault("vhost", self.vhost)
        connection = Connection(self.target.amqp(self.number(node)), **options)
        self.open.append(connection)
        return connection

    def raw(self, node: int = 1, **options: Any) -> Connection:
        """A bare socket to a node's AMQP port."""
        return self.connect(node, handshake=False, **options)

    def channel(self, node: int, confirm: bool = False) -> Channel:
        """A new channel on the test's standing connection to that node."""
        node = self.number(node)
        connection = self.main.get(node)
        if connection is None or connection.eof or connection.closed:
            connection = self.main[node] = self.connect(node)
        channel = connection.channel()
        if confirm:
            channel.confirm_select()
        return channel

    def publishers(self) -> list[Channel]:
        """A channel in confirm mode at every node in use."""
        return [self.channel(node, confirm=True) for node in self.distinct]

    def api(self, node: int = 1) -> Api:
        """The node's HTTP API; while nodes are restarted, that of one whose turn it is not."""
        return self.target.api(self.number(node))

    def apis(self) -> list[Api]:
        """The HTTP API of every node in use."""
        return [self.api(node) for node in self.distinct]

    def bindings(self, api: Api, source: str | None = None) -> list[dict[str, Any]]:
        """The vhost's bindings as one node lists them, without the default exchange's; of one source where it is named."""
        listed = [b for b in api.get("bindings", self.vhost) if b["source"]]
        return listed if source is None else [b for b in listed if b["source"] == source]

    def add_vhost(self, vhost: str) -> None:
        """One more virtual host, deleted at the test's end."""
        _open_vhost(self.target, vhost, self.number(1))
        self.vhosts.append(vhost)

    # --- processes ---

    def forget(self, *nodes: int) -> None:
        """Closes this test's connections to nodes that are about to go."""
        ports = {self.target.amqp(node)[1] for node in nodes}
        for connection in list(self.open):
            with contextlib.suppress(OSError):
                if connection.sock.getpeername()[1] in ports:
                    # Only a close waits until no-ack gets are committed. After a kill their messages could return.
                    if connection.has_no_ack_gets:
                        connection.close()
                    connection.drop()
                    self.open.remove(connection)
        for node in nodes:
            self.main.pop(node, None)

    def kill(self, node: int) -> None:
        """kill -9 of the node that `node` stands for."""
        self.forget(self.number(node))
        self.target.kill(self.number(node))

    def start(self, *nodes: int) -> None:
        self.target.start(*(self.number(node) for node in nodes))

    def restart(self, node: int) -> None:
        """kill -9 and start again of the node that `node` stands for."""
        self.kill(node)
        self.start(node)

    def restart_all(self) -> None:
        """kill -9 of the whole cluster, then all nodes started again."""
        self.forget(*self.target.all())
        self.target.restart(*self.target.all())

    def close(self) -> None:
        for connection in self.open:
            connection.drop()


def _open_vhost(target: Target, vhost: str, node: int) -> None:
    target.api(node).put("vhosts", vhost)
    target.api(node).put("permissions", vhost, "guest", body={"configure": ".*", "write": ".*", "read": ".*"})
    if target.rabbitmq:  # it starts a vhost on the other nodes after it has answered

        def opens(node: int) -> bool:
            Connection(target.amqp(node), vhost=vhost).close()
            return True

        for node in target.all():
            eventually(lambda: opens(node), 20, f"vhost {vhost} on node {node}")


@pytest.fixture(params=["one", "spread"])
def nodes(request: pytest.FixtureRequest, target: Target, restarts: Restarts | None) -> Iterator[Nodes]:
    """Connections to the nodes, in a virtual host made for this test."""
    if restarts:
        restarts.turn()
    elif target.dirty:
        target.heal()
    vhost = f"t{next(_count)}-{secrets.token_hex(3)}"
    nodes = Nodes(target, request.param, vhost, restarts.stable if restarts else None)
    _open_vhost(target, vhost, nodes.number(1))
    yield nodes
    nodes.close()
    if target.dirty and not restarts:
        target.heal()
    for each in nodes.vhosts:
        with contextlib.suppress(ApiError):
            target.api(nodes.number(1)).delete("vhosts", each)
