"""Topics: subscribers select events by routing key pattern."""

from connection import run

EXCHANGE = "example.events"
EXPECTED_MATCHES = 4
# `*` matches one word, and `#` matches zero or more.
matches = {"order.paid.*": [], "#.eu": []}


def main(channel) -> None:
    channel.exchange_declare(EXCHANGE, "topic", durable=True)
    for pattern in matches:
        queue = f"example.{pattern}"
        channel.queue_declare(queue, exclusive=True)
        channel.queue_bind(queue, EXCHANGE, pattern)

    for key in ("order.paid.eu", "order.paid.us", "user.created.eu", "user.created.us"):
        channel.basic_publish(EXCHANGE, key, b"")

    for pattern in matches:
        channel.basic_consume(f"example.{pattern}", receive, auto_ack=True, consumer_tag=pattern)


def receive(channel, delivery, _properties, _body) -> None:
    matches[delivery.consumer_tag].append(delivery.routing_key)
    if sum(map(len, matches.values())) == EXPECTED_MATCHES:
        channel.exchange_delete(EXCHANGE, callback=lambda _: channel.close())


run(main)
for pattern, keys in matches.items():
    for key in keys:
        print(f"{pattern} matched {key}")
