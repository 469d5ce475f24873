"""Publishes each line of standard input at least once, and fails over between nodes.

Usage: reconnect.py URL...
"""

import itertools
import sys
import time
import uuid

import pika

QUEUE = "example.lines"
MAX_ATTEMPTS = 60


class Publisher:
    """Runs the connection's I/O loop only while it waits for the broker."""

    def __init__(self, urls: list[str]) -> None:
        self.nodes = itertools.cycle([pika.URLParameters(url) for url in urls])
        self.connection = None
        self.channel = None
        self.result = None

    def publish(self, body: str) -> None:
        # Every attempt has the same id, so that consumers can recognize duplicates.
        properties = pika.BasicProperties(message_id=str(uuid.uuid4()))
        for _ in range(MAX_ATTEMPTS):
            try:
                if self.connection is None:
                    self.connect()
                self.channel.basic_publish("", QUEUE, body, properties, mandatory=True)
                if isinstance(self.wait().method, pika.spec.Basic.Nack):
                    raise ConnectionError("the publish was nacked")
                return
            except (pika.exceptions.AMQPError, ConnectionError) as error:
                print(f"trying the next node after {error!r}", file=sys.stderr)
                self.close()
                time.sleep(0.5)
        sys.exit(f"failed to publish after {MAX_ATTEMPTS} attempts")

    def connect(self) -> None:
        self.connection = pika.SelectConnection(next(self.nodes), self.finish, self.fail, self.fail)
        self.wait()
        self.connection.channel(on_open_callback=self.finish)
        self.channel = self.wait()
        self.channel.add_on_close_callback(self.fail)
        self.channel.add_on_return_callback(lambda channel, returned, *_: self.fail(channel, returned))
        self.channel.confirm_delivery(self.finish)
        self.channel.queue_declare(QUEUE, durable=True, callback=self.finish)
        self.wait()

    def close(self) -> None:
        if self.connection is None:
            return
        if self.connection.is_open:
            self.connection.close()
        while not self.connection.is_closed:
            self.connection.ioloop.start()
        self.connection.ioloop.close()
        self.connection = None

    def wait(self):
        """Returns the value that a callback passes to `finish`, or raises the error of `fail`."""
        self.result = None
        self.connection.ioloop.start()
        if isinstance(self.result, Exception):
            raise self.result
        return self.result

    def finish(self, result) -> None:
        # The first result counts: a returned message is acked too.
        self.result = self.result or result
        self.connection.ioloop.stop()

    def fail(self, _source, reason) -> None:
        self.finish(ConnectionError(repr(reason)))


if len(sys.argv) < 2:
    sys.exit(__doc__)
publisher = Publisher(sys.argv[1:])
for line in sys.stdin:
    publisher.publish(line.rstrip("\n"))
    print(f"confirmed {line.rstrip()}", flush=True)
publisher.close()
