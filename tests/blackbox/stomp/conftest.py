"""The fixtures of the STOMP tests, which share one node."""

import contextlib
import secrets

import pytest

from amqp import Connection
from launcher import Node
from stomp_client import Client
from targets import HOST


class Broker(contextlib.ExitStack):
    """A new virtual host on a node. Leaving the context drops its connections and deletes it."""

    def __init__(self, node):
        super().__init__()
        self.node, self.api, self.vhost = node, node.api(), f"t-{secrets.token_hex(4)}"
        self.api.put("vhosts", self.vhost)
        self.callback(self.api.delete, "vhosts", self.vhost)
        self.permit()

    def permit(self, **patterns):
        self.api.put("permissions", self.vhost, "guest", body={"configure": ".*", "write": ".*", "read": ".*"} | patterns)

    def socket(self):
        return self.enter_context(Client(self.node.stomp))

    def connect(self, headers=None):
        return self.socket().connect({"host": self.vhost} | (headers or {}))

    def channel(self):
        """Returns an AMQP 0-9-1 channel in confirm mode."""
        connection = Connection((HOST, self.node.amqp), vhost=self.vhost)
        self.callback(connection.drop)
        channel = connection.channel()
        channel.confirm_select()
        return channel

    def queues(self):
        return {queue["name"]: queue for queue in self.api.get("queues", self.vhost)}


@pytest.fixture(scope="module")
def stomp_node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("stomp"), protocols=True) as node:
        yield node


@pytest.fixture
def broker(stomp_node):
    with Broker(stomp_node) as broker:
        yield broker
