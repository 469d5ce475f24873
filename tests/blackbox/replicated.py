"""What tests of replicated queues share: a queue whose leader is a given node, where it is led now, and its counts."""

from __future__ import annotations

import itertools
import time
from typing import Any

from amqp import Channel
from targets import eventually

_numbers = itertools.count(1)

#: Arguments that spread queues over all nodes, instead of keeping them on the declaring node.
BALANCED = {"x-queue-leader-locator": "balanced"}


def leader(nodes: Any, queue: str, asked: int = 1) -> int:
    """The number of the node that leads a queue, as another node has it; 0 where none is known, as for a moment after a change."""
    listed = nodes.target.api(asked).get("queues", nodes.vhost, queue)["node"]
    return nodes.target.number_of(listed) if listed else 0


def at_home(nodes: Any, asked: int) -> bool:
    """Whether all nodes are up and each shard is led where it should be, so that no leadership is about to go anywhere."""
    if nodes.target.rabbitmq:
        return False
    ring = nodes.target.api(asked).get("ring")
    return not ring["moves"] and all(member["up"] for member in ring["members"])


def settled_leader(nodes: Any, queue: str, asked: int = 1, calm_s: float = 1.0) -> int:
    """The node that leads a queue and will for now: leadership goes home when nodes have just been started, and what a test is to see is not that. Where this cannot
    be told by the ring, it is who has led it for a while."""
    state = {"leader": 0, "since": 0.0}

    def calm() -> bool:
        home = at_home(nodes, asked)
        now = leader(nodes, queue, asked)
        if now != state["leader"]:
            state.update(leader=now, since=time.monotonic())
        return bool(now) and (time.monotonic() - state["since"] >= calm_s or home)

    eventually(calm, 20, f"the leader of {queue} changes no more")
    return state["leader"]


def declare_by_name(api: Any, queue: str, arguments: dict[str, Any] | None = None, vhost: str = "/") -> None:
    """Declares a durable queue in the shard that its name hashes to. A client's own declare would prefer a shard of its node."""
    api.put("queues", vhost, queue, body={"durable": True, "arguments": arguments or {}})


def queue_led_by(nodes: Any, node: int, ask: int | None = None, **options: Any) -> str:
    """Declares queues until one is led by this node; its name. If another node is asked, they have the locator `balanced`."""
    ask = node if ask is None else ask
    if ask != node:
        options["arguments"] = options.get("arguments", {}) | BALANCED
    ch = nodes.channel(ask)
    for _ in range(200):
        queue = f"led{next(_numbers)}"
        ch.queue_declare(queue, **options)
        if leader(nodes, queue, ask) == node and settled_leader(nodes, queue, ask) == node:
            return queue
        ch.queue_delete(queue)
    raise AssertionError(f"of 200 queues node {node} leads none")


def queue_on_each(nodes: Any) -> list[str]:
    """Declares queues until each node in use leads one; their names, in the nodes' order. Whether they stay there is not waited for."""
    found: dict[int, str] = {}
    for _ in range(200):
        for node in nodes.distinct:
            if node not in found:
                queue = f"each{next(_numbers)}"
                nodes.channel(node).queue_declare(queue)
                found.setdefault(leader(nodes, queue, node), queue)
        if found.keys() >= set(nodes.distinct):
            return [found[node] for node in nodes.distinct]
    raise AssertionError(f"of 200 queues for each, nodes {set(nodes.distinct) - found.keys()} lead none")


def fill(ch: Channel, queue: str, first: int, last: int, prefix: str = "") -> None:
    """Publishes numbered persistent messages, all confirmed."""
    before = ch.published
    for number in range(first, last + 1):
        ch.publish("", queue, f"{prefix}{number}".encode(), mandatory=True, properties={"delivery_mode": 2})
    outcomes = ch.confirms(range(before + 1, ch.published + 1), timeout=60)
    assert set(outcomes.values()) <= {"ack"}, outcomes


def bodies(first: int, last: int) -> list[bytes]:
    """What `fill` has published."""
    return [b"%d" % number for number in range(first, last + 1)]


def ready(nodes: Any, queue: str, count: int, asked: list[int] | None = None, timeout: float = 10.0) -> None:
    """Waits until every node (or those `asked`) says that a queue has so many ready messages."""
    for node in asked or nodes.distinct:

        def counted() -> bool:
            found = nodes.channel(node).exists(queue).message_count
            assert found == count, f"{queue} has {found} messages instead of {count}, as node {node} says"
            return True

        eventually(counted, timeout, f"node {node} says {queue} has {count} messages")


def led_by(nodes: Any, queue: str, node: int, asked: int | None = None, timeout: float = 15.0) -> None:
    """Waits until a node leads a queue."""
    eventually(lambda: leader(nodes, queue, asked or node) == node, timeout, f"node {node} leads {queue}")
