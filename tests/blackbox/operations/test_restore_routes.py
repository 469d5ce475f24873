"""The steps of a restore, one request at a time, so that the states between them can be observed."""

import contextlib
import http.client
import json
import signal
import struct
import uuid
import zlib

import pytest

from amqp import Connection
from launcher import Cluster, logged
from programs import warrenctl
from targets import HOST, eventually

TIMEOUT_S = 60
QUEUE, HISTORY = b"\0", b"\2"
EMPTY_STREAM = struct.pack("<BQQQ", 1, 7, 7, 7)


def frame(body):
    header = struct.pack("<II", len(body), zlib.crc32(body))
    return header + struct.pack("<I", zlib.crc32(header)) + body


def queue_frame(number, name, kind):
    names = b"".join(struct.pack("<I", len(text)) + text for text in (b"/", name.encode()))
    return frame(struct.pack("<BQ", 3, number) + names + kind + b"\0")


def message(position, queues=(0,), properties=b"\0\0"):
    body = str(position).encode()
    placements = b"".join(struct.pack("<QQB", queue, position, 0) for queue in queues)
    record = struct.pack("<IIBBBB", len(body), len(properties), 0, 0, 1, 1) + properties + body
    return frame(struct.pack("<BQI", 5, 1000 + position, len(queues)) + placements + record)


class Restore:
    def __init__(self, cluster, *names, kind=QUEUE):
        self.cluster, self.id = cluster, uuid.uuid4().hex
        self.queues = b"".join(queue_frame(number, name, kind) for number, name in enumerate(names))
        for name in names if kind == QUEUE else ():
            cluster.api(1).put("queues", "/", name, body={"durable": True})

    def send(self, step, *frames, node=1):
        api = self.cluster.api(node)
        with contextlib.closing(http.client.HTTPConnection(HOST, api.port, timeout=TIMEOUT_S)) as connection:
            connection.request("POST", f"/api/restores/{self.id}/{step}", b"".join([self.queues, *frames]), {"Authorization": api.authorization})
            response = connection.getresponse()
            return response.status, json.loads(response.read() or "{}")

    def run(self, step, *frames, node=1):
        def attempt():
            response = self.send(step, *frames, node=node)
            return response[0] != 503 and response

        status, body = eventually(attempt, TIMEOUT_S)
        assert status in (200, 204), body
        return body.get("queues")


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("restore"), 3, shards=2) as cluster:
        yield cluster


@contextlib.contextmanager
def channel_of(cluster):
    with Connection(cluster.amqp(2)) as connection:
        channel = connection.channel()
        channel.confirm_select()
        yield channel


def await_state(cluster, kind, name, state):
    eventually(lambda: all(cluster.api(node).get(kind, "/", name)["state"] == state for node in (1, 2, 3)), TIMEOUT_S)


def test_restoring_queue_survives_a_crash_of_all_nodes_and_resumes(brokers):
    restore = Restore(brokers, "resumed")
    restore.run("begin")
    restore.run("load", message(1), message(2))
    for node in brokers.nodes:
        node.stop(signal.SIGKILL)
    for node in brokers.nodes:
        node.start()
    for node in brokers.nodes:
        node.wait_ready()
    await_state(brokers, "queues", "resumed", "restoring")
    with channel_of(brokers) as channel:
        assert channel.publish_confirmed("", "resumed").outcome == "nack"
        assert channel.get("resumed") is None
        for node in (2, 3):
            restore.run("load", message(2), message(3), node=node)
        restore.run("finish")
        restore.run("end")
        assert restore.send("load", message(4))[0] == 409
        assert [(got.body, got.redelivered) for got in channel.drain("resumed")] == [(b"1", True), (b"2", True), (b"3", True)]
    await_state(brokers, "queues", "resumed", "running")
    logged(brokers.nodes[0], "restore.finish", "resumed", "3 messages", "guest")


def test_stream_is_listed_as_restoring(brokers):
    brokers.api(1).put("queues", "/", "stream", body={"durable": True, "arguments": {"x-queue-type": "stream"}})
    restore = Restore(brokers, "stream", kind=EMPTY_STREAM)
    for step, state in (("begin", "restoring"), ("finish", "running"), ("end", "running")):
        restore.run(step)
        await_state(brokers, "streams", "stream", state)
    assert restore.run("begin?append=true")[0]["conflict"] == "has been written to"


def test_conflict_claims_no_queue(brokers):
    restore = Restore(brokers, "empty", "used")
    with channel_of(brokers) as channel:
        assert channel.publish_confirmed("", "used").outcome == "ack"
        assert [row["conflict"] for row in restore.run("begin")] == [None, "has 1 message"]
        assert channel.publish_confirmed("", "empty").outcome == "ack"


def test_invalid_upload_loads_nothing(brokers):
    restore = Restore(brokers, "invalid")
    restore.run("begin")
    for bad, status, reason in (
        (message(2)[:-1], 400, "truncated"),
        (message(2)[:-1] + b"x", 400, "checksum"),
        (message(2, properties=b"\x80\0"), 400, "queue 'invalid' in vhost '/': a message is malformed"),
        (message(1), 400, "out of order"),
        (message(2, queues=[9]), 400, "queue number 9"),
        (queue_frame(1, "invalid", QUEUE), 400, "exactly once"),
        (queue_frame(1, "missing", QUEUE), 409, "not being restored"),
        (message(2, queues=range(1 << 19)), 413, "smaller parts"),
    ):
        actual, body = restore.send("load", message(1), bad)
        assert actual == status and reason in body["reason"], body
    assert restore.run("check")[0]["messages"] == 0


def test_load_waits_during_an_alarm(brokers):
    restore, api = Restore(brokers, "alarmed"), brokers.api(1)
    restore.run("begin")
    api.put("nodes", "node2", "watermarks", body={"disk_free": {"bytes": 1 << 46}})
    try:
        eventually(lambda: restore.send("load")[1].get("error") == "alarm", TIMEOUT_S)
        assert restore.send("load", message(1))[0] == 503
        assert restore.run("check")[0]["messages"] == 0
    finally:
        api.put("nodes", "node2", "watermarks", body={"disk_free": {"bytes": 1 << 26}})
    restore.run("load", message(1))
    assert restore.run("check")[0]["messages"] == 1


@pytest.mark.suite("scenarios")
def test_doctor_reports_abandoned_restores_until_they_are_aborted(tmp_path):
    with Cluster(tmp_path, 3, shards=2) as cluster:

        def remedies():
            return [found["remedy"] for found in cluster.api(3).get("doctor")["findings"] if found["check"] == "restore-abandoned"]

        cluster.api(1).put("exchanges", "/", "recent", body={"type": "x-recent-history", "durable": True})
        for restore in (Restore(cluster, "abandoned"), Restore(cluster, "recent", kind=HISTORY)):
            restore.run("begin")
            restore.run("load", message(1))
        eventually(lambda: len(remedies()) == 2, TIMEOUT_S)
        for remedy in remedies():
            warrenctl(cluster.nodes[1], *remedy.split("`")[-2].split()[1:], "--yes")
        assert remedies() == []
        with channel_of(cluster) as channel:
            channel.queue_bind("abandoned", "recent")
            assert channel.bodies("abandoned") == [b"1", b"1"]
