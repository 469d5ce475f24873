"""Topics: subscribers select events by routing key pattern."""

import os

import pika

URL = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/%2F")
EXCHANGE = "example.events"

with pika.BlockingConnection(pika.URLParameters(URL)) as connection:
    channel = connection.channel()
    channel.exchange_declare(EXCHANGE, "topic")

    # `*` matches one word, and `#` matches zero or more.
    queues = {}
    for pattern in ("order.paid.*", "#.eu"):
        queues[pattern] = channel.queue_declare("", exclusive=True).method.queue
        channel.queue_bind(queues[pattern], EXCHANGE, pattern)

    for key in ("order.paid.eu", "order.paid.us", "user.created.eu", "user.created.us"):
        channel.basic_publish(EXCHANGE, key, b"")

    for pattern, queue in queues.items():
        while delivery := channel.basic_get(queue, auto_ack=True)[0]:
            print(f"{pattern} matched {delivery.routing_key}")

    channel.exchange_delete(EXCHANGE)
