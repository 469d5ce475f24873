"""Listing and cancelling delayed messages."""

import json
import secrets

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Cluster
from programs import warrenctl
from targets import ApiError, eventually

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("delayed"), 3, shards=1) as cluster:
        cluster.settle()
        yield cluster


@pytest.fixture
def ch(cluster):
    with Connection(cluster.amqp(2), timeout=TIMEOUT_S) as connection:
        ch = connection.channel()
        ch.confirm_select()
        yield ch


def declare(ch, **options):
    return ch.queue_declare(secrets.token_hex(4), **options).queue


def schedule(ch, queue, *hours, headers=None):
    for n in hours:
        assert ch.routed("", queue, b"%d" % n, headers={"x-delivery-delay": n * HOUR_MS} | (headers or {}))


def listed(node, queue, *options):
    """Returns the id of each payload."""
    return {row["payload"]: row["id"] for row in json.loads(warrenctl(node, "queue", "delayed", queue, "-o", "json", *options).stdout)}


def cancel(node, queue, message_id, status=0):
    return warrenctl(node, "queue", "delayed", queue, "--cancel", message_id, "--yes", status=status).stderr


@pytest.mark.parametrize("durable", [True, False])
def test_messages_are_listed_by_due_time_and_cancelled(cluster, ch, durable):
    node, queue = cluster.nodes[0], declare(ch, durable=durable)
    schedule(ch, queue, 3, 1, 0, 2)
    ids = listed(node, queue)
    assert list(ids) == ["1", "2", "3"]
    assert list(listed(node, queue, "--after", ids["1"], "--count", "1")) == ["2"]
    first = node.api().get("queues", "/", queue, "delayed")[0]
    assert first["age_ms"] > 0 and first["age_ms"] + first["due_in_ms"] == pytest.approx(HOUR_MS, abs=30_000)
    cancel(cluster.nodes[2], queue, ids["2"])
    assert "has been cancelled" in cancel(node, queue, ids["2"], status=65)
    assert list(listed(node, queue)) == ["1", "3"]
    assert warrenctl(node, "queue", "delayed", queue, "--cancel-all", "--yes").stdout == "2 messages cancelled\n"
    assert (listed(node, queue), ch.bodies(queue)) == ({}, [b"0"])


def test_stale_or_wrong_id_removes_nothing(cluster, ch):
    node, queue, twin = cluster.nodes[0], declare(ch), declare(ch)
    # The copies have the same contents, position and due time.
    schedule(ch, queue, 1, headers={"CC": [twin]})
    stale = listed(node, queue)["1"]
    cancel(node, twin, stale, status=65)
    ch.queue_delete(queue)
    ch.queue_declare(queue)
    schedule(ch, queue, 1)
    for wrong in stale, "", "1", "purge", "-".join(["f" * 16] * 3):
        with pytest.raises(ApiError, match="HTTP 40[045]"):
            node.api().delete("queues", "/", queue, "delayed", wrong)
    assert list(listed(node, queue)) == list(listed(node, twin)) == ["1"]


def test_cancellation_frees_the_key_and_the_room_of_a_message(cluster, ch):
    node = cluster.nodes[0]
    queue = declare(ch, arguments={"x-message-deduplication": True, "x-cache-ttl": HOUR_MS, "x-max-length-bytes": 2, "x-overflow": "reject-publish"})
    schedule(ch, queue, 9)
    schedule(ch, queue, 1, headers={"x-deduplication-header": "k"})
    cancel(node, queue, listed(node, queue)["1"])
    schedule(ch, queue, 0, headers={"x-deduplication-header": "k"})
    assert ch.bodies(queue) == [b"0"]


def test_cancellation_and_ids_survive_the_loss_of_the_leader(cluster, ch):
    queue = declare(ch)
    schedule(ch, queue, 1, 2, 3)
    ch.connection.close()
    leader = cluster.number_of(cluster.api(1).get("queues", "/", queue)["leader"])
    survivor = cluster.nodes[leader % 3]
    ids = listed(survivor, queue)
    cancel(survivor, queue, ids.pop("1"))
    cluster.kill(leader)
    assert eventually(lambda: listed(survivor, queue), TIMEOUT_S) == ids
    cancel(survivor, queue, ids.pop("3"))
    cluster.start_process(leader)
    cluster.wait_ready(leader)
    assert eventually(lambda: listed(cluster.nodes[leader - 1], queue), TIMEOUT_S) == ids
