"""Seeded random AMQP 1.0 messages in queues of their own, which are the same in every virtual host."""

import random
import uuid

from amqp10_client import Delivery, Receiver, Session
from amqp10_types import REJECTED, Described, Message, Symbol, Timestamp, Ubyte, Uint, Ulong, encode
from links import Site

PATTERN, MESSAGES = "^amqp10", 40
#: Every queue gets every message. Those of `DEAD` have been dead-lettered once.
CLASSIC, QUORUM, DEAD, STREAM = QUEUES = ["amqp10.classic", "amqp10.quorum", "amqp10.dead", "amqp10.stream"]
VALUES = ["text", b"\0\xff", uuid.UUID(int=7), Ulong(2**63 + 1), Timestamp(1125), Symbol("s"), 1.5, True]
PROPERTIES = {
    "message_id": VALUES[:4],
    "correlation_id": [*VALUES[:4], "long" * 100],
    "user_id": [b"guest"],
    "to": ["/queues/somewhere"],
    "subject": ["created"],
    "reply_to": ["/exchanges/amq.direct/answers", "/queues/back"],
    "content_type": ["a/b"],
    "creation_time": [1_700_000_000_125],
    "group_id": ["g"],
    "group_sequence": [3],
    "reply_to_group_id": ["r"],
}


def fill(seed: int, site: Site) -> None:
    site.channel.exchange_declare("amqp10", "fanout")
    site.channel.queue_declare(DEAD)
    arguments = {name: {"x-queue-type": name.split(".")[1]} for name in (CLASSIC, QUORUM, STREAM)}
    for name, of_queue in (arguments | {"rejecting": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": DEAD}}).items():
        site.channel.queue_declare(name, arguments=of_queue)
        site.channel.queue_bind(name, "amqp10")
    draws = random.Random(seed)
    site.send("/exchanges/amqp10/key", [random_message(draws, number) for number in range(MESSAGES)])
    for delivery in subscribe(site.open_session(), "rejecting").take(MESSAGES):
        delivery.settle(REJECTED)


def random_message(draws: random.Random, number: int) -> Message:
    def some(options: dict[str, list]) -> dict:
        return {key: draws.choice(values) for key, values in options.items() if draws.random() < 0.4}

    return Message(
        b"%d " % number * draws.choice([0, 1, 10, 50_000]),
        value=draws.choice([..., ..., f"text {number}", {"number": number}]),
        header={"durable": True} | some({"priority": [Ubyte(2)], "ttl": [Uint(3_600_000)]}),
        annotations=some({"x-opt-a": VALUES, "x-b": VALUES}),
        properties=some(PROPERTIES),
        application=some({"tenant": VALUES, "x-request": VALUES}),
        footer=some({"x-sum": VALUES}),
    )


def subscribe(session: Session, queue: str) -> Receiver:
    offset = Symbol("rabbitmq:stream-offset-spec")
    source = {"filter": {offset: Described(offset, "first")}} if queue == STREAM else None
    return session.receiver(f"/queues/{queue}", credit=2 * MESSAGES, source=source)


def describe(delivery: Delivery) -> tuple:
    """Returns what a receiver sees of a message, without the values that are local to a broker."""
    message = delivery.message
    annotations = {key: encode(value) for key, value in message.annotations.items() if key not in ("x-opt-deaths", "x-stream-offset")}
    deaths = [{key: value for key, value in death.items() if not key.endswith("-time")} for death in message.annotations.get("x-opt-deaths", [])]
    return [message.header.get(key) for key in ("durable", "priority", "ttl")], annotations, deaths, delivery.bare
