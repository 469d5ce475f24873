"""Damaged chunk files: replicas repair them from each other, and only messages without any intact copy are quarantined.

The nodes have small disks, which makes their logs small, so a few megabytes reach the chunk files.
"""

import json
import os
import shutil

import pytest

from amqp import Connection
from chunks import COUNT, DISK_BYTES, FAST_SCRUB, FIRST, NO_SCRUB, SECOND, SIZE, THIRD, drain, fill, findings, flip, leader, locate, metric
from programs import warrenctl
from small_disks import body, cluster_on_small_disks, data_dir, publish_confirmed
from targets import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def await_repair(cluster, damaged):
    eventually(lambda: not any(path.exists() for path in damaged), 60, "the damaged files are deleted")
    for node in cluster.all():
        eventually(lambda node=node: metric(cluster, node, "message_sources_damaged") == 0, 60, "no damage is left")
        assert "quarantining" not in cluster.nodes[node - 1].log


def test_scrub_repairs_different_damage_on_every_node(tmp_path):
    with cluster_on_small_disks(tmp_path / "cluster", 3, DISK_BYTES, FAST_SCRUB) as cluster:
        cluster.settle()
        fill(cluster, "q")
        places = {node: [locate(cluster, node, number) for number in (FIRST, SECOND, THIRD)] for node in cluster.all()}
        # Each of the three messages keeps one intact copy.
        places[1][0][0].unlink()
        flip(*places[2][0])
        os.truncate(*places[2][1])
        flip(*places[3][1])
        flip(places[3][1][0], 60)
        places[3][2][0].unlink()
        places[3][2][0].mkdir()
        flip(*places[1][2])
        await_repair(cluster, [places[node][n][0] for node, n in [(1, 0), (2, 0), (2, 1), (3, 1), (3, 2), (1, 2)]])
        for node in cluster.all():
            eventually(lambda node=node: metric(cluster, node, "messages_repaired_total") >= 2, 60, "the node has fetched messages")
            assert metric(cluster, node, "scrub_bytes_total") > 0
        drain(cluster, 1, "q", range(COUNT))


@pytest.mark.timed
def test_only_copy_on_stopped_node_is_awaited_and_message_without_copy_is_quarantined(tmp_path):
    with cluster_on_small_disks(tmp_path / "cluster", 3, DISK_BYTES, NO_SCRUB) as cluster:
        cluster.settle()
        fill(cluster, "q")
        first = leader(cluster, "q")
        second, stopped = first % 3 + 1, (first + 1) % 3 + 1
        places = [locate(cluster, node, FIRST) for node in (first, second)] + [locate(cluster, node, THIRD) for node in cluster.all()]
        cluster.kill(stopped)
        for place in places:
            flip(*place)
        with Connection(cluster.amqp(first), timeout=60) as connection:
            channel = connection.channel()
            channel.qos(64)
            channel.consume("q")

            def receive(numbers):
                for number in numbers:
                    delivery = channel.wait("basic.deliver", timeout=60)
                    is_intact = delivery.body == body(number, SIZE)
                    assert is_intact, f"message {number} is missing or wrong"
                    channel.ack(delivery.delivery_tag)

            receive(range(FIRST))
            # Each failed attempt logs a line, a second apart. The loss would be confirmed after two.
            eventually(lambda: cluster.nodes[first - 1].log.count("queues are waiting for messages") > 10, 60, "the leader keeps trying")
            assert [metric(cluster, node, "messages_damaged") for node in (first, second)] == [1, 1]
            assert "No intact copy of 1 message is reachable" in findings(cluster, first)["messages-damaged"]
            assert metric(cluster, first, "messages_quarantined") == 0
            cluster.start(stopped)
            receive(number for number in range(FIRST, COUNT) if number != THIRD)
        await_repair(cluster, [path for path, _ in places])
        assert sum(metric(cluster, node, "messages_quarantined") for node in cluster.all()) == 1


