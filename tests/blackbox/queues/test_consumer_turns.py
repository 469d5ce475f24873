"""Consumers take turns by priority, whatever their node and their kind of prefetch."""

from __future__ import annotations

from typing import Any

import pytest

from amqp import Channel
from amqp10_client import Client, bodies
from links import numbered

# A consumer loses its turn if its node stalls for 500 ms.
pytestmark = pytest.mark.timed


def worker(nodes: Any, node: int, prefetch: int, *, shared: bool = True, priority: int = 0, queues: str = "q") -> Channel:
    channel = nodes.connect(node).channel()
    channel.qos(prefetch, global_=shared)
    for queue in queues:
        channel.consume(queue, queue, arguments={"x-priority": priority})
    return channel


def declare(nodes: Any, queues: str = "q", durable: bool = True, arguments: dict[str, int] | None = None) -> Channel:
    channel = nodes.channel(1, confirm=True)
    for queue in queues:
        channel.queue_declare(queue, durable=durable, arguments=arguments)
        channel.queue_bind(queue, "amq.fanout")
    return channel


def publish(channel: Channel, start: int, end: int) -> None:
    channel.confirms([channel.publish("amq.fanout", "", body) for body in numbered(start, end)])


def received(channel: Channel, count: int, queue: str = "q") -> list[bytes]:
    return [delivery.body for delivery in channel.deliveries(count, tag=queue)]


@pytest.mark.parametrize("durable", [False, True])
@pytest.mark.parametrize("burst", [1, 24])
def test_all_kinds_of_consumers_take_turns(nodes: Any, burst: int, durable: bool) -> None:
    publisher = declare(nodes, durable=durable)
    workers = [worker(nodes, node, 32) for node in (1, 2, 3)]
    workers += [worker(nodes, 1, 32, shared=False), worker(nodes, 2, 0, shared=False)]
    with Client(nodes.target.amqp(nodes.number(3)), vhost=nodes.vhost) as client:
        link = client.session().receiver("/queues/q", credit=32)
        link.echo()
        for start in range(0, 24, burst):
            publish(publisher, start, start + burst)
        shares = [*(received(channel, 4) for channel in workers), bodies(link.take(4))]
    assert shares == [numbered(place, 24)[::6] for place in range(6)]


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize("durable", [False, True])
@pytest.mark.parametrize("priorities", [{}, {"x-max-priority": 5}], ids=["fifo", "priorities"])
@pytest.mark.parametrize(("limit", "value"), [("x-message-ttl", 0), ("x-max-length", 5), ("x-max-length-bytes", 1)])
def test_limits_drop_nothing_that_workers_have_room_for(nodes: Any, limit: str, value: int, priorities: dict[str, int], durable: bool) -> None:
    publisher = declare(nodes, durable=durable, arguments={limit: value, **priorities})
    workers = [worker(nodes, node, 32) for node in (1, 2, 3)]
    publish(publisher, 0, 24)
    assert [received(channel, 8) for channel in workers] == [numbered(place, 24)[::3] for place in range(3)]


def test_workers_of_several_queues_take_turns_in_each(nodes: Any) -> None:
    publisher = declare(nodes, "abc")
    workers = [worker(nodes, node, 32, queues="abc") for node in (1, 2, 3)]
    publish(publisher, 0, 24)
    for queue in "abc":
        assert [received(channel, 8, queue) for channel in workers] == [numbered(place, 24)[::3] for place in range(3)]


def test_lower_priorities_get_only_the_excess(nodes: Any) -> None:
    publisher = declare(nodes)
    workers = [worker(nodes, 1, 0, shared=False), worker(nodes, 2, 3, priority=1), worker(nodes, 3, 3, priority=3)]
    with Client(nodes.target.amqp(nodes.number(2)), vhost=nodes.vhost) as client:
        link = client.session().receiver("/queues/q", credit=3, properties={"rabbitmq:priority": 2})
        link.echo()
        publish(publisher, 0, 12)
        assert [received(channel, 3) for channel in workers] == [numbered(9, 12), numbered(6, 9), numbered(0, 3)]
        assert bodies(link.take(3)) == numbered(3, 6)
