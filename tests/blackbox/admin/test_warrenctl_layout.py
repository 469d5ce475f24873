"""warrenctl's output for people: table widths, option positions, the shard table and the doctor's findings about queues."""

from __future__ import annotations

import json
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING, Any, Callable, Iterator

import pytest

from programs import warrenctl

if TYPE_CHECKING:
    from .conftest import AdminCluster as Cluster

USAGE, UNAVAILABLE = 64, 69
VHOST = "layout"
LONG_NAME = "orders." * 30 + "last"


@pytest.fixture
def vhost(cluster: Cluster) -> Iterator[str]:
    warrenctl(cluster[1], "vhost", "declare", VHOST)
    yield VHOST
    warrenctl(cluster[1], "vhost", "delete", VHOST, "--yes")


def test_default_tables_fit_120_columns_and_wide_shows_the_rest(cluster: Cluster, vhost: str) -> None:
    channel = cluster[1].connect(vhost=vhost, client_properties={"connection_name": LONG_NAME}).channel()
    channel.queue_declare(LONG_NAME, durable=True, arguments={"x-dead-letter-exchange": "amq.fanout", "x-max-length": 1000})
    channel.exchange_declare(LONG_NAME, "topic")
    channel.queue_bind(LONG_NAME, LONG_NAME, LONG_NAME)
    channel.basic_consume(LONG_NAME, lambda *_: None, consumer_tag=LONG_NAME)
    warrenctl(cluster[1], "policy", "declare", LONG_NAME, "-p", vhost, "--pattern", LONG_NAME, "--set", "max-length=5")
    lists = [(noun, "list") for noun in ("queue", "exchange", "binding", "policy", "connection", "channel", "consumer", "node", "vhost", "permission")]
    for command in (*lists, ("cluster", "status"), ("cluster", "health"), ("ring", "show"), ("routing", "digest")):
        lines = warrenctl(cluster[1], *command, status=None).stdout.splitlines()
        assert len(lines) > 1 and max(map(len, lines)) <= 120, (command, lines)

    narrow = warrenctl(cluster[1], "queue", "list", "-p", vhost)
    assert "…" in narrow.stdout and "orders.last" in narrow.stdout and "x-max-length" not in narrow.stdout and "-o wide" in narrow.stderr
    for options in (("-o", "wide"), ("-o", "csv"), ("--quiet",), ("--columns", "name,arguments")):
        whole = warrenctl(cluster[1], "queue", "list", "-p", vhost, *options)
        assert LONG_NAME in whole.stdout and "x-max-length" in whole.stdout and not whole.stderr, options


def test_taken_messages_are_never_shortened(cluster: Cluster, vhost: str) -> None:
    warrenctl(cluster[1], "queue", "declare", "q", "-p", vhost)
    warrenctl(cluster[1], "message", "publish", "--key", "q", "--payload", LONG_NAME, "-p", vhost)
    assert LONG_NAME not in warrenctl(cluster[1], "message", "peek", "q", "-p", vhost).stdout
    assert LONG_NAME in warrenctl(cluster[1], "message", "get", "q", "--take", "-p", vhost).stdout


def test_vhost_and_output_options_are_accepted_anywhere(cluster: Cluster, vhost: str) -> None:
    warrenctl(cluster[1], "-p", vhost, "queue", "declare", "q")
    for line in ("-p V -o json queue list", "queue -p V -ojson list", "queue list -o json -p V", "--vhost=V queue list -o json", "-o json -p V list_queues"):
        rows = json.loads(warrenctl(cluster[1], *line.replace("V", vhost).split()).stdout)
        assert [(row["vhost"], row["name"]) for row in rows] == [(vhost, "q")], line
    refused = warrenctl(cluster[1], "-p", vhost, "user", "delete", "nobody", "--yes", status=None)
    assert refused.returncode == USAGE and "does not apply to a single virtual host" in refused.stderr


def test_ring_show_lists_each_shard(cluster: Cluster, vhost: str, eventually: Callable[..., Any]) -> None:
    def shards() -> list[list[str]]:
        header, *rows = [line.split() for line in warrenctl(cluster[1], "ring", "show").stdout.split("\n\n")[-1].splitlines()]
        assert header == ["shard", "state", "leader", "replicas", "lag", "queues"]
        return rows

    before = [int(row[5]) for row in shards()]
    warrenctl(cluster[1], "queue", "declare", "q", "-p", vhost)
    shard = cluster[1].get(f"queues/quorum/{vhost}/q/status").json["shard"]
    assert [int(row[5]) for row in shards()] == [count + (number == shard) for number, count in enumerate(before)]

    def is_settled() -> bool:
        return all(state == "running" and leader in replicas.split(",") and lag == "0" for _, state, leader, replicas, lag, _ in shards())

    eventually(is_settled, "every shard is running without lag")
    cluster[3].kill()
    eventually(lambda: all(row[1] == "degraded" and row[2] != "node3" and "node3(down)" in row[3] for row in shards()), "every shard lacks node3")
    status = warrenctl(cluster[1], "cluster", "status").stdout
    assert status.startswith("DEGRADED: ") and "`warrenctl cluster forget node3`" in status
    assert "same name and an empty data directory" in " ".join(status.split())


