"""Dead letters while a change of the topology replaces their route."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from amqp import Channel, Connection
from launcher import TIMEOUT_S, Cluster
from targets import eventually


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, 1, shards=1) as cluster:
        yield cluster


@pytest.fixture
def channel(cluster: Cluster) -> Channel:
    channel = Connection(cluster.amqp(1), timeout=TIMEOUT_S).channel()
    channel.confirm_select()
    return channel


def apply(cluster: Cluster, exchange: str, targets: list[str]) -> None:
    queues = {
        "wait": {"x-message-ttl": 1, "x-dead-letter-exchange": exchange},
        "small": {"x-max-length": 10, "x-overflow": "reject-publish"},
        "work": {},
        "audit": {},
    }
    topology = {
        "exchanges": [{"name": exchange, "type": "fanout"}],
        "queues": [{"name": name, "arguments": arguments} for name, arguments in queues.items()],
        "bindings": [{"source": exchange, "destination": queue, "destination_type": "queue", "routing_key": ""} for queue in targets],
    }
    status, body = cluster.api(1).request("POST", "definitions", "/", "apply", query="prune=true", body=topology)
    assert status == 200, body


def await_count(channel: Channel, queue: str, count: int) -> None:
    eventually(lambda: channel.exists(queue).message_count == count, TIMEOUT_S, f"{queue} has {count} messages")


def test_dead_letters_follow_one_version_of_the_topology(cluster: Cluster, channel: Channel) -> None:
    apply(cluster, "retry.0", ["work"])
    tags = []
    for version in range(1, 101):
        tags += [channel.publish("", "wait") for _ in range(50)]
        apply(cluster, f"retry.{version}", ["work"])
    assert set(channel.confirms(tags).values()) == {"ack"}
    await_count(channel, "work", len(tags))


@pytest.mark.parametrize("new_exchange", ["failed", "other"])
@pytest.mark.parametrize("others", [[], ["audit"]], ids=["alone", "beside-another-target"])
def test_waiting_dead_letters_take_the_new_route(cluster: Cluster, channel: Channel, new_exchange: str, others: list[str]) -> None:
    apply(cluster, "failed", ["small", *others])
    assert set(channel.confirms([channel.publish("", "wait") for _ in range(50)]).values()) == {"ack"}
    eventually(lambda: cluster.api(1).get("queues", "/", "wait")["messages_dead_lettering"] == 40, TIMEOUT_S, "dead letters wait")
    apply(cluster, new_exchange, ["work", *others])
    await_count(channel, "work", 40)
    assert channel.exists("audit").message_count == 50 * len(others)


def test_waiting_dead_letters_outlast_a_misspelled_exchange(cluster: Cluster, channel: Channel) -> None:
    def set_exchange(name: str) -> None:
        cluster.api(1).put("policies", "/", "dead", body={"pattern": "^source$", "definition": {"dead-letter-exchange": name, "message-ttl": 1}})

    apply(cluster, "failed", ["small", "audit"])
    set_exchange("failed")
    channel.queue_declare("source")
    assert set(channel.confirms([channel.publish("", "source") for _ in range(30)]).values()) == {"ack"}
    await_count(channel, "audit", 30)
    set_exchange("faild")
    for _ in range(3):
        await_count(channel, "small", 10)
        channel.queue_purge("small")
