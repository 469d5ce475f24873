"""A queue that is deleted during a publish does not fail a message that another queue has."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest


def come_and_go(nodes: Any) -> None:
    for node in nodes.distinct:
        on = nodes.connect(node).channel()
        for durable in (False, True):
            for auto_delete in (False, True):
                queue = f"subscriber-{node}-{durable}-{auto_delete}"
                on.queue_declare(queue, durable=durable, auto_delete=auto_delete)
                on.queue_bind(queue, "amq.fanout")
                if auto_delete:
                    on.cancel(on.consume(queue))
                else:
                    on.queue_delete(queue)


@pytest.mark.parametrize("mode", ["confirm", "transaction"])
def test_leaving_subscribers_fail_no_publish(nodes: Any, mode: str) -> None:
    publisher = nodes.channel(1, confirm=mode == "confirm")
    publisher.queue_declare("archive", durable=False)
    publisher.queue_bind("archive", "amq.fanout")
    if mode == "transaction":
        publisher.call("tx.select")
    published = 0
    with ThreadPoolExecutor() as pool:
        subscribers = pool.submit(come_and_go, nodes)
        while not subscribers.done():
            if mode == "confirm":
                assert publisher.routed("amq.fanout", "")
            else:
                publisher.publish("amq.fanout", "")
                publisher.call("tx.commit")
            published += 1
        subscribers.result()
    assert publisher.exists("archive").message_count == published
