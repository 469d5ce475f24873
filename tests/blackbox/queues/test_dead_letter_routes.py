"""Dead letters while a change of the topology replaces their route."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from amqp import Channel, Connection
from incidents import await_finding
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


@pytest.mark.suite("scenarios")
def test_full_target_stops_a_publisher_whose_messages_exceed_the_window(cluster: Cluster, channel: Channel) -> None:
    channel.queue_declare("full", arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
    channel.queue_declare("source", arguments={"x-max-length-bytes": 5_000_000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "full"})

    def publish() -> str:
        [outcome] = channel.confirms([channel.publish("", "source", bytes(2_200_000))]).values()
        return outcome

    assert any(publish() == "nack" for _ in range(15))
    assert await_finding(cluster, "dead-letters-waiting")["queue"] == "source"


@pytest.mark.suite("scenarios")
def test_preview_announces_waiting_dead_letters_that_lose_their_route(cluster: Cluster, channel: Channel) -> None:
    def policy(exchange: str) -> dict:
        return {"pattern": "^source", "definition": {"dead-letter-exchange": exchange, "message-ttl": 1}}

    def preview(exchange: str) -> tuple[dict[str, int], str]:
        effects = api.request("POST", "policies", "/", "dead", "preview", body=policy(exchange))[1]
        return {row["name"]: row["deleted"] for row in effects["queues"]}, "\n".join(effects.get("warnings", []))

    api = cluster.api(1)
    apply(cluster, "failed", ["small"])
    api.put("policies", "/", "dead", body=policy("failed"))
    for queue, count in (("source.durable", 20), ("source.memory", 250)):
        channel.queue_declare(queue, durable=queue == "source.durable")
        assert set(channel.confirms([channel.publish("", queue, bytes(100_000)) for _ in range(count)]).values()) == {"ack"}
        await_count(channel, "small", 10)
    eventually(lambda: api.get("queues", "/", "source.memory")["messages_dead_lettering"] == 250, TIMEOUT_S, "dead letters wait")

    channel.queue_bind("work", "amq.fanout")
    assert preview("amq.fanout") == ({}, "")
    assert preview("amq.direct")[0].keys() == {"source.memory"}
    losses, warnings = preview("faild")
    assert losses.keys() == {"source.memory"}
    assert "(and 1 more) in vhost '/' gets the dead-letter exchange 'faild', which does not exist" in warnings
    assert "'source.durable' in vhost '/' has waiting dead letters that will reach no queue, so it parks them" in warnings

    def has_finished() -> bool:
        channel.queue_purge("small")
        return api.get("queues", "/", "source.memory")["messages_dead_lettering"] == 0

    api.put("policies", "/", "dead", body=policy("faild"))
    eventually(has_finished, TIMEOUT_S, "all dead letters have an outcome")
    assert 0 < api.get("queues", "/", "source.memory")["messages_discarded"]["dead_letter_failed"] <= losses["source.memory"]
