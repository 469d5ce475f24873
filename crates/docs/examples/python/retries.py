"""Retries: a rejected message waits in a second queue, whose TTL sends it back."""

import os

import pika

URL = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/%2F")
WORK, WAIT, FAILED = "example.work", "example.wait", "example.failed"
MAX_ATTEMPTS = 3


def dead_letter_to(queue: str) -> dict[str, str]:
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


def rejections(properties: pika.BasicProperties) -> int:
    """Returns how often the message was rejected, according to its x-death header."""
    deaths = (properties.headers or {}).get("x-death", [])
    return sum(int(death["count"]) for death in deaths if death["reason"] == "rejected")


with pika.BlockingConnection(pika.URLParameters(URL)) as connection:
    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_declare(WORK, durable=True, arguments=dead_letter_to(WAIT))
    channel.queue_declare(WAIT, durable=True, arguments={**dead_letter_to(WORK), "x-message-ttl": 200})
    channel.queue_declare(FAILED, durable=True)

    channel.basic_publish("", WORK, "send invoice")

    for delivery, properties, body in channel.consume(WORK):
        attempt = rejections(properties) + 1
        print(f"attempt {attempt} failed")
        if attempt < MAX_ATTEMPTS:
            channel.basic_reject(delivery.delivery_tag, requeue=False)
            continue
        # Acknowledge only after the copy is confirmed, so that a crash cannot lose the message.
        channel.basic_publish("", FAILED, body, properties, mandatory=True)
        channel.basic_ack(delivery.delivery_tag)
        break
    channel.cancel()

    _, _, body = channel.basic_get(FAILED, auto_ack=True)
    print(f"gave up on {body.decode()}")

    for queue in (WORK, WAIT, FAILED):
        channel.queue_delete(queue)
