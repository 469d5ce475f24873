"""Consistent hashing: spread accounts over queues, keeping each account's events in order."""

from connection import run

EXCHANGE = "example.accounts"
EVENTS = [(account, event) for event in ("opened", "closed") for account in ("ann", "bob", "cat")]
received = {"example.part1": [], "example.part2": []}


def main(channel) -> None:
    channel.exchange_declare(EXCHANGE, "x-consistent-hash", durable=True)
    for queue in received:
        channel.queue_declare(queue, durable=True)
        # The binding key is the queue's weight.
        channel.queue_bind(queue, EXCHANGE, "1")

    for account, event in EVENTS:
        channel.basic_publish(EXCHANGE, account, f"{account} {event}")

    for queue in received:
        channel.basic_consume(queue, receive, auto_ack=True, consumer_tag=queue)


def receive(channel, delivery, _properties, body: bytes) -> None:
    received[delivery.consumer_tag].append(body.decode())
    if sum(map(len, received.values())) == len(EVENTS):
        for queue in received:
            channel.basic_cancel(queue)
            channel.queue_delete(queue)
        channel.exchange_delete(EXCHANGE, callback=lambda _: channel.close())


run(main)
for queue, events in received.items():
    for event in events:
        print(f"{queue}: {event}")
