"""Work queue: publish tasks with confirms, and acknowledge each one after processing it."""

import sys

import pika
from connection import run

QUEUE = "example.tasks"
TASKS = ["task 1", "task 2", "task 3"]


def main(channel) -> None:
    channel.queue_declare(QUEUE, durable=True)
    # The broker acks a task once it is replicated.
    channel.confirm_delivery(on_confirm)
    for task in TASKS:
        channel.basic_publish("", QUEUE, task)

    # The worker holds one task at a time, which leaves the rest for any other workers.
    channel.basic_qos(prefetch_count=1)
    channel.basic_consume(QUEUE, work)


def on_confirm(frame) -> None:
    if isinstance(frame.method, pika.spec.Basic.Nack):
        sys.exit("the broker refused a task")


def work(channel, delivery, _properties, body: bytes) -> None:
    print(f"finished {body.decode()}")
    # Acknowledge after the work. If the worker dies first, the task is redelivered.
    channel.basic_ack(delivery.delivery_tag)
    if body.decode() == TASKS[-1]:
        channel.basic_cancel(delivery.consumer_tag)
        channel.queue_delete(QUEUE, callback=lambda _: channel.close())


run(main)
