"""`warrenctl backup` on single nodes: what a backup preserves, each option, conflicts and interruptions."""

import itertools
import json
import stat
import uuid

import pytest

from backups import STREAM, assert_every_state, await_exit, await_line, confirming, create, every_state, intercepted, restore, started
from launcher import TIMEOUT_S, Cluster, listen
from programs import WARREN, run, warrenctl
from replicated import bodies, fill
from small_disks import MIB, consume_exactly, publish_confirmed
from targets import REPOSITORY, eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


def single(directory, shards, config=None):
    cluster = Cluster(directory, 1, config, shards=shards)
    cluster.nodes[0].stream = listen(cluster.nodes[0], "stream.listen")
    return cluster


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with single(tmp_path_factory.mktemp("backup"), 2, {"limits.message_bytes_max": 64 * MIB}) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def empty_node(tmp_path_factory):
    with single(tmp_path_factory.mktemp("empty"), 1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def vhost(node):
    name = uuid.uuid4().hex
    node.api().put("vhosts", name)
    yield name
    node.api().delete("vhosts", name)


@pytest.fixture
def channel(node, vhost):
    """A channel whose virtual host has the queue "q" with three messages."""
    with confirming(node, vhost) as channel:
        channel.queue_declare("q")
        fill(channel, "q", 1, 3)
        yield channel


def times(node):
    """Returns when messages arrived and when they are due."""
    arrivals = [row["timestamp_ms"] for row in node.api().get("streams", "shop", "log", "messages")["messages"]]
    return arrivals, [row["due_ms"] for row in node.api().get("queues", "shop", "later", "delayed")]


def test_every_state_is_restored_into_another_cluster(tmp_path, empty_node):
    backup = tmp_path / "new/backup"
    with single(tmp_path / "old", 3) as old, every_state(old.nodes[0]):
        result = warrenctl(old.nodes[0], "backup", "create", backup)
        expected = old.api(1).get("definitions"), times(old.nodes[0])
    assert "27 messages in 14 queues" in result.stdout and "1 non-durable queue and 1 exclusive queue" in result.stdout
    assert "copying: 0 of" in result.stderr
    assert {stat.S_IMODE(path.stat().st_mode) for path in backup.iterdir()} == {0o600} and stat.S_IMODE(backup.stat().st_mode) == 0o700
    assert not list(tmp_path.rglob("*odd*"))

    result = restore(empty_node, backup)
    assert "restored 27 messages into 14 queues" in result.stdout
    assert "loading: 0 of 27" in result.stderr and result.stderr.count("paused until it is resumed") == 2
    assert (empty_node.api().get("definitions"), times(empty_node)) == expected
    conflicts = restore(empty_node, backup, status=65).stderr
    assert "../../odd" in conflicts and "\x1b" not in conflicts
    assert_every_state(empty_node)


def test_stored_backup_of_format_1_is_restored(empty_node):
    restore(empty_node, REPOSITORY / "tests/released/backup-format-1")
    assert_every_state(empty_node)


def test_export_of_a_stopped_node_is_a_backup(tmp_path, empty_node):
    with single(tmp_path / "old", 2) as old, every_state(old.nodes[0]):
        old.kill(1)
    assert "warrenctl backup restore" in old.nodes[0].run("export", tmp_path / "export").stdout
    restore(empty_node, tmp_path / "export")
    assert_every_state(empty_node)


def test_create_needs_an_empty_directory_and_a_durable_queue(tmp_path, node, vhost, channel):
    channel.queue_declare("memory", durable=False)
    for options in (["--vhost", "typo"], ["--vhost", vhost, "--queue", "typo"], ["--vhost", vhost, "--queue", "memory"]):
        assert options[-1] in warrenctl(node, "backup", "create", tmp_path, *options, status=65).stderr
    tmp_path.chmod(0o755)
    create(node, tmp_path)
    assert stat.S_IMODE(tmp_path.stat().st_mode) == 0o700
    assert "is not empty" in warrenctl(node, "backup", "create", tmp_path, status=65).stderr
    assert "manifest.json" in warrenctl(node, "backup", "create", tmp_path / "manifest.json", status=74).stderr
    assert "3 messages" in warrenctl(None, "backup", "verify", tmp_path).stdout


@pytest.mark.parametrize("url", ["s3://acme/once", "S3:/acme/once", "s3:acme", "s3//acme", "https://example.invalid/once", "remote:acme"])
def test_url_is_not_taken_for_a_directory(tmp_path, node, url):
    for command in (["create"], ["verify"], ["restore"], ["extract", "repository"]):
        assert "expected a path on this machine" in warrenctl(node, "backup", *command, url, cwd=tmp_path, status=64).stderr
    assert "expected a path on this machine" in run(WARREN, "export", url, cwd=tmp_path, status=2).stderr
    assert list(tmp_path.iterdir()) == []


def test_name_of_a_backup_may_contain_a_time(tmp_path, node):
    warrenctl(node, "backup", "create", "2027-01-10T03:00:00+01:00", cwd=tmp_path)
    assert (tmp_path / "2027-01-10T03:00:00+01:00" / "manifest.json").is_file()


def test_create_starts_over_at_most_twice(tmp_path, node):
    with intercepted(node, lambda steps: 503 if steps[-1] == "backup" else None) as proxy:
        assert warrenctl(proxy, "backup", "create", tmp_path, status=69).stderr.count("starting over") == 2
    assert not list(tmp_path.iterdir())


def test_only_administrators_create_and_restore(tmp_path, node, vhost, channel):
    node.api().put("users", "maker", body={"password": "p", "tags": "policymaker,monitoring"})
    node.api().put("permissions", vhost, "maker", body=dict.fromkeys(("configure", "write", "read"), ".*"))
    options = ("--vhost", vhost, "--user", "maker", "--password", "p")
    warrenctl(node, "backup", "create", tmp_path, *options, status=77)
    create(node, tmp_path)
    restore(node, tmp_path, "--append", *options, status=77)
    assert channel.bodies("q") == bodies(1, 3)


def test_conflicts_are_listed_and_nothing_changes(tmp_path, node, vhost, channel):
    for name, arguments in (("limited", {"x-max-length": 5}), ("log", STREAM), ("deleted", None)):
        channel.queue_declare(name, arguments=arguments)
        fill(channel, name, 1, 1)
    create(node, tmp_path, "--vhost", vhost)
    for name in ("limited", "deleted"):
        channel.queue_delete(name)
    channel.queue_declare("limited", arguments={"x-max-length": 6})
    node.api().post("streams", vhost, "log", "truncate", body={"all": True})
    before = node.api().get("definitions")
    for options in ([], ["--dry-run"], ["--append"]):
        errors = restore(node, tmp_path, *options, status=65).stderr
        assert "stream 'log'" in errors and "x-max-length" in errors and ("queue 'q'" in errors) == (options != ["--append"])
    assert node.api().get("definitions") == before
    assert channel.bodies("q") == bodies(1, 3)


def test_publish_after_the_check_is_a_conflict(tmp_path, node, vhost, channel):
    create(node, tmp_path, "--vhost", vhost)
    channel.queue_purge("q")
    with intercepted(node, lambda steps: fill(channel, "q", 4, 4) if steps == ["check"] else None) as proxy:
        assert "queue 'q'" in restore(proxy, tmp_path, status=65).stderr
    assert channel.bodies("q") == [b"4"]


def test_append_adds_to_a_queue_in_use_after_confirmation(tmp_path, node, vhost, channel):
    create(node, tmp_path, "--vhost", vhost)
    assert "Restore 3 messages" in warrenctl(node, "backup", "restore", tmp_path, "--append", status=64).stderr
    assert channel.exists("q").message_count == 3
    channel.consume("q", no_ack=True)
    with intercepted(node, lambda steps: fill(channel, "q", 4, 4) if steps[-1] == "load" else None) as proxy:
        warrenctl(proxy, "backup", "restore", tmp_path, "--append", stdin="y\n")
    deliveries = channel.deliveries(7)
    assert [message.body for message in deliveries] == bodies(1, 3) + bodies(1, 4)
    assert all(message.redelivered for message in deliveries[3:6])


@pytest.mark.parametrize("selected_by", ["create", "restore"])
def test_one_queue_is_restored_with_bindings_or_under_another_name(tmp_path, node, vhost, channel, selected_by):
    selection = ("--vhost", vhost, "--queue", "q")
    channel.queue_declare("other")
    channel.exchange_declare("x", "fanout")
    channel.queue_bind("q", "x")
    create(node, tmp_path, *(selection if selected_by == "create" else ()))
    channel.exchange_delete("x")
    for name in ("q", "other"):
        channel.queue_delete(name)
    restore(node, tmp_path, *selection, "--as", "copy")
    restore(node, tmp_path, *(selection if selected_by == "restore" else ()))
    assert channel.routed("x", "", b"4")
    assert {queue["name"]: channel.bodies(queue["name"]) for queue in node.api().get("queues", vhost)} == {"q": bodies(1, 4), "copy": bodies(1, 3)}


def test_deleted_vhost_returns_with_its_limits_and_the_permissions_of_existing_users(tmp_path, node, vhost):
    api = node.api()
    for name in ("kept", "deleted"):
        api.put("users", name, body={"password": "p", "tags": ""})
        api.put("permissions", vhost, name, body={"configure": "", "write": "", "read": ".*"})
        api.put("queues", vhost, name, body={"durable": True})
    api.put("vhost-limits", vhost, "max-queues", body={"value": 1})
    create(node, tmp_path, "--vhost", vhost)
    assert "password_hash" not in (tmp_path / "definitions.json").read_text()
    api.delete("users", "deleted")
    before = api.get("definitions")
    api.delete("vhosts", vhost)
    assert "user 'deleted': not imported" in restore(node, tmp_path).stderr
    assert api.get("definitions") == before


def test_retention_counts_from_the_arrival_unless_restarted(empty_node):
    """The stored backup is old enough for a TTL that no test run outlasts."""
    stored, api = REPOSITORY / "tests/released/backup-format-1", empty_node.api()
    api.put("vhosts", "shop")
    api.put("policies", "shop", "ttl", body={"pattern": "^ranked", "definition": {"message-ttl": 600_000}})
    api.put("policies", "shop", "age", body={"pattern": "^log", "definition": {"max-age": "10m"}})
    # The queue's messages arrived without a TTL, and keep that. Retention applies to all messages.
    for queue, visible, overdue in (("ranked", 2, 0), ("log", 4, 4)):
        for name, options, expired, left in ((f"{queue}.new", ["--restart-ttl"], 0, visible), (f"{queue}.old", [], overdue, visible - overdue)):
            # Policies apply to a queue that the operator has declared, but not to a copy.
            api.put("queues", "shop", name, body={"durable": True, "arguments": STREAM if queue == "log" else {"x-max-priority": 5}})
            options = ["--vhost", "shop", "--queue", queue, "--as", name, *options]
            assert f"\n{expired} messages would expire" in restore(empty_node, stored, "--dry-run", *options).stdout
            restore(empty_node, stored, *options)
            eventually(lambda name=name, left=left: api.get("queues", "shop", name)["messages"] == left, TIMEOUT_S, f"{name} has {left} messages")
        assert api.get("queues", "shop", f"{queue}.new")["messages"] == visible


def test_dry_run_counts_expired_messages_and_changes_nothing(tmp_path, node, vhost, channel, empty_node):
    # Behind a message without a TTL, these stay in the queue after they have expired.
    for ttl in ("1", "1", "3600000"):
        assert channel.routed("", "q", b"", properties={"expiration": ttl})
    channel.queue_bind("q", "amq.fanout")
    create(node, tmp_path, "--vhost", vhost)
    before = empty_node.api().get("definitions")
    plan = json.loads(warrenctl(empty_node, "backup", "restore", tmp_path, "--dry-run", "-o", "json").stdout)
    assert (plan["messages"], plan["messages_expired"]) == (6, 2)
    assert {kind: count for kind, count in plan["definitions"]["creates"].items() if count} == {"vhosts": 1, "permissions": 1, "queues": 1, "bindings": 1}
    assert empty_node.api().get("definitions") == before


def test_fanout_backlog_is_stored_once_per_shard(tmp_path, node, vhost, channel):
    queues = [f"fan{number}" for number in range(20)]
    for queue in queues:
        channel.queue_declare(queue)
        channel.queue_bind(queue, "amq.fanout")
    publish_confirmed(channel, "amq.fanout", "", range(8), MIB // 8)
    # The second backup shows that the restored queues share the records too.
    for backup in (tmp_path / "first", tmp_path / "second"):
        manifest = create(node, backup, "--vhost", vhost)
        assert manifest["messages"] == 163 and sum(file["bytes"] for file in manifest["files"].values()) < 3 * MIB
        for queue in ("q", *queues):
            channel.queue_purge(queue)
        restore(node, backup)
    consume_exactly(channel, "fan7", range(8), MIB // 8)


def test_large_message_is_restored_if_the_limit_allows_it(tmp_path, node, vhost, channel, empty_node):
    channel.queue_purge("q")
    publish_confirmed(channel, "", "q", range(1), 48 * MIB)
    create(node, tmp_path, "--vhost", vhost)
    channel.queue_purge("q")
    restore(node, tmp_path)
    consume_exactly(channel, "q", range(1), 48 * MIB)
    assert "limits.message_bytes_max" in restore(empty_node, tmp_path, status=65).stderr


@pytest.mark.parametrize("options", [[], ["--append"]], ids=["exclusive", "append"])
def test_restore_continues_after_a_failure_at_any_request(tmp_path, node, vhost, channel, options):
    channel.queue_declare("bulk")
    publish_confirmed(channel, "", "bulk", range(5), MIB)
    create(node, tmp_path, "--vhost", vhost)
    for failing in itertools.count(1):
        for queue in ("q", "bulk"):
            channel.queue_delete(queue)
        with intercepted(node, lambda steps, failing=failing: 500 if len(steps) == failing else None) as proxy:
            result = restore(proxy, tmp_path, *options, status=None)
        if result.returncode:
            restore(node, tmp_path, *options)
        assert channel.bodies("q") == bodies(1, 3)
        consume_exactly(channel, "bulk", range(5), MIB)
        if not result.returncode:
            break
    assert "the last request failed" in result.stderr


def test_repeated_requests_add_no_duplicates(tmp_path, node, vhost, channel):
    create(node, tmp_path, "--vhost", vhost)
    with intercepted(node, lambda steps: 503 if steps.count(steps[-1]) == 1 else None) as proxy:
        assert "retrying" in restore(proxy, tmp_path, "--append").stderr
    assert channel.bodies("q") == bodies(1, 3) * 2


def abandon_restore(directory, node, vhost, channel):
    create(node, directory, "--vhost", vhost)
    channel.queue_purge("q")
    with intercepted(node, lambda steps: 500 if steps[-1] == "load" else None) as proxy:
        restore(proxy, directory, status=70)


def test_restoring_queue_delivers_nothing_and_nacks_until_aborted(tmp_path, node, vhost, channel):
    abandon_restore(tmp_path, node, vhost, channel)
    assert node.api().get("queues", vhost, "q")["state"] == "restoring"
    assert channel.get("q") is None
    channel.consume("q", no_ack=True)
    assert channel.publish_confirmed("", "q", b"refused").outcome == "nack"
    assert not channel.quiet()
    assert "queue 'q'" in restore(node, tmp_path, "--append", status=65).stderr
    warrenctl(node, "backup", "abort", "q", "--vhost", vhost, "--yes")
    fill(channel, "q", 4, 4)
    assert [message.body for message in channel.deliveries(4)] == bodies(1, 4)
    assert "not being restored" in warrenctl(node, "backup", "abort", "q", "--vhost", vhost, "--yes", status=65).stderr


@pytest.mark.suite("scenarios")
def test_doctor_reports_an_abandoned_restore(tmp_path, node, vhost, channel):
    def is_reported():
        return "warrenctl backup restore" in warrenctl(node, "doctor", "--vhost", vhost, status=None).stdout

    abandon_restore(tmp_path, node, vhost, channel)
    eventually(is_reported, 2 * TIMEOUT_S, "the doctor reports the restore")
    assert "3 loaded by an earlier attempt" in restore(node, tmp_path).stdout
    assert not is_reported()


def test_restore_waits_during_an_alarm(tmp_path, node, vhost, channel, empty_node):
    create(node, tmp_path, "--vhost", vhost)
    api, watermarks = empty_node.api(), ("nodes", "node1", "watermarks")
    api.put(*watermarks, body={"disk_free": {"bytes": 1 << 50}})
    eventually(lambda: api.get("nodes", "node1")["disk_free_alarm"], TIMEOUT_S, "the alarm is raised")
    with started([empty_node], "backup", "restore", tmp_path, "--yes") as process:
        await_line(process, "waiting for an alarm to clear")
        assert api.get("queues", vhost, "q")["messages"] == 0
        api.put(*watermarks, body={"disk_free": {"bytes": MIB}})
        await_exit(process)
    assert api.get("queues", vhost, "q")["messages"] == 3


def test_changed_password_does_not_interrupt_the_restore(tmp_path, node, vhost, channel, empty_node):
    create(node, tmp_path)
    empty_node.api().put("users", "guest", body={"password": "other", "tags": "administrator"})
    result = restore(empty_node, tmp_path, "--password", "other")
    assert "guest: password" in result.stdout and "warning" not in result.stderr
    # The old password is back, and the restore has ended, so that this is a new one.
    restore(empty_node, tmp_path, status=65)
    assert empty_node.api().get("queues", vhost, "q")["messages"] == 3


@pytest.mark.parametrize("count", [2000, pytest.param(51_000, marks=pytest.mark.suite("scenarios"))])
def test_large_definitions_are_split(tmp_path, node, vhost, channel, empty_node, count):
    names = [f"{number:0250}" for number in range(count)]
    for first in range(0, count, 1000):
        part = names[first : first + 1000]
        bindings = [{"source": "amq.fanout", "destination": name, "destination_type": "queue", "routing_key": name} for name in part]
        node.api().post("definitions", vhost, body={"queues": [{"name": name} for name in part], "bindings": bindings})
    assert channel.routed("amq.fanout", "", b"shared")
    create(node, tmp_path, "--vhost", vhost)
    assert f"restored {count + 3} messages" in restore(empty_node, tmp_path).stdout
    assert empty_node.api().get("definitions", vhost) == node.api().get("definitions", vhost)
    with confirming(empty_node, vhost) as restored:
        assert all(restored.bodies(name) == [b"shared"] for name in names[::199])
