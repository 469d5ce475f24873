"""The byte limit of a virtual host, which blocks only that virtual host's publishers."""

from __future__ import annotations

import contextlib
import json
import re
import subprocess

import pytest

from amqp import Connection, Deadline
from amqp10_client import Client
from incidents import await_finding, findings
from launcher import HOST, TIMEOUT_S, Cluster
from programs import WARRENCTL, isolated, warrenctl
from targets import ApiError, eventually

KIB = 1 << 10
BODY = bytes(100 * KIB)
#: Ten messages with their headers reach the limit, and eight are below 90 % of it.
LIMIT = 1000 * KIB


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("vhost-bytes"), shards=3) as cluster:
        cluster.settle()
        yield cluster


@pytest.fixture
def cluster(nodes):
    """A cluster whose virtual host `team` is empty and has a limit."""
    add_team(nodes)
    yield nodes
    nodes.api(1).delete("vhosts", "team")
    eventually(lambda: all("team" not in metric(node, "warren_vhost_bytes_limit") for node in nodes.nodes), TIMEOUT_S, "the limit is gone")


def add_team(cluster):
    api = cluster.api(1)
    api.put("vhosts", "team")
    api.put("permissions", "team", "guest", body=dict.fromkeys(("configure", "write", "read"), ".*"))
    warrenctl(cluster.nodes[0], "limit", "set", "max-bytes", "1000KiB", "--vhost", "team")
    await_state(cluster, is_blocked=False)


def metric(node, name):
    return "".join(line for line in node.metrics().splitlines() if line.startswith(name + "{"))


def usage(cluster, node):
    return cluster.api(node).get("vhost-limits", "team")[0].get("usage", {})


