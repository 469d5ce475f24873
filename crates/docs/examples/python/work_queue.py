"""Work queue: publish tasks with confirms, and acknowledge each one after processing it."""

import os

import pika

URL = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/%2F")
QUEUE = "example.tasks"
TASKS = 3

with pika.BlockingConnection(pika.URLParameters(URL)) as connection:
    publisher = connection.channel()
    publisher.queue_declare(QUEUE, durable=True)
    # In confirm mode, basic_publish returns once the message is replicated, or raises an exception.
    publisher.confirm_delivery()
    for number in range(1, TASKS + 1):
        publisher.basic_publish("", QUEUE, f"task {number}", mandatory=True)

    worker = connection.channel()
    # The worker holds one task at a time, which leaves the rest for any other workers.
    worker.basic_qos(prefetch_count=1)
    deliveries = worker.consume(QUEUE)
    for _ in range(TASKS):
        delivery, _, body = next(deliveries)
        print(f"finished {body.decode()}")
        # Acknowledge after the work. If the worker dies first, the task is redelivered.
        worker.basic_ack(delivery.delivery_tag)
    worker.cancel()

    publisher.queue_delete(QUEUE)
