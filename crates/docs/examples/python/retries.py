"""Retries: a rejected message waits in a second queue, whose TTL sends it back."""

import pika
from connection import run

WORK, WAIT, FAILED = "example.work", "example.wait", "example.failed"
MAX_ATTEMPTS = 3


def main(channel) -> None:
    channel.queue_declare(WORK, durable=True, arguments=dead_letter_to(WAIT))
    channel.queue_declare(WAIT, durable=True, arguments={**dead_letter_to(WORK), "x-message-ttl": 200})
    channel.queue_declare(FAILED, durable=True)

    channel.basic_publish("", WORK, "send invoice")

    channel.basic_consume(WORK, work, consumer_tag=WORK)


def dead_letter_to(queue: str) -> dict[str, str]:
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


def work(channel, delivery, properties: pika.BasicProperties, body: bytes) -> None:
    attempt = rejections(properties) + 1
    print(f"attempt {attempt} failed")
    if attempt < MAX_ATTEMPTS:
        channel.basic_reject(delivery.delivery_tag, requeue=False)
        return

    # Acknowledge only after the copy is confirmed, so that a crash cannot lose the message.
    def on_confirm(frame) -> None:
        if isinstance(frame.method, pika.spec.Basic.Ack):
            channel.basic_ack(delivery.delivery_tag)
            channel.basic_get(FAILED, report, auto_ack=True)
        else:
            channel.basic_publish("", FAILED, body, properties)

    channel.confirm_delivery(on_confirm)
    channel.basic_publish("", FAILED, body, properties)


def rejections(properties: pika.BasicProperties) -> int:
    """Returns how often the message was rejected, according to its x-death header."""
    deaths = (properties.headers or {}).get("x-death", [])
    return sum(int(death["count"]) for death in deaths if death["reason"] == "rejected")


def report(channel, _delivery, _properties, body: bytes) -> None:
    print(f"gave up on {body.decode()}")
    channel.basic_cancel(WORK)
    channel.queue_delete(WORK)
    channel.queue_delete(WAIT)
    channel.queue_delete(FAILED, callback=lambda _: channel.close())


run(main)
