"""A tenant that is set up as in the manual, and what can still be done at its limits."""

from __future__ import annotations

import contextlib
import re
import shlex
import socket
from pathlib import Path

import pika
import pytest

from launcher import TIMEOUT_S, Node, logged
from programs import warrenctl
from targets import HOST, ApiError, eventually

MANUAL = Path(__file__).parents[3] / "crates/docs/operate/sharing.md"
PASSWORD = "a-long-secret"
ALICE = ("--user", "alice", "--password", PASSWORD)
TEAM = ("--vhost", "team")


@pytest.fixture
def node(tmp_path):
    """A node with the manual's tenant, whose queue `jobs` has three messages."""
    block = re.search(r"(?s)## Set up a tenant\n.*?```sh\n(.*?)```", MANUAL.read_text())
    assert block
    with Node(tmp_path / "node") as node:
        for line in block[1].splitlines():
            warrenctl(node, *shlex.split(line.removesuffix("< secret.txt"))[1:], stdin=PASSWORD)
        with node.connect("alice", PASSWORD, "team") as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("jobs", durable=True)
            for _ in range(3):
                channel.basic_publish("", "jobs", b"job")
        yield node


@pytest.mark.parametrize("owner", [TEAM, ("--of-user", "alice")], ids=["vhost", "user"])
def test_tenant_at_connection_limit_can_purge_and_delete_but_not_consume(node, owner):
    warrenctl(node, "limit", "set", "max-connections", "0", *owner)
    assert "job" in warrenctl(node, *ALICE, "message", "get", "jobs", *TEAM).stdout
    for command in ("consume", "--count", "1"), ("get", "--take"):
        refusal = warrenctl(node, *ALICE, "message", *command, "jobs", *TEAM, status=77).stderr
        assert "connection limit (0) is reached; close a connection" in refusal
    warrenctl(node, *ALICE, "queue", "purge", "jobs", *TEAM, "--yes")
    warrenctl(node, *ALICE, "queue", "delete", "jobs", *TEAM, "--if-empty", "--yes")
    assert node.api().get("queues", "team") == []


def test_only_a_tenants_http_consumer_takes_a_connection(node):
    def start_consumer(*login):
        return node.api(*login).post("queues", "team", "jobs", "consume", body={"count": 1})

    warrenctl(node, "limit", "set", "max-connections", "1", *TEAM)
    start_consumer()
    start_consumer("alice", PASSWORD)
    with pytest.raises(ApiError, match="connection limit"):
        start_consumer("alice", PASSWORD)
    start_consumer()
    warrenctl(node, "queue", "purge", "jobs", *TEAM, "--yes")


def test_only_a_conditional_deletion_needs_a_session_of_the_api(node):
    api = node.api("alice", PASSWORD)
    head = f"POST /api/queues/team/jobs/get HTTP/1.1\r\nHost: {HOST}\r\nAuthorization: {api.authorization}\r\nContent-Length: 2\r\n\r\n"
    api.get("queues", "team")
    with contextlib.ExitStack() as stack:

        def is_refused():
            # Each of these requests keeps a session until its body arrives.
            for _ in range(32):
                stack.enter_context(socket.create_connection((HOST, node.http))).sendall(head.encode())
            with pytest.raises(ApiError) as refusal:
                api.request("DELETE", "queues", "team", "jobs", query="if-empty=true")
            return "64 sessions per virtual host" in str(refusal.value)

        assert any(is_refused() for _ in range(12))
        assert api.request("DELETE", "queues", "team", "jobs")[0] == 204


def test_purge_still_needs_permissions_in_the_virtual_host(node):
    node.api().delete("permissions", "team", "guest")
    warrenctl(node, "queue", "purge", "jobs", *TEAM, "--yes", status=77)


def test_log_names_the_limit_and_the_refused_virtual_host(node):
    warrenctl(node, "limit", "set", "max-connections", "0", *TEAM)
    logged(node, "vhost-limit.set", 'detail="max-connections 0"')
    with pytest.raises(pika.exceptions.ProbableAccessDeniedError):
        node.connect("alice", PASSWORD, "team")
    assert 'vhost="team"' in logged(node, "connection closed before it was opened", "connection limit (0)")
    warrenctl(node, "limit", "clear", "max-channels", "--of-user", "alice", "--yes")
    logged(node, "user-limit.set", 'detail="max-channels cleared"')


def test_blocked_publish_suggests_the_doctor_and_no_other_node(node):
    warrenctl(node, "limit", "set", "max-bytes", "1", *TEAM)
    eventually(lambda: node.api().get("vhost-limits", "team")[0].get("usage", {}).get("blocked"), TIMEOUT_S, "the limit blocks publishes")
    refusal = warrenctl(node, "message", "publish", "--queue", "jobs", "--payload", "job", *TEAM, status=69).stderr
    assert "max-bytes" in refusal and "warrenctl doctor" in refusal and "--url" not in refusal
    warrenctl(node, "check", "alarms")
    for command in ("connection", "list"), ("limit", "list", "--users"):
        warrenctl(node, *command)


def test_errors_of_a_new_tenant_name_their_remedies(node):
    assert "check the name and --vhost" in warrenctl(node, *ALICE, "queue", "declare", "other", status=65).stderr
    assert "the tag `administrator`" in warrenctl(node, *ALICE, "limit", "list", "--users", status=77).stderr


def test_login_in_the_url_is_used_unless_another_conflicts(node):
    def vhosts(logins, *options, status=0):
        return warrenctl(node, "vhost", "list", "-o", "csv", "--columns", "name", "--url", ",".join(f"http://{login}{HOST}:{node.http}" for login in logins), *options, status=status)

    alice = f"alice:{PASSWORD}@"
    assert vhosts(["", alice]).stdout.split()[1:] == vhosts([alice], *ALICE).stdout.split()[1:] == ["team"]
    for refused in vhosts(["guest:guest@", alice], status=78), vhosts([alice], "--user", "guest", status=78), vhosts([alice], "--token", "t", status=78):
        assert "login" in refused.stderr and PASSWORD not in refused.stderr
