"""RPC: send a request, and receive the response through direct reply-to."""

import os

import pika

URL = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/%2F")
QUEUE = "example.uppercase"
REPLY_TO = "amq.rabbitmq.reply-to"
TIMEOUT_S = 30


def serve(channel, delivery, properties: pika.BasicProperties, body: bytes) -> None:
    reply = pika.BasicProperties(correlation_id=properties.correlation_id)
    channel.basic_publish("", properties.reply_to, body.upper(), reply)
    channel.basic_ack(delivery.delivery_tag)


def print_reply(channel, _delivery, properties: pika.BasicProperties, body: bytes) -> None:
    print(f"reply to {properties.correlation_id}: {body.decode()}")
    channel.stop_consuming()


def time_out() -> None:
    raise TimeoutError("no reply")


with pika.BlockingConnection(pika.URLParameters(URL)) as connection:
    server = connection.channel()
    server.queue_declare(QUEUE, durable=True)
    server.basic_consume(QUEUE, serve)

    # The caller must consume before it publishes, and on the same channel.
    caller = connection.channel()
    caller.basic_consume(REPLY_TO, print_reply, auto_ack=True)
    request = pika.BasicProperties(reply_to=REPLY_TO, correlation_id="request-1")
    caller.basic_publish("", QUEUE, "hello", request)
    connection.call_later(TIMEOUT_S, time_out)
    caller.start_consuming()

    server.queue_delete(QUEUE)