def test_join_names_the_command_that_says_what_it_does(cluster: Cluster) -> None:
    new = warrenctl(cluster[1], "cluster", "prepare-join", "node9", "--address", "127.0.0.1:9")
    old = warrenctl(cluster[1], "cluster", "join", "node9", "--address", "127.0.0.1:9")
    assert 'name = "node9"' in new.stdout and old.stdout == new.stdout
    assert "cluster prepare-join" in old.stderr and "cluster prepare-join" not in new.stderr


def test_prepare_join_omits_default_settings(cluster: Cluster) -> None:
    view = cluster[1].get("cluster").json
    assert view["shared_settings"] == {"cluster.name": "admin"}
    assert cluster[1].get("overview").json["product_version"] in [member.get("version") for member in view["members"]]


def test_prepare_join_copies_shared_settings(new_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch) -> None:
    shared = {
        ("authorization", "open_event_exchange"): True, ("authorization", "queue_write_checks"): True,
        ("cluster", "grace_period_ms"): 20_000, ("cluster", "keep_non_durable_exchanges"): True, ("cluster", "name"): "configured",
        ("cluster", "restore_replicas_after_s"): 0, ("cluster", "round_trip_max_ms"): 60, ("cluster", "shards"): 1,
        ("default", "event_vhost"): "events", ("default", "vhost"): "shop",
        ("limits", "default_queue_type"): "quorum", ("links", "max_per_vhost"): 7,
    }
    own = new_cluster(1)
    try:
        with monkeypatch.context() as patch:
            for (section, key), value in shared.items():
                patch.setenv(f"WARREN_{section}_{key}".upper(), str(value).lower())
            own.start()
        assert own[1].put("cluster-name", {"name": "displayed"}) < 300
        written = tomllib.loads(warrenctl(own[1], "cluster", "prepare-join", "node9", "--address", "127.0.0.1:9").stdout)
    finally:
        own.stop()
    assert {(section, key): written.get(section, {}).get(key) for section, key in shared} == shared


def test_history_warns_that_capital_m_means_minutes(cluster: Cluster) -> None:
    for option, age, warns in (("--since", "1M", True), ("--until", "1M", True), ("--since", "1m", False)):
        assert ("minutes, not months" in warrenctl(cluster[1], "routing", "history", option, age).stderr) == warns


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize("kind", ["quorum", "stream"])
def test_doctor_does_not_call_restored_queue_growing(cluster: Cluster, vhost: str, tmp_path: Path, kind: str) -> None:
    channel = cluster[1].connect(vhost=vhost).channel()
    channel.confirm_delivery()
    channel.queue_declare("saved", durable=True, arguments={"x-queue-type": kind})
    for _ in range(100):
        channel.basic_publish("", "saved", b"")
    warrenctl(cluster[1], "backup", "create", tmp_path / "backup", "--vhost", vhost)
    warrenctl(cluster[1], "backup", "restore", tmp_path / "backup", "--vhost", vhost, "--queue", "saved", "--as", "restored", "--yes")
    findings = json.loads(warrenctl(cluster[1], "doctor", "-p", vhost, "-o", "json", status=None).stdout)["findings"]
    assert [finding for finding in findings if finding.get("queue") == "restored"] == []
    queue = cluster[1].get(f"queues/{vhost}/restored").json
    assert (queue["messages"], queue.get("message_stats", {}).get("publish", 0)) == (100, 0)


def test_doctor_reports_backlog_and_redelivery_loop(cluster: Cluster, vhost: str, eventually: Callable[..., Any]) -> None:
    channel = cluster[2].connect(vhost=vhost).channel()
    for queue, arguments, count in (("unread", {}, 1000), ("delay", {"x-message-ttl": 600_000}, 1000), ("poison", {}, 1)):
        channel.queue_declare(queue, durable=True, arguments=arguments)
        for _ in range(count):
            channel.basic_publish("", queue, b"")
        eventually(lambda: channel.queue_declare(queue, passive=True).method.message_count == count, "the messages have arrived")

    def requeue_then_examine() -> bool:
        for _ in range(20):
            channel.basic_nack(eventually(lambda: channel.basic_get("poison")[0], "the message is ready").delivery_tag)
        result = warrenctl(cluster[1], "doctor", "-p", vhost, "-o", "json", status=None)
        found = {(finding["check"], finding["queue"]) for finding in json.loads(result.stdout)["findings"] if "queue" in finding}
        assert found == {("queue-without-consumers", "unread"), ("redelivery-loop", "poison")}
        return result.returncode == UNAVAILABLE

    eventually(requeue_then_examine, "the doctor reports both queues")
    eventually(lambda: "WARNING" in warrenctl(cluster[1], "doctor", "-p", vhost, "--fail-on", "error").stdout, "warnings alone exit with 0")