def await_state(cluster, is_blocked, messages=None):
    def has_state(node):
        found = usage(cluster, node)
        return found.get("blocked") == is_blocked and messages in (None, found["bytes"] // len(BODY))

    eventually(lambda: all(map(has_state, cluster.all())), TIMEOUT_S, f"blocked is {is_blocked} on all nodes")


def connect(cluster, node, vhost="team"):
    return Connection(cluster.amqp(node), vhost=vhost, timeout=TIMEOUT_S)


def fill(cluster, node, queue, messages, **options):
    with connect(cluster, node) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare(queue, **options)
        for _ in range(messages):
            assert channel.routed("", queue, BODY)


def declare_history(cluster, name, limit=LIMIT):
    """Declares a recent history, and then sets a limit under which that would be refused."""
    api = cluster.api(1)
    api.delete("vhost-limits", "team", "max-bytes")
    api.put("exchanges", "team", name, body={"type": "x-recent-history", "durable": True})
    api.put("vhost-limits", "team", "max-bytes", body={"value": limit})


def length(cluster, queue):
    with connect(cluster, 1) as connection:
        return connection.channel().exists(queue).message_count


def test_limit_blocks_only_its_publishers_until_ninety_percent(cluster):
    fill(cluster, 1, "durable", 6)
    fill(cluster, 2, "in-memory", 4, durable=False)
    await_state(cluster, is_blocked=True)
    with connect(cluster, 3) as publisher, connect(cluster, 3) as consumer, connect(cluster, 3, "/") as other:
        channel = publisher.channel()
        channel.confirm_select()
        tag = channel.publish("", "durable", b"waits")
        assert "max-bytes" in publisher.wait(0, "connection.blocked").reason
        elsewhere = other.channel()
        elsewhere.confirm_select()
        assert elsewhere.routed("", elsewhere.queue_declare(exclusive=True).queue, BODY)
        message = {"routing_key": "durable", "payload": "", "payload_encoding": "string", "properties": {}}
        with pytest.raises(ApiError, match="503.*max-bytes"):
            cluster.api(1).post("exchanges", "team", "amq.default", "publish", body=message)

        taking = consumer.channel()
        assert taking.get("durable")
        await_state(cluster, is_blocked=True, messages=9)
        assert length(cluster, "durable") == 5
        assert taking.get("in-memory")
        publisher.wait(0, "connection.unblocked")
        assert channel.confirms([tag]) == {tag: "ack"}


def test_large_and_amqp_1_0_publishes_wait_too(cluster):
    fill(cluster, 1, "q", 10)
    await_state(cluster, is_blocked=True)
    with Client(cluster.amqp(2), vhost="team") as client, connect(cluster, 1) as publisher:
        sender = client.session().sender("/queues/q")
        # It needs several frames, so it looks like a message that began before the block.
        sender.transfer(bytes(200 * KIB))
        eventually(lambda: not sender.echo().incoming_window, TIMEOUT_S, "the sender is blocked")
        publisher.channel().publish("", "q", bytes(200 * KIB))
        publisher.wait(0, "connection.blocked")
        assert length(cluster, "q") == 10
        warrenctl(cluster.nodes[0], "limit", "clear", "max-bytes", "--vhost", "team", "--yes")
        publisher.wait(0, "connection.unblocked")
        eventually(lambda: sender.echo().incoming_window and length(cluster, "q") == 12, TIMEOUT_S, "both may publish")


def test_blocked_publisher_that_keeps_sending_gets_heartbeats(cluster):
    fill(cluster, 1, "q", 10)
    await_state(cluster, is_blocked=True)
    with Connection(cluster.amqp(1), vhost="team", timeout=TIMEOUT_S, heartbeat=4) as publisher:
        channel = publisher.channel()
        channel.publish("", "q", b"first")
        publisher.wait(0, "connection.blocked")
        before = len(publisher.heartbeats)

        def publish_and_listen():
            channel.publish("", "q", b"m")
            with contextlib.suppress(Deadline):
                publisher.wait(0, "connection.unblocked", timeout=0.05)
            return len(publisher.heartbeats) >= before + 2

        eventually(publish_and_listen, TIMEOUT_S, "two heartbeats have arrived")
        assert length(cluster, "q") == 10
        cluster.api(1).delete("queues", "team", "q", "contents")
        publisher.wait(0, "connection.unblocked")


def test_firehose_adds_nothing_to_a_blocked_virtual_host(cluster):
    fill(cluster, 1, "q", 10)
    await_state(cluster, is_blocked=True)
    cluster.api(1).put("vhosts", "team", body={"tracing": True})
    with connect(cluster, 1) as consumer:
        channel = consumer.channel()
        channel.queue_declare("copies")
        channel.queue_bind("copies", "amq.rabbitmq.trace", "#")
        assert channel.get("q")
        await_state(cluster, is_blocked=True, messages=9)
    assert length(cluster, "copies") == 0


def test_streams_count_and_a_bound_beyond_the_limit_is_refused(cluster):
    fill(cluster, 1, "bounded", 4, arguments={"x-queue-type": "stream", "x-max-length-bytes": LIMIT // 2})
    fill(cluster, 1, "unbounded", 3, arguments={"x-queue-type": "stream"})
    await_state(cluster, is_blocked=False, messages=7)
    with pytest.raises(ApiError, match="400.*would keep vhost .* blocked"):
        cluster.api(1).put("queues", "team", "huge", body={"durable": True, "arguments": {"x-queue-type": "stream", "x-max-length-bytes": LIMIT}})


def test_bounds_of_a_new_history_and_of_a_policy_for_all_queues_are_refused(cluster):
    api, history = cluster.api(1), {"type": "x-recent-history", "durable": True}
    declare_history(cluster, "old")
    api.put("exchanges", "team", "old", body=history)
    with pytest.raises(ApiError, match="400.*would keep vhost .* blocked.*72 MiB"):
        api.put("exchanges", "team", "new", body=history)
    api.put("queues", "team", "log", body={"durable": True, "arguments": {"x-queue-type": "stream"}})
    with pytest.raises(ApiError, match="400.*would keep vhost .* blocked"):
        api.put("policies", "team", "cap", body={"pattern": ".*", "apply-to": "all", "definition": {"max-length-bytes": LIMIT}})
    api.put("vhost-limits", "team", "max-bytes", body={"value": 72 * KIB * KIB})
    api.put("exchanges", "team", "new", body=history)


def test_full_stream_with_default_segments_stays_under_the_limit(cluster):
    fill(cluster, 1, "log", 15, arguments={"x-queue-type": "stream", "x-max-length-bytes": 3 * len(BODY)})
    eventually(lambda: 2 <= usage(cluster, 1)["bytes"] // len(BODY) <= 6, TIMEOUT_S, "the stream has dropped its oldest segments")


@pytest.mark.parametrize("durable", [True, False])
def test_dead_letters_of_a_deleted_queue_count(cluster, durable):
    fill(cluster, 1, "full", 1, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    fill(cluster, 1, "run", 5, durable=durable, arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "full"})
    fill(cluster, 1, "marker", 1)
    await_state(cluster, is_blocked=False, messages=7)
    cluster.api(1).delete("queues", "team", "run")
    cluster.api(1).delete("queues", "team", "marker")
    await_state(cluster, is_blocked=False, messages=6)
    cluster.api(1).delete("queues", "team", "full")
    await_state(cluster, is_blocked=False, messages=0)


def test_fanout_stops_close_to_the_limit(cluster):
    with connect(cluster, 1) as connection:
        channel = connection.channel()
        for number in range(50):
            channel.queue_declare(f"copy{number}")
            channel.queue_bind(f"copy{number}", "amq.fanout")
        for _ in range(200):
            channel.publish("amq.fanout", "", bytes(4 * KIB))
        await_state(cluster, is_blocked=True)
        assert length(cluster, "copy0") * 50 * 4 * KIB < 4 * LIMIT
        connection.drop()


def test_parallel_commits_stop_close_to_the_limit(cluster):
    workers = [connect(cluster, 1).channel() for _ in range(10)]
    for number in range(40):
        workers[0].queue_declare(f"copy{number}", durable=False)
        workers[0].queue_bind(f"copy{number}", "amq.fanout")
    for worker in workers:
        worker.call("tx.select")
        worker.publish("amq.fanout", "", BODY)
        worker.call("basic.qos", prefetch_count=1)
    for worker in workers:
        worker.send("tx.commit")
    await_state(cluster, is_blocked=True)
    assert length(cluster, "copy0") <= 3
    cluster.api(1).delete("vhost-limits", "team", "max-bytes")
    for worker in workers:
        worker.wait("tx.commit-ok")
        worker.connection.drop()
    assert length(cluster, "copy0") == 10


def test_commit_of_earlier_publishes_passes_an_ordinary_block(cluster):
    with connect(cluster, 1) as connection:
        worker = connection.channel()
        worker.queue_declare("results")
        worker.call("tx.select")
        worker.publish("", "results", b"m")
        worker.call("basic.qos", prefetch_count=1)
        fill(cluster, 1, "jobs", 10)
        await_state(cluster, is_blocked=True)
        worker.call("tx.commit")
        assert length(cluster, "results") == 1


def test_doctor_names_the_stream_and_the_history_behind_a_block(cluster):
    declare_history(cluster, "recent")
    with connect(cluster, 1) as connection:
        channel = connection.channel()
        channel.confirm_select()
        for _ in range(6):
            channel.publish_confirmed("recent", "", BODY)
    fill(cluster, 1, "log", 4, arguments={"x-queue-type": "stream"})
    await_state(cluster, is_blocked=True)
    summary = await_finding(cluster, "vhost-blocked")["summary"]
    assert re.search(r"exchange histories.*: 'recent'.*'log' [^)]*a stream", summary), summary


def test_shovel_within_the_virtual_host_continues_and_one_into_it_waits(cluster):
    with connect(cluster, 1, "/") as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare("outside")
        assert channel.routed("", "outside", b"m")
    fill(cluster, 1, "source", 10)
    await_state(cluster, is_blocked=True)
    for name, vhost, queue in [("into", "%2F", "outside"), ("within", "team", "source")]:
        value = {"src-uri": f"amqp:///{vhost}", "src-queue": queue, "dest-uri": "amqp:///team", "dest-queue": name}
        cluster.api(1).put("queues", "team", name, body={"durable": True})
        cluster.api(1).put("parameters", "shovel", "team", name, body={"value": value})
    eventually(lambda: length(cluster, "within") == 10, TIMEOUT_S, "the shovel has moved all messages")
    assert length(cluster, "into") == 0
    cluster.api(1).delete("queues", "team", "within", "contents")
    eventually(lambda: length(cluster, "into") == 1, TIMEOUT_S, "the other shovel continues")


def test_block_is_reported_with_the_largest_queues(cluster):
    fill(cluster, 1, "small", 1)
    fill(cluster, 2, "large", 9)
    await_state(cluster, is_blocked=True, messages=10)
    summary = await_finding(cluster, "vhost-blocked")["summary"]
    assert summary.index("Largest queues: 'large' in vhost 'team'") < summary.index("'small'")
    assert metric(cluster.nodes[2], "warren_vhost_blocked") == 'warren_vhost_blocked{vhost="team"} 1'
    (row,) = json.loads(warrenctl(cluster.nodes[0], "limit", "list", "--output", "json").stdout)
    assert row["value"] == {"max-bytes": LIMIT} and row["usage"]["bytes"] > LIMIT
    warrenctl(cluster.nodes[0], "limit", "set", "max-queues", "1MiB", "--vhost", "team", status=64)


def test_doctor_reports_a_connection_that_leaks_channels(cluster):
    with connect(cluster, 2) as connection:
        for _ in range(499):
            connection.channel()
        assert findings(cluster, "channel-leak") == []
        connection.channel()
        assert "has 500 open channels" in await_finding(cluster, "channel-leak")["summary"]


def test_block_outlasts_a_restart(tmp_path):
    # The shared cluster logs this line so often that it writes some repeats seconds late.
    with Cluster(tmp_path, shards=3) as cluster:
        cluster.settle()
        add_team(cluster)
        fill(cluster, 1, "q", 10)
        await_state(cluster, is_blocked=True)
        leader = cluster.number_of(cluster.api(1).get("queues", "team", "q")["leader"])
        cluster.kill(leader)
        cluster.start(leader)
        cluster.settle()
        await_state(cluster, is_blocked=True, messages=10)
        assert "unblocking the publishers of a virtual host" not in cluster.nodes[leader % 3].log


def test_histories_count(cluster):
    declare_history(cluster, "recent")
    with connect(cluster, 1) as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.exchange_declare("last", "x-lvc")
        for exchange, messages in ("recent", 4), ("last", 3):
            for key in range(messages):
                channel.publish_confirmed(exchange, str(key), BODY)
        await_state(cluster, is_blocked=False, messages=7)
        channel.exchange_delete("last")
        await_state(cluster, is_blocked=False, messages=4)


@pytest.mark.parametrize("messages", [1, 20])
def test_replay_of_a_history_waits_for_the_limit(cluster, messages):
    def deferrals():
        return sum(node.log.count("bindings wait for room") for node in cluster.nodes)

    declare_history(cluster, "history", LIMIT + messages * len(BODY))
    before = deferrals()
    with connect(cluster, 1) as connection, connect(cluster, 1) as binder:
        channel = connection.channel()
        channel.confirm_select()
        for _ in range(messages):
            channel.publish_confirmed("history", "", BODY)
        channel.queue_declare("copy")
        fill(cluster, 1, "q", 10)
        await_state(cluster, is_blocked=True)
        binder.channel().send("queue.bind", queue="copy", exchange="history")
        eventually(lambda: deferrals() > before, TIMEOUT_S, "the replay is deferred")
        assert length(cluster, "copy") == 0
        channel.queue_purge("q")
        eventually(lambda: length(cluster, "copy") == messages, TIMEOUT_S, "the replay continues")
        binder.drop()


def back_up_and_delete(cluster, directory, messages):
    """Returns the command that restores a deleted queue of that many messages."""
    node = cluster.nodes[0]
    warrenctl(node, "limit", "set", "max-bytes", "10MiB", "--vhost", "team")
    eventually(lambda: usage(cluster, 1).get("blocked") is False, TIMEOUT_S, "the limit is raised")
    fill(cluster, 1, "saved", messages)
    warrenctl(node, "backup", "create", directory, "--vhost", "team")
    cluster.api(1).delete("queues", "team", "saved")
    warrenctl(node, "limit", "set", "max-bytes", "1000KiB", "--vhost", "team")
    await_state(cluster, is_blocked=False, messages=0)
    return "backup", "restore", directory, "--vhost", "team", "--queue", "saved"


def start(cluster, restore):
    address = {"WARREN_URL": f"http://{HOST}:{cluster.nodes[0].http}"}
    return subprocess.Popen([WARRENCTL, *restore, "--yes"], env=isolated(address), stderr=subprocess.PIPE, text=True)


def interrupt_after_claim(cluster, restore):
    node = cluster.nodes[0]
    warrenctl(node, "set_vm_memory_high_watermark", "0")
    with start(cluster, restore) as command:
        is_waiting = any("low on memory" in line for line in command.stderr)
        command.kill()
    warrenctl(node, "set_vm_memory_high_watermark", "0.4")
    assert is_waiting


def test_restore_that_does_not_fit_is_refused(cluster, tmp_path):
    restore = back_up_and_delete(cluster, tmp_path / "backup", 8)
    fill(cluster, 1, "live", 4)
    await_state(cluster, is_blocked=False, messages=4)
    for option in "--dry-run", "--yes":
        refusal = warrenctl(cluster.nodes[0], *restore, option, status=65).stderr
        assert re.search(r"holds 400.* KiB and would get 800.* KiB, but has a max-bytes of 1000.* KiB", refusal), refusal
    assert [queue["name"] for queue in cluster.api(1).get("queues", "team")] == ["live"]


def test_restore_waits_while_the_virtual_host_is_blocked(cluster, tmp_path):
    restore = back_up_and_delete(cluster, tmp_path / "backup", 2)
    fill(cluster, 1, "live", 1)
    await_state(cluster, is_blocked=False, messages=1)
    interrupt_after_claim(cluster, restore)
    fill(cluster, 1, "live", 9)
    await_state(cluster, is_blocked=True, messages=10)
    with start(cluster, restore) as command:
        is_waiting = any("max-bytes" in line for line in command.stderr)
        cluster.api(1).delete("queues", "team", "live", "contents")
        assert is_waiting and command.wait(TIMEOUT_S) == 0
    assert length(cluster, "saved") == 2


def test_restore_into_an_empty_virtual_host_completes_even_if_repeated(cluster, tmp_path):
    restore = back_up_and_delete(cluster, tmp_path / "backup", 15)
    assert "will block its publishers" in warrenctl(cluster.nodes[0], *restore, "--dry-run").stderr
    interrupt_after_claim(cluster, restore)
    fill(cluster, 1, "live", 10)
    await_state(cluster, is_blocked=True, messages=10)
    warrenctl(cluster.nodes[0], *restore, "--yes")
    assert length(cluster, "saved") == 15


def test_empty_virtual_host_exempts_no_other_from_waiting(cluster, tmp_path):
    api = cluster.api(1)
    api.put("vhosts", "empty")
    try:
        api.put("permissions", "empty", "guest", body=dict.fromkeys(("configure", "write", "read"), ".*"))
        with connect(cluster, 1, "empty") as connection:
            channel = connection.channel()
            channel.confirm_select()
            channel.queue_declare("saved")
            for _ in range(15):
                assert channel.routed("", "saved", BODY)
        fill(cluster, 1, "saved", 2)
        warrenctl(cluster.nodes[0], "backup", "create", tmp_path / "backup")
        for vhost in "empty", "team":
            api.delete("queues", vhost, "saved")
        api.put("vhost-limits", "empty", "max-bytes", body={"value": LIMIT})
        eventually(lambda: api.get("vhost-limits", "empty")[0].get("usage", {}).get("bytes") == 0, TIMEOUT_S, "no bytes are counted")
        fill(cluster, 1, "live", 1)
        await_state(cluster, is_blocked=False, messages=1)
        restore = "backup", "restore", tmp_path / "backup", "--skip-conflicts"
        interrupt_after_claim(cluster, restore)
        fill(cluster, 1, "live", 9)
        await_state(cluster, is_blocked=True, messages=10)
        with start(cluster, restore) as command:
            is_waiting = any("waiting for an alarm" in line and "max-bytes" in line for line in command.stderr)
            api.delete("queues", "team", "live", "contents")
            assert (is_waiting, command.wait(TIMEOUT_S)) == (True, 0)
        assert length(cluster, "saved") == 2
        eventually(lambda: api.get("queues", "empty", "saved")["messages"] == 15, TIMEOUT_S, "the empty virtual host has all messages")
    finally:
        api.delete("vhosts", "empty")


def test_repeated_restore_still_skips_a_virtual_host_that_it_does_not_fit(cluster, tmp_path):
    fill(cluster, 1, "saved", 8)
    with connect(cluster, 1, "/") as connection:
        channel = connection.channel()
        channel.confirm_select()
        channel.queue_declare("unlimited")
        assert channel.routed("", "unlimited", b"m")
    warrenctl(cluster.nodes[0], "backup", "create", tmp_path / "backup")
    cluster.api(1).delete("queues", "/", "unlimited")
    cluster.api(1).delete("queues", "team", "saved")
    fill(cluster, 1, "live", 4)
    await_state(cluster, is_blocked=False, messages=4)
    restore = "backup", "restore", tmp_path / "backup", "--skip-conflicts"
    interrupt_after_claim(cluster, restore)
    assert "has a max-bytes of" in warrenctl(cluster.nodes[0], *restore, "--yes").stdout
    assert length(cluster, "saved") == 0


def test_restored_stream_with_a_size_limit_counts(cluster, tmp_path):
    fill(cluster, 1, "bounded", 4, arguments={"x-queue-type": "stream", "x-max-length-bytes": LIMIT // 2})
    warrenctl(cluster.nodes[0], "backup", "create", tmp_path / "backup", "--vhost", "team")
    cluster.api(1).delete("queues", "team", "bounded")
    fill(cluster, 1, "live", 1)
    await_state(cluster, is_blocked=False, messages=1)
    assert "restored 4 messages" in warrenctl(cluster.nodes[0], "backup", "restore", tmp_path / "backup", "--yes").stdout
    await_state(cluster, is_blocked=False, messages=5)
