"""Clients for the tests of message groups. A message's key is the first letter of its body, and `-` means none."""

from __future__ import annotations

import itertools
import secrets
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from amqp import Channel, Connection

BY_HEADER = {"x-group-by": "header:key"}
HOUR_MS = 3_600_000


class GroupedQueue:
    """A queue, and one channel that publishes to it and receives from it. It is new unless it is named."""

    def __init__(self, connection: Connection, arguments: dict[str, Any] = BY_HEADER, *, durable: bool = True, name: str = "") -> None:
        self.ch = connection.channel()
        self.ch.confirm_select()
        self.name = name or self.ch.queue_declare(secrets.token_hex(4), durable=durable, arguments=arguments).queue
        #: The latest delivery tag of each body.
        self.tags: dict[str, int] = {}

    def other_channel(self) -> GroupedQueue:
        return GroupedQueue(self.ch.connection, name=self.name)

    def send(self, *bodies: str, headers: dict[str, Any] | None = None, **properties: Any) -> None:
        numbers = []
        for body in bodies:
            key = {} if body[0] == "-" else {"key": body[0]}
            numbers.append(self.ch.publish("", self.name, body.encode(), headers=key | (headers or {}), properties=properties))
        assert set(self.ch.confirms(numbers).values()) == {"ack"}

    def consume(self, tag: str = "", **options: Any) -> str:
        return self.ch.consume(self.name, tag, **options)

    def expect(self, *bodies: str) -> None:
        """Asserts that these are the next deliveries."""
        events = self.ch.deliveries(len(bodies))
        assert tuple(event.body.decode() for event in events) == bodies
        self.tags |= {event.body.decode(): event.delivery_tag for event in events}

    def expect_only(self, *bodies: str) -> None:
        """Also asserts that no other message is deliverable, which would precede a new one without a key."""
        self.expect(*bodies)
        self.send("-end")
        self.expect("-end")
        self.ack("-end")

    def get_all(self) -> list[str]:
        """Gets the deliverable messages, and leaves them unacknowledged."""
        events = list(iter(lambda: self.ch.get(self.name, no_ack=False), None))
        self.tags |= {event.body.decode(): event.delivery_tag for event in events}
        return [event.body.decode() for event in events]

    def ack(self, body: str) -> None:
        self.ch.ack(self.tags[body])

    def reject(self, body: str, *, requeue: bool) -> None:
        self.ch.reject(self.tags[body], requeue)


def process(channels: Iterable[Channel], log: list[str]) -> None:
    """Logs and acknowledges the deliveries that have arrived."""
    for channel in channels:
        for event in channel.deliveries(len(channel.quiet(0.002, "basic.deliver"))):
            log.append(event.body.decode())
            channel.ack(event.delivery_tag)


def by_key(bodies: Iterable[str]) -> dict[str, list[str]]:
    """Returns the bodies of each key, without the immediate repetitions that a failover may cause."""
    groups = defaultdict(list)
    for body in bodies:
        groups[body[0]].append(body)
    return {key: [body for body, _ in itertools.groupby(group)] for key, group in groups.items()}
