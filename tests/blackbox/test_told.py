"""What nodes tell: operators in their logs, and publishers when the majority is gone. The cluster is one of the tests' own, and less patient than usual."""

import re

import pytest

from amqp import Connection
from own import own_cluster
from targets import eventually

PATIENCE_S = 1


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with own_cluster(tmp_path_factory.mktemp("told"), limits={"unroutable_wait_ms": PATIENCE_S * 1000}) as cluster:
        yield cluster


def told(node, message, *fields):
    """The line at info with this message and these fields in a node's log."""

    def line():
        lines = (line for line in node.log.splitlines() if " INFO " in line and f": {message} " in line)
        return next((line for line in lines if all(f" {field} " in f"{line} " for field in fields)), None)

    return eventually(line, 10, f"{node.name} logs {message!r} with {fields}")


def test_the_log_says_what_operators_want_to_know(cluster):
    """At info: where a node listens, that it has joined, who leads, and each connection's begin and end with user and peer."""
    for node in cluster.nodes:
        told(node, "listening", f"amqp=127.0.0.1:{node.amqp}", f"http=127.0.0.1:{node.http}", f'data="{node.folder / "data"}"')
        told(node, "node is up", f"node={node.name}")
        assert re.search(r"leader=node[123]$", told(node, "metadata leader changed", f"node={node.name}"))
        told(node, "became shard leader")
    with Connection(cluster.amqp(3)) as connection:
        host, port = connection.sock.getsockname()
    who = (f"peer={host}:{port}", 'user="guest"')
    lines = [told(cluster.nodes[2], f"connection {what}", *who) for what in ("opened", "closed")]
    sessions = [re.search(r" session=(\S+)", line)[1] for line in lines]
    assert sessions[0] == sessions[1], lines


def test_publishes_without_a_majority(cluster):
    """Two of three nodes are dead: the third waits for as long as it is told to. Then it nacks in confirm mode, and closes other connections with 320 and the reason."""
    confirming, plain = Connection(cluster.amqp(3)), Connection(cluster.amqp(3))
    strict, careless = confirming.channel(), plain.channel()
    strict.queue_declare("q1")
    strict.confirm_select()
    cluster.kill(1, 2)
    eventually(lambda: not cluster.nodes[2].healthy(), 10, "the node says that it does not route")
    for ch in (strict, careless):
        ch.publish("", "q1", b"m", mandatory=True)
    event = strict.wait(timeout=PATIENCE_S + 2)
    assert (event.name, event.delivery_tag) == ("basic.nack", 1), event
    closed = plain.expect_close(320, timeout=PATIENCE_S + 2)
    assert closed.text.startswith("CONNECTION_FORCED - this node has lost contact with the majority of the cluster"), closed
    assert confirming.alive, "a nack is all"


def test_another_number_of_shards_is_told(tmp_path):
    with own_cluster(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        node.stop()
        file = node.folder / "node.toml"
        file.write_text(file.read_text().replace("shards = 12", "shards = 5"))
        cluster.start(1)
        assert re.search("WARN .*ignoring the configured shard count: .* shards=12 configured=5", node.log), node.log
