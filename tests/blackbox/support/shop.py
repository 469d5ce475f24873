"""A small shop's exchanges and queues with steady traffic: something for the web page to show."""

from __future__ import annotations

import contextlib
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Iterator

import pika

from browser import MARKUP
from targets import Target

EXCHANGES = {"orders": "topic", "shipping": "headers", "unrouted": "fanout", "notify": "direct"}
BINDINGS = [
    ("orders", "billing", "order.paid.*", {}), ("orders", "audit", "order.#", {}), ("orders", "refunds", "order.refund.*", {}),
    ("orders", "shipping", "order.paid.#", {}), ("shipping", "shipping.express", "", {"speed": "express"}),
    ("shipping", "shipping.standard", "", {"speed": "standard"}), ("unrouted", "lost-and-found", "", {}),
    ("notify", "mail", "mail", {}), ("notify", "audit", "mail", {}), ("notify", MARKUP, MARKUP, {}),
]
CONSUMED = ["billing", "audit", "shipping.standard", "mail"]
#: The queues with traffic live in memory, so that their rates hold whatever the disk and elections do beside a browser.
DURABLE = ["refunds", "lost-and-found", MARKUP]
#: Exchange, routing key and the header `speed` of the messages, in turn.
ROUND = [*[("orders", "order.paid.eu", "standard")] * 3, ("orders", "order.paid.us", "express"), ("notify", "mail", "")]
A_SECOND = 20


def definitions(exchanges: dict[str, str], bindings: list[tuple[str, str, str, dict]]) -> dict:
    """Exchanges by their types, bindings, and a queue for each other name that is bound."""
    queues = sorted({to for _, to, _, _ in bindings} - set(exchanges))
    return {
        "exchanges": [{"name": name, "type": kind, "durable": True} for name, kind in exchanges.items()],
        "queues": [{"name": name, "durable": name in DURABLE} for name in queues],
        "bindings": [
            {"source": source, "destination": to, "destination_type": "exchange" if to in exchanges else "queue", "routing_key": key, "arguments": arguments}
            for source, to, key, arguments in bindings
        ],
    }


@contextlib.contextmanager
def running(cluster: Target) -> Iterator[None]:
    """The shop in the virtual host `/`, with its client at the second node."""
    api = cluster.api(1)
    api.post("definitions", "/", body=definitions(EXCHANGES, BINDINGS))
    api.put("policies", "/", "catch-all", body={"pattern": "^orders$", "apply-to": "exchanges", "definition": {"alternate-exchange": "unrouted"}})
    api.put("policies", "/", "bounded", body={"pattern": "^billing$", "priority": 5, "definition": {"max-length": 50000, "dead-letter-exchange": "unrouted"}})
    closing = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        client = pool.submit(_trade, cluster, closing)
        try:
            yield
        finally:
            closing.set()
            client.result()


def _trade(cluster: Target, closing: threading.Event) -> None:
    with pika.BlockingConnection(pika.ConnectionParameters(*cluster.amqp(2), client_properties={"connection_name": MARKUP})) as connection:
        channel = connection.channel()
        for queue in CONSUMED:
            channel.basic_consume(queue, lambda _, delivery, *__: channel.basic_ack(delivery.delivery_tag), consumer_tag=f"{queue}-worker")
        begun = time.monotonic()
        for number, (exchange, key, speed) in enumerate(itertools.cycle(ROUND)):
            if closing.is_set():
                return
            channel.basic_publish(exchange, key, f'{{"order": {number}}}', pika.BasicProperties(headers={"speed": speed}))
            connection.sleep(max(0, begun + number / A_SECOND - time.monotonic()))
