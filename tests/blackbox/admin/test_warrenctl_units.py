"""The tables of `warrenctl` are for people: they have units and short numbers. The formats for scripts stay exact."""

import json
import re

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Node
from programs import warrenctl
from targets import HOST


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A node whose queue `q` holds 3 MiB, which an open connection has just published."""
    with Node(tmp_path_factory.mktemp("units")) as node, Connection((HOST, node.amqp), timeout=TIMEOUT_S) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare("q", arguments={"bytes": 2049})
        channel.queue_bind("q", "amq.fanout")
        for _ in range(3):
            assert channel.routed("amq.fanout", "", bytes(1 << 20))
        yield node


def test_show_commands_have_units_and_no_long_numbers(node):
    [connection] = node.api().get("connections")
    for command in ("vhost", "/"), ("queue", "q"), ("exchange", "amq.fanout"), ("connection", connection["name"]), ("channel", f"{connection['name']} (1)"):
        shown = warrenctl(node, command[0], "show", command[1]).stdout
        assert re.search(r"publish(_in)? +3 \(\d\.\d/s\)", shown) and not re.search(r"\d\.\d{5}|\b314\d{4}\b", shown), shown
    vhost = warrenctl(node, "vhost", "show", "/").stdout
    assert len(vhost.splitlines()) < 32 and re.search(r"recv_oct +3\.0 MiB \(", vhost), vhost
    assert re.search(r"\n  bytes +2049\n", warrenctl(node, "queue", "show", "q").stdout)
    assert "metadata" in json.loads(warrenctl(node, "vhost", "show", "/", "-o", "json").stdout)


def test_wide_list_of_vhosts_has_messages_and_rates(node):
    heading, row = (line.split() for line in warrenctl(node, "vhost", "list", "-o", "wide").stdout.splitlines())
    assert heading[-3] == "messages" and row[-3] == "3" and re.fullmatch(r"\d\.\d/s", row[-2]), (heading, row)
    assert warrenctl(node, "vhost", "list", "-o", "csv").stdout.splitlines()[0] == "name,description,tags,default_queue_type"


@pytest.mark.parametrize(("options", "size"), [((), "3.0 MiB"), (("--quiet",), "3145728"), (("-o", "csv"), "3145728")])
def test_sizes_have_units_except_for_scripts(node, options, size):
    assert warrenctl(node, "queue", "list", "--columns", "message_bytes_ready", *options).stdout.splitlines()[-1].strip() == size