def test_single_node_quarantines_exactly_the_damaged_messages(tmp_path):
    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES, NO_SCRUB) as cluster:
        fill(cluster, "q")
        fill(cluster, "s", "stream", range(COUNT, 2 * COUNT))
        places = [locate(cluster, 1, number) for number in (FIRST, COUNT + SECOND)]
        for place in places:
            flip(*place)
        damaged = {path.read_bytes() for path, _ in places}
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            channel.qos(COUNT)
            channel.consume("s", arguments={"x-stream-offset": "first"})
            drain(cluster, 1, "q", [number for number in range(COUNT) if number != FIRST])
            for offset in (offset for offset in range(COUNT) if offset != SECOND):
                delivery = channel.wait("basic.deliver", timeout=60)
                assert (delivery.headers["x-stream-offset"], delivery.body == body(COUNT + offset, SIZE)) == (offset, True)
        await_repair(cluster, [path for path, _ in places])

        evidence = data_dir(cluster, 1) / "chunks" / "set-aside"
        notes = [json.loads(path.read_text()) for path in evidence.glob("*.json")]
        assert {note["queue"]: note["positions"] for note in notes} == {"q": [[FIRST + 1] * 2], "s": [[SECOND + 1] * 2]}
        is_kept = {path.read_bytes() for path in evidence.glob("*.bin")} == damaged
        assert is_kept
        assert "quarantined damaged messages" in cluster.nodes[0].log
        cluster.kill(1)
        cluster.start(1)
        eventually(lambda: metric(cluster, 1, "messages_quarantined") == 2, 30, "the loss is still reported")
        assert "1 from queue 'q'" in findings(cluster, 1)["messages-set-aside"]


@pytest.mark.timed
def test_single_node_waits_for_unreadable_file_and_gives_up_missing_one(tmp_path):
    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES, FAST_SCRUB) as cluster:
        fill(cluster, "q")
        (unreadable, _), (missing, _) = (locate(cluster, 1, number) for number in (FIRST, THIRD))
        cluster.stop(1)
        contents = missing.read_bytes()
        lost = {number for number in range(COUNT) if any(body(number, SIZE)[at : at + 32] in contents for at in (0, 32))}
        missing.unlink()
        away = unreadable.rename(unreadable.with_name("away"))
        unreadable.mkdir()
        cluster.start(1)
        eventually(lambda: metric(cluster, 1, "messages_quarantined") == len(lost), 60, "the missing file's messages are quarantined")
        assert "messages-damaged" in findings(cluster, 1)
        unreadable.rmdir()
        away.rename(unreadable)
        drain(cluster, 1, "q", [number for number in range(COUNT) if number not in lost])
        shutil.rmtree(data_dir(cluster, 1) / "chunks" / "set-aside")
        eventually(lambda: not {"messages-damaged", "messages-set-aside"} & findings(cluster, 1).keys(), 60, "the findings end")


@pytest.mark.timed
def test_snapshot_for_new_replica_continues_after_damage_is_quarantined(tmp_path):
    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES, NO_SCRUB) as cluster:
        fill(cluster, "q")
        flip(*locate(cluster, 1, SECOND))
        for name in ("node2", "node3"):
            cluster.add(name)
        cluster.settle()
        assert metric(cluster, 1, "messages_quarantined") == 1
        cluster.kill(1)
        eventually(lambda: leader(cluster, "q", 2) != 1, 60, "another replica leads")
        drain(cluster, 2, "q", [number for number in range(COUNT) if number != SECOND])


@pytest.mark.timed
def test_single_node_quarantines_the_messages_of_a_damaged_log_entry(tmp_path):
    # Enough for a checkpoint, so that a start need not apply the entry, but too few to leave the log.
    numbers = range(110)
    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES, NO_SCRUB) as cluster:
        for part in (numbers[:FIRST], numbers[FIRST : FIRST + 1], numbers[FIRST + 1 :]):
            fill(cluster, "q", numbers=part)
        eventually(lambda: metric(cluster, 1, "shard_log_purged_index") > 0, 30, "the shard has a checkpoint")
        cluster.stop(1)
        for path in data_dir(cluster, 1).glob("raft-log/*.segment"):
            if (at := path.read_bytes().find(body(FIRST, SIZE))) >= 0:
                flip(path, at)
        cluster.start(1)
        drain(cluster, 1, "q", [number for number in numbers if number != FIRST])
        await_repair(cluster, [])
        eventually(lambda: metric(cluster, 1, "messages_quarantined") == 1, 30, "the loss is reported")


