"""A client whose node is gone repeats its declarations on another node, and the first attempt works."""

from __future__ import annotations

import signal
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from amqp import Channel, Connection
from launcher import Cluster
from targets import eventually

#: Declares a subscription to the exchange with the given name, and returns its queue.
Subscribe = Callable[[Channel, str], str]


def declare_exchange(channel: Channel, name: str) -> None:
    channel.exchange_declare(name, "fanout", durable=False, auto_delete=True)


def subscription(*, queue_first: bool = False, server_named: bool = False, **flags: bool) -> Subscribe:
    def subscribe(channel: Channel, name: str) -> str:
        if not queue_first:
            declare_exchange(channel, name)
        queue = channel.queue_declare("" if server_named else name, **flags).queue
        if queue_first:
            declare_exchange(channel, name)
        channel.queue_bind(queue, name)
        return queue

    return subscribe


def through_chain(channel: Channel, name: str) -> str:
    declare_exchange(channel, name)
    declare_exchange(channel, f"{name}.inner")
    channel.exchange_bind(f"{name}.inner", name)
    channel.queue_declare(name, exclusive=True)
    channel.queue_bind(name, f"{name}.inner")
    return name


def through_lasting_exchange(channel: Channel, name: str) -> str:
    channel.exchange_declare(name, "fanout")
    declare_exchange(channel, f"{name}.inner")
    channel.exchange_bind(f"{name}.inner", name)
    channel.queue_declare(name, exclusive=True)
    channel.queue_bind(name, f"{name}.inner")
    return name


SUBSCRIPTIONS: dict[str, Subscribe] = {
    "exclusive": subscription(exclusive=True),
    "exclusive-first": subscription(exclusive=True, queue_first=True),
    "server-named": subscription(exclusive=True, server_named=True),
    "in-memory": subscription(durable=False),
    "auto-delete": subscription(durable=False, auto_delete=True),
    "auto-delete-first": subscription(durable=False, auto_delete=True, queue_first=True),
    "chain": through_chain,
    "lasting-source": through_lasting_exchange,
    # Several, so that the node that fails leads some of them.
    **{f"replicated-{number}": subscription(auto_delete=True, queue_first=number % 2 == 0) for number in range(12)},
}


@pytest.mark.parametrize("how", [signal.SIGKILL, pytest.param(signal.SIGTERM, marks=pytest.mark.timed)], ids=["kill", "stop"])
def test_first_attempt_subscribes_again_and_abandoned_exchange_is_deleted(tmp_path: Path, how: signal.Signals) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.settle()
        old = {name: Connection(cluster.amqp(3), timeout=30).channel() for name in SUBSCRIPTIONS}
        for name, channel in old.items():
            channel.consume(SUBSCRIPTIONS[name](channel, name))
        subscription(exclusive=True)(old["exclusive"], "abandoned")
        new = {name: Connection(cluster.amqp(1), timeout=30).channel() for name in SUBSCRIPTIONS}

        def fail_over(name: str) -> None:
            if how == signal.SIGTERM:
                old[name].connection.expect_close(320)
            new[name].consume(SUBSCRIPTIONS[name](new[name], name))

        with ThreadPoolExecutor(len(SUBSCRIPTIONS)) as pool:
            if how == signal.SIGKILL:
                cluster.kill(3)
            else:
                cluster.signal(3, how)
            list(pool.map(fail_over, SUBSCRIPTIONS))

        eventually(lambda: "abandoned" not in {exchange["name"] for exchange in cluster.api(1).get("exchanges")}, 15, "the exchange is deleted")
        with Connection(cluster.amqp(2), timeout=30) as connection:
            publisher = connection.channel()
            publisher.confirm_select()
            for name, channel in new.items():
                assert publisher.routed(name, "", name.encode()), name
                assert channel.deliveries(1)[0].body == name.encode()
