"""Message groups: process accounts concurrently, and each account's events in order."""

import pika
from connection import run

QUEUE = "example.ledger"
in_progress = {}


def main(channel) -> None:
    channel.queue_declare(QUEUE, durable=True, arguments={"x-group-by": "header:account"})
    for account in ("ann", "bob"):
        properties = pika.BasicProperties(headers={"account": account})
        for event in ("opened", "closed"):
            channel.basic_publish("", QUEUE, f"{account} {event}", properties)

    # Any number of workers can consume like this. Together they hold one event per account.
    channel.basic_qos(prefetch_count=10)
    channel.basic_consume(QUEUE, work)


def work(channel, delivery, _properties, body: bytes) -> None:
    event = body.decode()
    in_progress[event] = delivery.delivery_tag
    if event == "ann opened":
        print(f"still working on {event}")
        return
    finish(channel, event)
    if event == "bob closed":
        finish(channel, "ann opened")
    elif event == "ann closed":
        channel.basic_cancel(delivery.consumer_tag)
        channel.queue_delete(QUEUE, callback=lambda _: channel.close())


def finish(channel, event: str) -> None:
    print(f"finished {event}")
    # The acknowledgement releases the account's next event.
    channel.basic_ack(in_progress.pop(event))


run(main)
