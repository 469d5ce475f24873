"""RPC: send a request, and receive the response through direct reply-to."""

import sys

import pika
from connection import run

QUEUE = "example.uppercase"
REPLY_TO = "amq.rabbitmq.reply-to"
TIMEOUT_S = 30


def main(channel) -> None:
    channel.queue_declare(QUEUE, durable=True)
    channel.basic_consume(QUEUE, serve, consumer_tag="server")

    # The caller must consume before it publishes, and on the same channel.
    channel.basic_consume(REPLY_TO, print_reply, auto_ack=True, callback=lambda _: call(channel))


def call(channel) -> None:
    request = pika.BasicProperties(reply_to=REPLY_TO, correlation_id="request-1")
    channel.basic_publish("", QUEUE, "hello", request)
    channel.connection.ioloop.call_later(TIMEOUT_S, lambda: sys.exit("no reply"))


def serve(channel, delivery, properties: pika.BasicProperties, body: bytes) -> None:
    reply = pika.BasicProperties(correlation_id=properties.correlation_id)
    channel.basic_publish("", properties.reply_to, body.upper(), reply)
    channel.basic_ack(delivery.delivery_tag)


def print_reply(channel, _delivery, properties: pika.BasicProperties, body: bytes) -> None:
    print(f"reply to {properties.correlation_id}: {body.decode()}")
    channel.basic_cancel("server")
    channel.queue_delete(QUEUE, callback=lambda _: channel.close())


run(main)
