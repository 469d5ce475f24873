"""Fixtures of the AMQP 1.0 tests: `broker` for a single node, and `connect` for the shared cluster."""

import contextlib
import secrets

import pytest

from amqp import Connection
from amqp10_client import Client
from launcher import Node, listen
from targets import HOST


class Broker(contextlib.ExitStack):
    """A new virtual host on a node. Leaving the context drops its connections and deletes it."""

    def __init__(self, node):
        super().__init__()
        self.node, self.api, self.vhost = node, node.api(), f"t-{secrets.token_hex(4)}"
        self.api.put("vhosts", self.vhost)
        self.callback(self.api.delete, "vhosts", self.vhost)
        self.api.put("permissions", self.vhost, "guest", body={"configure": ".*", "write": ".*", "read": ".*"})

    def connect(self, **options):
        return self.enter_context(Client((HOST, self.node.amqp), **{"vhost": self.vhost} | options))

    def session(self, **fields):
        """Returns a session on a new connection."""
        return self.connect().session(**fields)

    def channel(self):
        """Returns an AMQP 0-9-1 channel in confirm mode."""
        connection = Connection((HOST, self.node.amqp), vhost=self.vhost)
        self.callback(connection.drop)
        channel = connection.channel()
        channel.confirm_select()
        return channel

    def queue(self, name="q", kind="quorum", arguments=None):
        """Declares a durable queue, and returns its address."""
        self.channel().queue_declare(name, arguments={"x-queue-type": kind} | (arguments or {}))
        return f"/queues/{name}"


@pytest.fixture(scope="module")
def broker_node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("amqp10"))
    node.stream = listen(node, "stream.listen")
    with node:
        yield node


@pytest.fixture
def broker(broker_node):
    with Broker(broker_node) as broker:
        yield broker


@pytest.fixture
def connect(nodes):
    """Returns a function that connects to a node of the shared cluster, in the test's virtual host."""
    with contextlib.ExitStack() as clients:
        yield lambda node=1, **options: clients.enter_context(Client(nodes.target.amqp(nodes.number(node)), **{"vhost": nodes.vhost} | options))
