"""The state that queue rules store: priorities, delays, deadlines, dead letters, parked messages and a pause."""

from __future__ import annotations

from amqp import Connection
from targets import Target, eventually

TEN_YEARS_MS = 315_000_000_000
QUEUES = {
    "ranked": {"x-max-priority": 9},
    "dead": None,
    "dying": {"x-dead-letter-exchange": "dead", "x-max-length": 5},
    "delayed": None,
    "parking": {"x-dead-letter-exchange": "nowhere"},
    "exact": {"x-expiry": "exact", "x-message-ttl": TEN_YEARS_MS},
    "paused": None,
    "single": {"x-single-active-consumer": True},
}


def fill(target: Target) -> None:
    """Adds queues to the default virtual host."""
    api = target.api(1)
    with Connection(target.amqp(1)) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.exchange_declare("dead", "fanout")
        channel.exchange_declare("wait", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
        for name, arguments in QUEUES.items():
            channel.queue_declare(name, arguments=arguments)
        channel.queue_bind("dead", "dead")
        channel.queue_bind("delayed", "wait")
        for number in range(30):
            for name in ("ranked", "dying", "parking", "exact", "paused"):
                assert channel.routed("", name, f"{name} {number}".encode(), properties={"delivery_mode": 2, "priority": number * 7 % 10})
            delay_ms = TEN_YEARS_MS if number % 3 else 1
            assert channel.routed("wait", "", b"delayed %d" % number, properties={"delivery_mode": 2}, headers={"x-delay": delay_ms})
        for _ in range(10):
            channel.reject(channel.get("parking", no_ack=False).delivery_tag, requeue=False)
    api.put("queues", "/", "paused", "pause")
    eventually(lambda: api.get("queues", "/", "dead")["messages"] == 25, 30, "the dead letters have arrived")
    eventually(lambda: api.get("queues", "/", "parking")["messages_parked"] == 10, 30, "the rejected messages are parked")
