"""Publishes each line of standard input at least once, and fails over between nodes.

Usage: reconnect.py URL...
"""

import itertools
import sys
import time
import uuid

import pika
from pika.exceptions import AMQPError

QUEUE = "example.lines"
MAX_ATTEMPTS = 60


class Publisher:
    def __init__(self, urls: list[str]) -> None:
        self.nodes = itertools.cycle([pika.URLParameters(url) for url in urls])
        self.connection = None
        self.channel = None

    def publish(self, body: str) -> None:
        # Every attempt has the same id, so that consumers can recognize duplicates.
        properties = pika.BasicProperties(message_id=str(uuid.uuid4()))
        for _ in range(MAX_ATTEMPTS):
            try:
                if self.connection is None:
                    self.connect()
                self.channel.basic_publish("", QUEUE, body, properties, mandatory=True)
                return
            except (AMQPError, OSError) as error:
                print(f"trying the next node after {error!r}", file=sys.stderr)
                self.close()
                time.sleep(0.5)
        sys.exit(f"failed to publish after {MAX_ATTEMPTS} attempts")

    def connect(self) -> None:
        self.connection = pika.BlockingConnection(next(self.nodes))
        self.channel = self.connection.channel()
        self.channel.confirm_delivery()
        self.channel.queue_declare(QUEUE, durable=True)

    def close(self) -> None:
        connection, self.connection = self.connection, None
        if connection is not None and connection.is_open:
            try:
                connection.close()
            except AMQPError:
                pass  # The node has already closed the connection.


if len(sys.argv) < 2:
    sys.exit(__doc__)
publisher = Publisher(sys.argv[1:])
for line in sys.stdin:
    publisher.publish(line.rstrip("\n"))
    print(f"confirmed {line.rstrip()}", flush=True)
publisher.close()
