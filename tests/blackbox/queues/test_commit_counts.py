"""Which operations on a durable queue cost a commit."""

import re
import time

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Node

# A backlog this short needs no entries for its delivery horizon.
BODIES = [b"%d" % number for number in range(60)]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("commits")) as started:
        yield started


@pytest.fixture
def channel(node):
    with Connection(("127.0.0.1", node.amqp), timeout=TIMEOUT_S) as connection:
        yield connection.channel()


def commits(node):
    return int(re.search(r'warren_commit_seconds_count\{.*"shards".*} (\d+)', node.metrics())[1])


def fill(channel, queue, kind="classic"):
    channel.queue_declare(queue, arguments={"x-queue-type": kind})
    for body in BODIES:
        channel.publish("", queue, body)
    assert channel.exists(queue).message_count == len(BODIES)


def test_no_ack_gets_from_a_classic_queue_share_commits(node, channel):
    fill(channel, "classic")
    started, before = time.monotonic(), commits(node)
    assert channel.bodies("classic") == BODIES
    # The bound grows with the elapsed time, so it holds on a machine of any speed.
    assert commits(node) - before <= (time.monotonic() - started) / 0.05 + 5


def test_each_no_ack_get_from_a_quorum_queue_is_committed(node, channel):
    fill(channel, "quorum", "quorum")
    before = commits(node)
    assert channel.bodies("quorum") == BODIES
    assert commits(node) - before >= len(BODIES)


@pytest.mark.parametrize(
    ("queue", "arguments", "headers", "limit"),
    [
        ("plain", {}, None, 10),
        ("delayed", {}, {"x-delivery-delay": 600_000}, 0),
        ("duplicate", {"x-message-deduplication": True}, {"x-deduplication-header": "same"}, 1),
        ("refused", {"x-max-length": 3, "x-overflow": "reject-publish"}, None, 3),
        ("dropped", {"x-max-length": 3}, None, 3),
        ("stream", {"x-queue-type": "stream"}, None, 10),
    ],
)
def test_redeclare_counts_the_earlier_publishes_that_become_ready(channel, queue, arguments, headers, limit):
    for published in range(10):
        assert channel.queue_declare(queue, arguments=arguments).message_count == min(published, limit)
        channel.publish("", queue, b"", headers=headers)
    assert channel.exists(queue).message_count == limit


def test_planned_stop_commits_no_ack_gets(tmp_path):
    with Node(tmp_path) as node:
        with Connection(("127.0.0.1", node.amqp), timeout=TIMEOUT_S) as connection:
            channel = connection.channel()
            fill(channel, "q")
            assert channel.get("q").body == BODIES[0]
            connection.drop()
        node.stop()
        node.start()
        node.wait_ready()
        with Connection(("127.0.0.1", node.amqp), timeout=TIMEOUT_S) as connection:
            assert connection.channel().get("q").body == BODIES[1]
