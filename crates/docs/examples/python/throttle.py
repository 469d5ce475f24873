"""Throttling: the queue delivers two calls per second, however many workers it has."""

import time

from connection import run

QUEUE = "example.calls"
CALLS = ["call 1", "call 2", "call 3"]
started = time.monotonic()


def main(channel) -> None:
    channel.queue_declare(QUEUE, durable=True, arguments={"x-delivery-rate": 2})
    for call in CALLS:
        channel.basic_publish("", QUEUE, call)

    # With a larger prefetch, a worker that stalls could later make several calls at once.
    channel.basic_qos(prefetch_count=1)
    channel.basic_consume(QUEUE, work)


def work(channel, delivery, _properties, body: bytes) -> None:
    print(f"made {body.decode()}")
    channel.basic_ack(delivery.delivery_tag)
    if body.decode() == CALLS[-1]:
        print("that took", "at least" if time.monotonic() - started > 0.95 else "less than", "a second")
        channel.basic_cancel(delivery.consumer_tag)
        channel.queue_delete(QUEUE, callback=lambda _: channel.close())


run(main)
