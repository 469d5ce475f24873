"""The stored data of feature level 9: message groups, the routing history and AMQP 1.0 messages."""

from __future__ import annotations

from typing import Any

from amqp import Connection
from amqp10_client import Client
from amqp10_types import ACCEPTED, Message, Symbol, Ulong, Ushort
from targets import Target

LEVEL = 9
#: The queue of AMQP 1.0 messages. Data that has it also has the rest.
TYPED = "typed"
TYPED_MESSAGES = 5
#: The queues with messages that `basic.get` does not reach, and the route that lists them.
HELD = {"grouped": "messages", "paused": "messages", "parking": "parked", "delayed": "delayed"}


def fill(target: Target) -> None:
    """Adds queues to the default virtual host, and an exchange that remains only in the history."""
    with Connection(target.amqp(1)) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare("grouped", arguments={"x-group-by": "header:key"})
        channel.queue_declare(TYPED)
        for number in range(30):
            assert channel.routed("", "grouped", b"%d" % number, properties={"delivery_mode": 2}, headers={"key": number % 7})
        channel.exchange_declare("gone", "topic")
        channel.queue_bind("grouped", "gone", "a.#")
        channel.exchange_delete("gone")
    with Client(target.amqp(1)) as client:
        sender = client.session().sender(f"/queues/{TYPED}")
        for number in range(TYPED_MESSAGES):
            # AMQP 0-9-1 can express neither this body nor these types.
            properties = {"message_id": Ulong(number), "subject": "s", "group_id": "g"}
            message = Message(value={"n": [number, Symbol("s")]}, header={"durable": True}, properties=properties, application={"p": Ushort(7)})
            assert sender.send(message) == ACCEPTED


def look(target: Target) -> dict[str, Any]:
    """Returns what `basic.get` cannot show: AMQP 1.0 encodings, held messages, and the history by id."""
    api = target.api(1)
    with Client(target.amqp(1)) as client:
        typed = [delivery.bare.hex() for delivery in client.session().receiver(f"/queues/{TYPED}", credit=TYPED_MESSAGES).take(TYPED_MESSAGES)]
        client.close()
    queues = [queue["name"] for queue in api.get("queues", "/") if queue["name"] in HELD]
    held = {queue: api.request("GET", "queues", "/", queue, HELD[queue], query="count=100")[1] for queue in queues}
    changes = api.request("GET", "routing", "history", query="limit=1000")[1]["changes"]
    return {
        "AMQP 1.0 messages": typed,
        "held messages": {queue: [row["payload"] for row in rows] for queue, rows in held.items()},
        "routing history": {str(change["id"]): change for change in changes},
    }
