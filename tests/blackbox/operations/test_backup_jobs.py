"""`warrenctl backup` as a scheduled job: on a volume, after an interruption, and through pipes."""

import contextlib
import http.client
import subprocess

import pytest

from backups import await_line, confirming, create, restore, started
from launcher import TIMEOUT_S, Node
from programs import WARRENCTL, isolated, warrenctl
from small_disks import MIB, consume_exactly, publish_confirmed
from targets import HOST, eventually

BACKLOG, SIZE = range(12), MIB // 4

pytestmark = [pytest.mark.slow, pytest.mark.timeout(240)]


@contextlib.contextmanager
def filled(directory, config=None):
    with Node(directory, {"cluster.shards": 1} | (config or {})) as node:
        with confirming(node) as channel:
            channel.queue_declare("q")
            publish_confirmed(channel, "", "q", BACKLOG, SIZE)
        yield node


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with filled(tmp_path_factory.mktemp("jobs")) as node:
        yield node


def piped(node, cwd, *arguments, stdin=b"", stdout=subprocess.PIPE, status=0):
    command = [WARRENCTL, "--url", f"http://{HOST}:{node.http}", "--deadline", "60", "backup", *arguments]
    result = subprocess.run(command, cwd=cwd, env=isolated({}), input=stdin, stdout=stdout, stderr=subprocess.PIPE, timeout=TIMEOUT_S)
    assert result.returncode == status, result.stderr
    return result


def test_killed_backup_into_a_volume_can_be_repeated(tmp_path, node):
    volume = tmp_path / "volume"
    (volume / "lost+found").mkdir(parents=True)
    with filled(tmp_path / "slow", {"limits.snapshot_bytes_per_second": MIB}) as slow:
        with confirming(slow) as channel:
            publish_confirmed(channel, "", "q", range(20), MIB)
        with started([slow], "backup", "create", volume) as process:
            await_line(process, "copying")
            eventually((volume / "queues.frames").exists, TIMEOUT_S, "the backup has files")
            assert "another command" in warrenctl(node, "backup", "create", volume, status=65).stderr
    warrenctl(None, "backup", "verify", volume, status=65)
    assert create(node, volume)["messages"] == len(BACKLOG)
    assert "is not empty" in warrenctl(node, "backup", "create", volume, status=65).stderr
    assert (volume / "lost+found").is_dir()


def test_archive_is_verified_and_restored_from_a_pipe_or_a_file(tmp_path, node):
    archive = piped(node, tmp_path, "create", "-", "--vhost", "/").stdout
    assert not list(tmp_path.iterdir())
    assert b"12 messages" in piped(node, tmp_path, "verify", "-", stdin=archive).stdout
    assert b"--yes" in piped(node, tmp_path, "restore", "-", stdin=archive, status=64).stderr
    for damaged in (b"", archive[:-1], archive[: len(archive) // 2], b"\x1f\x8b" + archive):
        assert b"standard input is damaged" in piped(node, tmp_path, "restore", "-", "--yes", stdin=damaged, status=65).stderr
    (tmp_path / "file").write_bytes(archive)
    selection = ("--vhost", "/", "--queue", "q", "--as")
    piped(node, tmp_path, "restore", "-", "--yes", *selection, "from-pipe", stdin=archive)
    restore(node, tmp_path / "file", *selection, "from-file")
    with confirming(node) as channel:
        for copy in ("from-pipe", "from-file"):
            consume_exactly(channel, copy, BACKLOG, SIZE)
            channel.queue_delete(copy)


def test_archive_that_nobody_reads_is_a_failure(tmp_path, node):
    with subprocess.Popen(["true"], stdin=subprocess.PIPE) as reader:
        assert b"Broken pipe" in piped(node, tmp_path, "create", "-", stdout=reader.stdin, status=74).stderr


def test_node_sends_only_the_selected_definitions(node):
    api = node.api()
    for tenant in ("first", "second"):
        api.put("vhosts", tenant)
        api.put("queues", tenant, "q", body={"durable": True})
        api.put("parameters", "federation-upstream", tenant, "origin", body={"value": {"uri": f"amqp://u:secret-of-{tenant}@{HOST}:{node.amqp}"}})
    api.put("global-parameters", "token", body={"name": "token", "value": "global-secret"})
    secrets = [b"secret-of-first", b"second", b"password_hash", b"global-secret"]
    for query, expected in {"": secrets, "vhost=first": secrets[:1], "vhost=first&queue=q": []}.items():
        with contextlib.closing(http.client.HTTPConnection(HOST, node.http, timeout=TIMEOUT_S)) as connection:
            connection.request("POST", f"/api/backup?{query}", headers={"Authorization": api.authorization})
            response = connection.getresponse()
            body = response.read()
        assert response.status == 200 and [secret for secret in secrets if secret in body] == expected
