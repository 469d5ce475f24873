"""A backup stays within the memory watermark, and says what it lacks."""

import json

import pytest

import chunks
from backups import await_exit, await_line, confirming, create, intercepted, restore, started
from launcher import Node
from programs import warrenctl
from small_disks import MIB, cluster_on_small_disks
from targets import ApiError, eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(240)]


def test_backup_needs_room_for_a_copy_of_the_definitions(tmp_path):
    bindings = [{"vhost": "/", "source": "amq.direct", "destination": "q", "destination_type": "queue", "routing_key": str(key)} for key in range(25_000)]
    with Node(tmp_path / "node") as node:
        api = node.api()
        watermarks = ("nodes", api.get("overview")["node"], "watermarks")
        api.post("definitions", body={"queues": [{"vhost": "/", "name": "q", "durable": True}], "bindings": bindings})
        api.put(*watermarks, body={"memory": {"bytes": 16 * MIB}})
        with pytest.raises(ApiError, match="about 16 MiB below its memory watermark"):
            api.request("POST", "backup")
        # There is room for one copy, so the second backup shows that the first has released it.
        api.put(*watermarks, body={"memory": {"bytes": 24 * MIB}})
        for name in ("first", "second"):
            assert create(node, tmp_path / name)["queues"] == 1
        assert "memory alarm raised" not in node.log


def test_backup_of_a_vhost_or_queue_needs_no_room_for_other_definitions(tmp_path):
    with Node(tmp_path / "node") as node, confirming(node) as channel:
        api = node.api()
        api.put("vhosts", "small")
        channel.exchange_declare("news", "x-recent-history")
        for queue in ("small", "large"):
            channel.queue_declare(queue)
            channel.queue_bind(queue, "news")
        for key in range(80):
            channel.queue_bind("large", "amq.direct", str(key), arguments={"long": f"{key:05}" * 10_000})
        api.put("nodes", api.get("overview")["node"], "watermarks", body={"memory": {"bytes": 16 * MIB}})
        assert create(node, tmp_path / "vhost", "--vhost", "small")["queues"] == 0
        assert create(node, tmp_path / "queue", "--vhost", "/", "--queue", "small")["queues"] == 1
        definitions = json.loads((tmp_path / "queue" / "definitions.json").read_text())
        assert [row["source"] for row in definitions["bindings"]] == [row["name"] for row in definitions["exchanges"]] == ["news"]
        for query in ("", "vhost=/", "vhost=/&queue=large"):
            with pytest.raises(ApiError, match="about 16 MiB below its memory watermark"):
                api.request("POST", "backup", query=query)


@pytest.mark.parametrize("options", [[], ["--append"]])
def test_backup_warns_of_a_queue_that_is_being_restored(tmp_path, options):
    first, partial = tmp_path / "first", tmp_path / "partial"
    with Node(tmp_path / "node") as node, confirming(node) as channel:
        channel.queue_declare("q")
        assert channel.routed("", "q", b"message")
        create(node, first)
        channel.queue_delete("q")
        with intercepted(node, lambda steps: 500 if steps[-1] == "begin" else None) as proxy:
            restore(proxy, first, *options, status=70)
        for command in ("create", "verify"):
            assert "only part of 1 queue that a restore was loading, such as 'q'" in warrenctl(node, "backup", command, partial).stderr
        restore(node, first, *options)
        assert create(node, tmp_path / "complete")["restoring_queues"] == 0


def test_verify_and_restore_warn_of_an_incomplete_export(tmp_path):
    export = tmp_path / "export"
    with cluster_on_small_disks(tmp_path / "old", 1, chunks.DISK_BYTES, chunks.NO_SCRUB) as cluster:
        node = cluster.nodes[0]
        chunks.fill(cluster, "q")
        with confirming(node) as channel:
            channel.queue_declare("full", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
            channel.queue_declare("deleted", arguments={"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "full"})
            assert channel.routed("", "full", b"filler") and channel.routed("", "deleted", b"dead")
            eventually(lambda: node.api().get("queues", "/", "deleted").get("messages_dead_lettering") == 1, 30)
            # This confirm shows that the dead letter's phase has been committed.
            assert channel.routed("", "deleted", b"last")
        node.api().delete("queues", "/", "deleted")
        place = chunks.locate(cluster, 1, chunks.FIRST)
        cluster.kill(1)
        chunks.flip(*place)
        assert "omits the dead letters" in node.run("export", export, status=69).stderr
    with Node(tmp_path / "new") as new:
        for result in (warrenctl(None, "backup", "verify", export), restore(new, export, "--dry-run")):
            assert "incomplete export" in result.stderr and "the dead letters of 1 deleted queue" in result.stderr


def test_memory_alarm_ends_a_backup_that_holds_large_indexes(tmp_path):
    with Node(tmp_path / "node", {"limits.snapshot_bytes_per_second": MIB}) as node, confirming(node) as channel:
        channel.queue_declare("q", arguments={"x-message-deduplication": True})
        for key in range(12_000):
            channel.publish("", "q", bytes(4096), headers={"x-deduplication-header": str(key)})
        api = node.api()
        eventually(lambda: api.get("queues", "/", "q").get("messages") == 12_000, 120)
        with started([node], "backup", "create", tmp_path / "backup") as process:
            await_line(process, "copying")
            for limit in (16 * MIB, 0):
                api.put("nodes", api.get("overview")["node"], "watermarks", body={"memory": {"bytes": limit}})
            assert "too little memory" in await_exit(process, 69)
