"""Publish/subscribe: a fanout exchange copies each message to every subscriber."""

import os

import pika

URL = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/%2F")
EXCHANGE = "example.news"

with pika.BlockingConnection(pika.URLParameters(URL)) as connection:
    channel = connection.channel()
    channel.exchange_declare(EXCHANGE, "fanout")

    # Each subscriber needs its own queue. An exclusive queue is deleted with its connection.
    queues = {}
    for subscriber in ("cache", "search"):
        queues[subscriber] = channel.queue_declare("", exclusive=True).method.queue
        channel.queue_bind(queues[subscriber], EXCHANGE)

    channel.basic_publish(EXCHANGE, "", "price changed")

    for subscriber, queue in queues.items():
        _, _, body = next(channel.consume(queue, auto_ack=True))
        print(f"{subscriber} received {body.decode()}")
        channel.cancel()

    channel.exchange_delete(EXCHANGE)
