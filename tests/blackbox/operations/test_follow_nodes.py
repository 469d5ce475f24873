"""What a node sends to a follower, and what it reports about one."""

import contextlib
import http.client
import json
import time

import pytest

from amqp10_client import Client
from amqp10_types import Symbol, modified
from backups import confirming, intercepted, restore
from followers import Repository
from launcher import TIMEOUT_S, Node, logged
from replicated import fill
from targets import HOST

pytestmark = pytest.mark.slow


def test_annotation_is_stored_without_the_body(tmp_path):
    repository, body = Repository(tmp_path / "repository"), b"b" * 100_000
    with Node(tmp_path / "node") as node, confirming(node) as channel:
        channel.queue_declare("q", arguments={"x-queue-type": "quorum"})
        assert channel.routed("", "q", body) and channel.routed("", "q", b"next")
        with repository.followed([node]):
            with Client((HOST, node.amqp), timeout=TIMEOUT_S) as client:
                session = client.session()
                delivery = session.receiver("/queues/q", credit=1).receive()
                session.settle(delivery.id, delivery.id, modified(message_annotations={Symbol("x-note"): "n"}), False)
                session.wait(lambda: session.dispositions)
            repository.await_instant()
        assert sum(repository.files().values()) < 1.5 * len(body)
        repository.extract(tmp_path / "backup")
        restore(node, tmp_path / "backup", "--vhost", "/", "--queue", "q", "--as", "copy")
        first, second = channel.drain("copy")
        assert (first.body, first.properties["headers"]["x-note"], second.body) == (body, "n", b"next")


def test_exclusive_queues_do_not_resend_the_definitions(tmp_path):
    repository, responses = Repository(tmp_path / "repository"), []
    with Node(tmp_path / "node") as node, confirming(node) as channel:
        with intercepted(node, lambda steps: None, edit=lambda body: responses.append(body) or body) as proxy, repository.followed([proxy]):
            channel.queue_declare("private", durable=False, exclusive=True)
            channel.queue_bind("private", "amq.direct", "k")
            repository.await_instant()
            channel.queue_declare("q")
            repository.await_instant()
    assert sum(b"rabbit_version" in body for body in responses) == 2 < len(responses)


def test_increments_continue_during_a_disk_alarm_and_are_not_audited(tmp_path):
    repository = Repository(tmp_path / "repository")
    with Node(tmp_path / "node") as node, confirming(node) as channel:
        channel.queue_declare("q")
        fill(channel, "q", 1, 3)
        with repository.followed([node]):
            node.api().put("nodes", node.api().get("overview")["node"], "watermarks", body={"disk_free": {"bytes": 1 << 60}})
            logged(node, "disk alarm raised")
            assert channel.get("q")
            repository.await_instant()
            repository.await_instant()
        assert repository.extract(tmp_path / "backup")["messages"] == 2
        assert node.log.count("backup.create") == 2


def test_doctor_reports_a_stale_backup(tmp_path):
    with Node(tmp_path / "node") as node:

        def findings():
            return [finding["summary"] for finding in node.api().get("doctor")["findings"] if finding["check"] == "backup-stale"]

        def report(age_s):
            body = json.dumps({"stored_ms": int((time.time() - age_s) * 1000)})
            with contextlib.closing(http.client.HTTPConnection(HOST, node.http, timeout=TIMEOUT_S)) as connection:
                connection.request("POST", "/api/backup?follow=true", body, {"Authorization": node.api().authorization})
                assert connection.getresponse().status == 200

        assert findings() == [] and "warren_backup_stored" not in node.metrics()
        report(610)
        (summary,) = findings()
        assert "10 minutes old" in summary
        node.stop()
        node.start()
        node.wait_ready()
        assert findings() == [summary]
        report(0)
        assert findings() == []
