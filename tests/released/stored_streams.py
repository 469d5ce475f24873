"""The stored data of feature levels 7 and 8: streams, chunk files, deduplication keys, exchange histories and a shovel."""

from __future__ import annotations

import hashlib
from typing import Any

from amqp import Connection
from targets import Target, eventually

LEVEL = 8
VHOST = "streams"
STREAM = {"x-queue-type": "stream"}
PRICE_KEY = "k"
PERSISTENT = {"delivery_mode": 2}
#: Enough to exceed a shard's log, so that the oldest messages move to chunk and segment files.
BACKLOG_MESSAGES = 300
BACKLOG_BODY_BYTES = 256 << 10


def fill(target: Target) -> None:
    """Fills a virtual host of its own."""
    api = target.api(1)
    api.put("vhosts", VHOST, body={})
    api.put("permissions", VHOST, "guest", body={"configure": ".*", "write": ".*", "read": ".*"})
    with Connection(target.amqp(1), vhost=VHOST) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare("events", arguments=STREAM)
        channel.queue_declare("once", arguments={"x-message-deduplication": True})
        channel.exchange_declare("news", "x-recent-history")
        for queue in ("from", "to"):
            channel.queue_declare(queue)
        for number in range(40):
            body = b"message %d" % number
            assert channel.routed("", "events", body, properties=PERSISTENT, headers={"x-stream-filter-value": str(number % 3)})
            assert channel.routed("", "once", body, properties=PERSISTENT, headers={"x-deduplication-header": number % 25})
            channel.publish_confirmed("news", "key", body, properties=PERSISTENT)
        assert channel.routed("", "from", b"shovelled", properties=PERSISTENT)
        api.put("streams", VHOST, "events", "offsets", "billing", body={"offset": 21})
        shovel = {"src-uri": f"amqp:///{VHOST}", "src-queue": "from", "dest-uri": f"amqp:///{VHOST}", "dest-queue": "to"}
        api.put("parameters", "shovel", VHOST, "mover", body={"value": shovel})
        eventually(lambda: [api.get("queues", VHOST, queue)["messages"] for queue in ("from", "to")] == [0, 1], 30, "the shovel has moved the message")


def fill_backlogs(target: Target) -> None:
    """Adds a queue and a stream whose oldest messages have left the log."""
    with Connection(target.amqp(1), vhost=VHOST) as connection:
        channel = connection.channel()
        channel.confirm_select()
        for name, arguments in (("backlog", None), ("long stream", STREAM)):
            channel.queue_declare(name, arguments=arguments)
            for number in range(BACKLOG_MESSAGES):
                assert channel.routed("", name, (b"%7d " % number) * (BACKLOG_BODY_BYTES // 8), properties=PERSISTENT, timeout=60)


def fill_variants(target: Target) -> None:
    """Truncates a stream, and adds a super stream and a last-value exchange."""
    api = target.api(1)
    api.post("streams", VHOST, "events", "truncate", body={"before": 10})
    api.put("stream", "super-streams", VHOST, "invoices", body={"partitions": 2})
    with Connection(target.amqp(1), vhost=VHOST) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.exchange_declare("prices", "x-lvc")
        for number in range(3):
            channel.publish_confirmed("prices", PRICE_KEY, b"price %d" % number, properties=PERSISTENT)


def stream_messages(target: Target, stream: dict[str, Any]) -> dict[str, Any]:
    """Returns the number and the hash of a stream's messages."""
    count = target.api(1).get("queues", stream["vhost"], stream["name"])["messages"]
    seen = hashlib.sha256()
    with Connection(target.amqp(1), vhost=stream["vhost"]) as connection:
        channel = connection.channel()
        channel.qos(max(count, 1))
        channel.consume(stream["name"], arguments={"x-stream-offset": "first"})
        for message in channel.deliveries(count, timeout=60):
            seen.update(message.header_raw + message.body)
    return {"messages": count, "redelivered": 0, "sha256": seen.hexdigest()}


def look(target: Target, vhost: str) -> dict[str, Any]:
    """Returns the state that neither the definitions nor the messages show. Release 8b40c5b has it in the default virtual host."""
    api = target.api(1)
    with Connection(target.amqp(1), vhost=vhost) as connection:
        channel = connection.channel()
        queue = channel.queue_declare("", durable=False, exclusive=True).queue
        channel.queue_bind(queue, "news", "key")
        if any(exchange["name"] == "prices" for exchange in api.get("exchanges", vhost)):
            channel.queue_bind(queue, "prices", PRICE_KEY)
        history = [body.decode() for body in channel.bodies(queue)]
    eventually(lambda: [shovel["state"] for shovel in api.get("shovels", vhost)] == ["running"], 30, "the shovel runs")
    return {
        "history": history,
        "offsets": api.get("stream", vhost, "events", "tracking")["offsets"],
        "deduplication keys": api.get("queues", vhost, "once")["deduplication_keys"],
    }
