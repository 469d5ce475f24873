"""The fixture `arguments`: objects with arguments that release af6a8a1 stored without acting on them."""

from __future__ import annotations

from amqp import Connection
from groups import BY_HEADER, GroupedQueue
from launcher import TIMEOUT_S, Cluster

RELEASE = "af6a8a1"
EXCHANGE = {"x-hash-on": "order", "x-delayed-exchange": True, "x-alternate-exchange": "amq.fanout", "x-message-deduplication": True}
QUEUE = {"x-message-deduplication": True, "x-deduplication-header": "order"}
GROUPED = {"valid": BY_HEADER, "invalid": {"x-group-by": "account"}, "number": {"x-group-by": 7}, "priority": BY_HEADER | {"x-max-priority": 5}}
STREAM = BY_HEADER | {"x-queue-type": "stream"}
BODIES = ["a1", "a2", "b1"]


def fill(cluster: Cluster) -> dict[str, list[int]]:
    """Declares the objects, and returns how the exchange spreads messages."""
    assert not any(deliverable(cluster, 1).values())
    with Connection(cluster.amqp(1), timeout=TIMEOUT_S) as connection:
        for name in GROUPED:
            GroupedQueue(connection, name=name).send(*BODIES)
    assert deliverable(cluster, 1) == dict.fromkeys(GROUPED, BODIES)
    counts = spread(cluster, 1, "old", EXCHANGE)
    assert sum(counts) == 20 and all(counts)
    return {"spread": counts}


def spread(cluster: Cluster, node: int, exchange: str, arguments: dict[str, object]) -> list[int]:
    """Declares a hash exchange with two queues, and returns how many of 20 messages are ready in each."""
    with Connection(cluster.amqp(node), timeout=TIMEOUT_S) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.exchange_declare(exchange, "x-consistent-hash", arguments=arguments)
        for queue in "ab":
            channel.queue_declare(queue, arguments=QUEUE)
            channel.queue_bind(queue, exchange, "1")
        channel.confirms([channel.publish(exchange, f"key{number}", headers={"order": 1, "x-delay": 3_600_000}) for number in range(20)])
        return [channel.queue_purge(queue).message_count for queue in "ab"]


def deliverable(cluster: Cluster, node: int) -> dict[str, list[str]]:
    """Declares the queues again, as their application would, and returns what each delivers without an acknowledgement."""
    with Connection(cluster.amqp(node), timeout=TIMEOUT_S) as connection:
        for name, arguments in (GROUPED | {"stream": STREAM}).items():
            connection.channel().queue_declare(name, arguments=arguments)
        return {name: GroupedQueue(connection, name=name).get_all() for name in GROUPED}
