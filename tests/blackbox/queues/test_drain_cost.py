"""Draining a backlog that is out of position order reads it only a few times, also after a restart."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from amqp import Connection
from launcher import Cluster
from targets import eventually

BODY_BYTES = 1000
BATCH = 5000
#: More than the log holds, so that a part of the backlog is in chunks and a part is not.
COUNT = 24 * BATCH


def bytes_read(node: Cluster) -> int:
    fields = dict(line.split(": ") for line in Path(f"/proc/{node.pid(1)}/io").read_text().splitlines())
    return int(fields["rchar"])


def options(kind: str, rank: int) -> dict:
    return {"properties": {"priority": rank}} if kind == "priorities" else {"headers": {"x-delivery-delay": 1 + 60 * rank}}


@pytest.mark.timed
@pytest.mark.parametrize(("kind", "restarts"), [("priorities", True), ("delays", False)])
def test_backlog_is_read_a_few_times(tmp_path: Path, kind: str, restarts: bool) -> None:
    with Cluster(tmp_path / "own", size=1) as node:
        ch = Connection(node.amqp(1), timeout=120).channel()
        ch.queue_declare("q", arguments={"x-max-priority": 255})
        ch.confirm_select()
        ranks = random.Random(1).choices(range(255), k=BATCH)
        batch = b"".join(ch.publish_bytes("", "q", bytes([rank]) * BODY_BYTES, **options(kind, rank)) for rank in ranks)
        while ch.published < COUNT:
            ch.connection.send_raw(batch)
            ch.published += BATCH
            assert set(ch.confirms(range(ch.published - BATCH + 1, ch.published + 1)).values()) == {"ack"}
        if restarts:
            node.kill(1)
            node.start_process(1)
            node.wait_ready(1)
            ch = Connection(node.amqp(1), timeout=120).channel()
        eventually(lambda: ch.queue_declare("q", passive=True).message_count == COUNT, 120, "all messages are ready")
        before = bytes_read(node)
        ch.consume("q", no_ack=True)
        received = [event.body[0] for _ in range(COUNT // BATCH) for event in ch.deliveries(BATCH)]
        times = (bytes_read(node) - before) / (COUNT * BODY_BYTES)
        assert sorted(received) == sorted(ranks * (COUNT // BATCH))
        assert kind == "delays" or received == sorted(received, reverse=True)
        # The part in the log is read for the first few windows, for its move, and from its chunks.
        assert times < 8
        print(f"the backlog was read {times:.1f} times")
