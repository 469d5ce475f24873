"""Opens the connection and the channel that the examples use.

They use SelectConnection, which every pika 1.x has; BlockingConnection is deprecated since 1.5.
Its methods return at once, and pass the broker's reply to their `callback` if they have one.
"""

import os
import sys
from collections.abc import Callable

import pika
from pika.channel import Channel
from pika.exceptions import ChannelClosedByClient, ConnectionClosedByClient

URL = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/%2F")


def run(main: Callable[[Channel], None]) -> None:
    """Calls `main` with a channel, and returns once the program closes it. Exits on any error."""

    def on_channel_open(channel: Channel) -> None:
        channel.add_on_close_callback(on_channel_close)
        main(channel)

    def on_channel_close(_channel: Channel, reason: Exception) -> None:
        if not isinstance(reason, ChannelClosedByClient):
            sys.exit(f"channel closed: {reason!r}")
        connection.close()

    def on_close(_connection: pika.SelectConnection, reason: Exception) -> None:
        if not isinstance(reason, ConnectionClosedByClient):
            sys.exit(f"connection failed: {reason!r}")
        connection.ioloop.stop()

    connection = pika.SelectConnection(
        pika.URLParameters(URL),
        on_open_callback=lambda _: connection.channel(on_open_callback=on_channel_open),
        on_open_error_callback=on_close,
        on_close_callback=on_close,
    )
    connection.ioloop.start()
