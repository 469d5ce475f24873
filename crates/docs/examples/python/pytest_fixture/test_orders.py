"""Tests that use the `broker` fixture of conftest.py."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import aio_pika

if TYPE_CHECKING:
    from conftest import Broker


async def publish_and_count(url: str, routing_key: str) -> int | None:
    """Publishes one order, and returns the number of messages that wait for billing."""
    async with await aio_pika.connect(url) as connection:
        channel = await connection.channel()
        orders = await channel.get_exchange("orders")
        await orders.publish(aio_pika.Message(b"order 1"), routing_key, mandatory=False)
        billing = await channel.declare_queue("billing", passive=True)
        return billing.declaration_result.message_count


def test_paid_order_is_billed(broker: Broker) -> None:
    assert asyncio.run(publish_and_count(broker.amqp_url, "eu.paid")) == 1


def test_cancelled_order_is_not_billed(broker: Broker) -> None:
    # The message of the first test has gone with its node.
    assert asyncio.run(publish_and_count(broker.amqp_url, "eu.cancelled")) == 0
