"""A pytest fixture that gives each test a Warren node of its own. Copy this file into your tests.

It runs `warren` from PATH, or the program that WARREN_BIN names. pytest shows the node's log when
a test fails.
"""

import os
import subprocess
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

WARREN = os.environ.get("WARREN_BIN", "warren")
DEFINITIONS = Path(__file__).with_name("definitions.yaml")


@dataclass(frozen=True)
class Broker:
    amqp_url: str
    stream_url: str
    #: The HTTP API. Log in as guest with the password guest.
    http_url: str


@pytest.fixture
def broker() -> Iterator[Broker]:
    """A running node with the queues and exchanges of definitions.yaml, and no messages."""
    # Port 0 leaves the default ports to a broker that you run by hand.
    command = [WARREN, "--dev", "--definitions", str(DEFINITIONS), "--set", "amqp.listen=127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as node:
        try:
            assert node.stdout is not None
            yield read_urls(node.stdout)
        finally:
            node.terminate()


def read_urls(lines: Iterable[str]) -> Broker:
    """Waits until the node is ready. The HTTP URL is the last line that it prints."""
    urls: dict[str, str] = {}
    for line in lines:
        urls[line.partition(":")[0]] = line.strip()
        if "http" in urls:
            return Broker(urls["amqp"], urls["rabbitmq-stream"], urls["http"])
    pytest.fail("warren --dev has exited; see its standard error")