@pytest.mark.timed
def test_history_replay_and_move_continue_past_a_damaged_message(tmp_path):
    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES, NO_SCRUB) as cluster, Connection(cluster.amqp(1), timeout=60) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.exchange_declare("news", "x-recent-history", durable=True, arguments={"x-recent-history-length": COUNT})
        publish_confirmed(channel, "news", "", range(COUNT), SIZE)
        fill(cluster, "source", numbers=range(COUNT, 2 * COUNT))
        for queue in ("late", "target"):
            channel.queue_declare(queue, durable=True)
        for number in (SECOND, COUNT + SECOND):
            flip(*locate(cluster, 1, number))
        moved = warrenctl(cluster.nodes[0], "message", "move", "source", "target", "--count", str(COUNT))
        assert moved.returncode == 0 and f"{COUNT - 1} messages" in moved.stdout + moved.stderr, moved
        channel.queue_bind("late", "news", "")
        drain(cluster, 1, "late", [number for number in range(COUNT) if number != SECOND])


@pytest.mark.timed
def test_replay_of_unreadable_history_stops_publishers_only_once(tmp_path):
    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES, NO_SCRUB) as cluster, Connection(cluster.amqp(1), timeout=60) as connection, Connection(cluster.amqp(1), timeout=60) as binder:
        channel = connection.channel()
        channel.confirm_select()
        channel.exchange_declare("news", "x-recent-history", durable=True, arguments={"x-recent-history-length": 2 * COUNT})
        publish_confirmed(channel, "news", "", range(COUNT), SIZE)
        channel.queue_declare("late", durable=True)
        # If all chunks are missing, nothing is quarantined.
        locate(cluster, 1, SECOND)
        for path in list(data_dir(cluster, 1).glob("chunks/*/*.chunk")):
            path.unlink()
        binder.channel().send("queue.bind", queue="late", exchange="news", routing_key="")
        eventually(lambda: "failed to replay the history" in cluster.nodes[0].log, 60, "the first round fails")
        channel.exchange_declare("other", "x-lvc", durable=True)
        for number in range(10):
            channel.queue_bind("late", "other", str(number))
            connection.pump_for(0.5)
            assert set(channel.confirms([channel.publish("news", "", body(number, 10))], timeout=5).values()) == {"ack"}


@pytest.mark.timed
def test_scrub_finds_damage_in_the_state_store(tmp_path):
    with cluster_on_small_disks(tmp_path / "cluster", 1, DISK_BYTES, FAST_SCRUB) as cluster:
        with Connection(cluster.amqp(1), timeout=60) as connection:
            channel = connection.channel()
            # The start caches most blocks of a table that is this small.
            for number in range(200):
                channel.queue_declare(body(number, 100).hex(), durable=True)
        # A start moves the write-ahead log to table files.
        cluster.stop(1)
        cluster.start(1)
        table = max(data_dir(cluster, 1).glob("*.sst"), key=lambda path: path.stat().st_size)
        flip(table, table.stat().st_size // 2)
        eventually(lambda: "data-corrupt" in findings(cluster, 1), 30, "the damage is reported")


@pytest.mark.timed
def test_scrub_finds_damage_before_its_flush_starts_a_compaction(tmp_path):
    # At this rate the scan needs 5 s for its first MiB, and a requested flush follows within 4 s.
    settings = {"limits.scrub_interval_s": 10, "limits.scrub_bytes_per_second": 200_000}
    with cluster_on_small_disks(tmp_path / "cluster", 1, 8 * DISK_BYTES, settings) as cluster:
        folder = data_dir(cluster, 1)

        def bind(numbers):
            with Connection(cluster.amqp(1), timeout=60) as connection:
                channel = connection.channel()
                channel.queue_declare("bound", durable=True)
                for number in numbers:
                    channel.queue_bind("bound", "amq.direct", f"{number:03}", arguments={"x": os.urandom(15_000).hex()})

        # Each start writes a table file, and RocksDB compacts when there are four.
        for first in (0, 35, 70):
            bind(range(first, first + 35))
            cluster.stop(1)
            cluster.start(1)
        bind([105])
        [log] = folder.glob("0*.log")
        table = max(path for path in folder.glob("*.sst") if path.stat().st_size > 500_000)
        flip(table, table.stat().st_size * 9 // 10)
        eventually(lambda: not log.exists() and metric(cluster, 1, "scrub_passes_total"), 120, "a pass replaces the write-ahead log")
        assert "data-corrupt" in findings(cluster, 1)
        assert "Compaction error" not in (folder / "LOG").read_text()
