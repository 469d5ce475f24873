"""Consistent hashing: spread accounts over queues, keeping each account's events in order."""

import os

import pika

URL = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/%2F")
EXCHANGE = "example.accounts"
QUEUES = ["example.part1", "example.part2"]

with pika.BlockingConnection(pika.URLParameters(URL)) as connection:
    channel = connection.channel()
    channel.confirm_delivery()
    channel.exchange_declare(EXCHANGE, "x-consistent-hash")
    for queue in QUEUES:
        channel.queue_declare(queue, durable=True)
        # The binding key is the queue's weight.
        channel.queue_bind(queue, EXCHANGE, "1")

    for event in ("opened", "closed"):
        for account in ("ann", "bob", "cat"):
            channel.basic_publish(EXCHANGE, account, f"{account} {event}")

    for queue in QUEUES:
        while body := channel.basic_get(queue, auto_ack=True)[2]:
            print(f"{queue}: {body.decode()}")
        channel.queue_delete(queue)

    channel.exchange_delete(EXCHANGE)
