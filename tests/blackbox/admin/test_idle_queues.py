"""Idle queues keep their statistics and messages, and follow policies."""

from __future__ import annotations

import re

import pytest

# More than one slice of a report on some node.
QUEUES = 3300


def scraped_messages(node):
    return int(re.search(rb"^rabbitmq_queue_messages (\d+)", node.get("/metrics", user=None).body, re.MULTILINE)[1])


@pytest.fixture
def cluster(new_cluster):
    """A cluster without the queues of other tests."""
    made = new_cluster(3)
    try:
        made.start()
        made.run("cluster", "await-ready", "--nodes", "3", "--timeout", "60")
        yield made
    finally:
        made.stop()


@pytest.mark.suite("scenarios")
def test_totals_cover_idle_queues(cluster, eventually):
    channel = cluster[1].connect().channel()
    for number in range(QUEUES):
        channel.queue_declare(f"idle{number}", durable=number % 2 == 0)
    for number in range(QUEUES):
        channel.basic_publish("", f"idle{number}", b"x")

    def has_totals(messages):
        overviews = [node.get("overview").json["queue_totals"]["messages"] for node in cluster.nodes]
        scraped = sum(scraped_messages(node) for node in cluster.nodes)
        listed = sum(queue.get("messages", 0) for queue in cluster[2].get("queues?columns=messages").json)
        return {*overviews, scraped, listed, cluster[3].get("vhosts/%2F").json["messages"]} == {messages}

    eventually(lambda: has_totals(QUEUES), "active queues are counted")
    eventually(lambda: cluster[2].get("vhosts/%2F").json["message_stats"]["publish_details"]["rate"] == 0, "rates fall to zero")
    eventually(lambda: has_totals(QUEUES), "idle queues are counted")
    assert [channel.basic_get(name, auto_ack=True)[2] for name in ("idle0", "idle1")] == [b"x", b"x"]
    eventually(lambda: has_totals(QUEUES - 2), "a reopened queue is counted once")
    policy = {"pattern": "^idle", "definition": {"max-length": 0}}
    assert cluster[1].put("policies/%2F/expire", policy) == 201
    eventually(lambda: has_totals(0), "a policy reaches all idle queues")
