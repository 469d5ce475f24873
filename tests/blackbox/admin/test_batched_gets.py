"""HTTP gets and `warrenctl message consume` take several messages per round trip to a leader on another node."""

import json

import pytest

from amqp import Connection
from launcher import TIMEOUT_S, Cluster
from running import next_row, running_warrenctl
from targets import eventually


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("gets"), shards=1) as cluster:
        cluster.settle()
        yield cluster


def filled(cluster, queue, bodies):
    """Fills a new queue. Returns the number of its leader, and another node."""
    with Connection(cluster.amqp(1), timeout=TIMEOUT_S) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare(queue)
        assert set(channel.confirms([channel.publish("", queue, body.encode()) for body in bodies], timeout=TIMEOUT_S).values()) == {"ack"}
    leader = cluster.number_of(cluster.api(1).get("queues", "/", queue)["leader"])
    return leader, cluster.nodes[leader % 3]


def get(node, queue, count):
    return node.api().post("queues", "/", queue, "get", body={"count": count, "ackmode": "ack_requeue_false", "encoding": "auto"})


def test_get_takes_exactly_its_count_of_small_and_large_messages(cluster):
    bodies = [str(number).ljust(300_000 if number % 150 == 149 else 2000) for number in range(600)]
    _, other = filled(cluster, "mixed", bodies)
    parts = [get(other, "mixed", count) for count in (2, 1, 300, 1000)]
    assert [len(part) for part in parts] == [2, 1, 300, 297]
    rows = [(row["payload"], row["redelivered"], row["message_count"]) for part in parts for row in part]
    assert rows == [(body, False, 599 - number) for number, body in enumerate(bodies)]


@pytest.mark.suite("scenarios")
def test_consume_loses_nothing_when_the_leader_dies(cluster):
    bodies = [str(number) for number in range(3000)]
    leader, other = filled(cluster, "failing", bodies)
    with running_warrenctl([other], "message", "consume", "failing", "--until-empty") as process:
        printed = [next_row(process)["payload"] for _ in range(500)]
        cluster.kill(leader)
        printed += [json.loads(line)["payload"] for line in process.stdout]

    def is_complete():
        printed.extend(row["payload"] for row in get(other, "failing", 1000))
        return set(printed) == set(bodies)

    assert eventually(is_complete, 2 * TIMEOUT_S, "every message is printed or still in the queue")
    cluster.start(leader)
