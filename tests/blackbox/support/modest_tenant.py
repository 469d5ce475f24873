"""A virtual host with a little steady traffic, which nothing that another one does may disturb."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from amqp import Connection
from targets import Target

VHOST = "modest"
QUEUES = {"on-disk": True, "in-memory": False}
MESSAGES_PER_CONNECTION = 40
PAUSE_S = 0.025
#: Allows for a busy machine. A block of any length is detected by its notification.
TIMEOUT_S = 60


@contextlib.contextmanager
def beside_modest_tenant(cluster: Target) -> Iterator[None]:
    """Runs the tenant at the first node. Fails at the end if it was blocked, closed or nacked, or has missed a message."""
    api = cluster.api(1)
    api.put("vhosts", VHOST)
    api.put("permissions", VHOST, "guest", body={"configure": ".*", "write": ".*", "read": ".*"})
    numbers, closing = itertools.count(), threading.Event()

    def work() -> None:
        while not closing.is_set():
            _use_connection(cluster, numbers)

    _use_connection(cluster, numbers)
    with ThreadPoolExecutor(1) as pool:
        tenant = pool.submit(work)
        try:
            yield
        finally:
            closing.set()
        tenant.result()


def _use_connection(cluster: Target, numbers: Iterator[int]) -> None:
    with Connection(cluster.amqp(1), vhost=VHOST, timeout=TIMEOUT_S) as connection:
        channel = connection.channel()
        channel.confirm_select()
        for queue, durable in QUEUES.items():
            channel.queue_declare(queue, durable=durable)
            channel.consume(queue)
        for queue in itertools.islice(itertools.cycle(QUEUES), MESSAGES_PER_CONNECTION):
            body = b"%100d" % next(numbers)
            number = channel.publish("", queue, body, properties={"delivery_mode": 2})
            connection.pump_for(TIMEOUT_S, lambda: bool(connection.inbox[0]) or any(event.name != "basic.deliver" for event in connection.inbox[channel.number]))
            assert not connection.inbox[0], f"the modest tenant got {connection.inbox[0][0]!r}"
            assert channel.confirms([number]) == {number: "ack"}, "the modest tenant was nacked"
            # A failover or a restore can repeat earlier messages.
            channel.ack(channel.wait("basic.deliver", where=lambda event, body=body: event.body == body).delivery_tag)
            connection.pump_for(PAUSE_S)
