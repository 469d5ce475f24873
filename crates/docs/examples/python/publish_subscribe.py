"""Publish/subscribe: a fanout exchange copies each message to every subscriber."""

from connection import run

EXCHANGE = "example.news"
SUBSCRIBERS = ["cache", "search"]
received = []


def main(channel) -> None:
    channel.exchange_declare(EXCHANGE, "fanout", durable=True)

    # Each subscriber needs its own queue. An exclusive queue is deleted with its connection.
    for subscriber in SUBSCRIBERS:
        queue = f"example.{subscriber}"
        channel.queue_declare(queue, exclusive=True)
        channel.queue_bind(queue, EXCHANGE)

    channel.basic_publish(EXCHANGE, "", "price changed")

    for subscriber in SUBSCRIBERS:
        channel.basic_consume(f"example.{subscriber}", receive, auto_ack=True, consumer_tag=subscriber)


def receive(channel, delivery, _properties, body: bytes) -> None:
    received.append(f"{delivery.consumer_tag} received {body.decode()}")
    if len(received) == len(SUBSCRIBERS):
        channel.exchange_delete(EXCHANGE, callback=lambda _: channel.close())


run(main)
print("\n".join(sorted(received)))
