"""The doctor's remedies name commands and pages that exist, and following them clears the finding."""

from __future__ import annotations

import json
import re
import shlex
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from amqp import Channel, Connection
from launcher import TIMEOUT_S, Authority, Node, tls_config
from programs import WARREN, run, warrenctl
from running import next_row, running_warrenctl
from targets import HOST, REPOSITORY, eventually

CRATES = REPOSITORY / "crates"
USAGE = 64
PLACEHOLDERS = {"FRACTION": "0.6", "BYTES": "1000", "NUMBER": "100", "HOST:PORT": f"{HOST}:7671"}


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("remedies")) as node:
        yield node


@pytest.fixture
def node(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Node]:
    """The tests with a channel work within its virtual host, and share a node. The others change `guest` or the node."""
    if "channel" in request.fixturenames:
        node = request.getfixturevalue("shared_node")
        yield node
        node.reset_vhost()
    else:
        with Node(tmp_path) as node:
            yield node


@pytest.fixture
def channel(node: Node) -> Iterator[Channel]:
    with Connection((HOST, node.amqp)) as connection:
        channel = connection.channel()
        channel.confirm_select()
        yield channel


def source(pattern: str) -> str:
    """Returns Rust code without its tests and comments, and with each string on one line."""
    code = "".join(path.read_text().split("#[cfg(test)]\nmod tests")[0] for path in sorted(CRATES.glob(pattern)))
    return re.sub(r"(?m)\\\n\s*|^\s*//.*", "", code)


def findings(node: Node, check: str, *login: str) -> list[dict[str, Any]]:
    return [finding for finding in node.api(*login).get("doctor")["findings"] if finding["check"] == check]


def commands(finding: dict[str, Any]) -> list[list[str]]:
    return [shlex.split(line) for line in re.findall(r"`warrenctl ([^`]+)`", finding["remedy"])]


def test_every_command_is_accepted(node: Node, tmp_path: Path) -> None:
    code = source("management/src/api/doctor/*.rs")
    lines = {re.sub(r"\{.*?\}", "1", line) for line in re.findall(r"`warrenctl ([^`]+)`", code)}
    built = re.findall(r'\b(?:command|run)\(\s*"([^"]+)"(?:,[^,]+,\s*(&\[.*?\]))?', code)
    lines |= {f"{verb} -p /" + " name" * (0 if names == "&[]" else len(names.split(","))) for verb, names in built}
    assert len(lines) > 30, lines
    rejected = {}
    for line in sorted(lines):
        words = [PLACEHOLDERS.get(word, word) for word in shlex.split(line)]
        result = warrenctl(node, "--yes", *words, status=None, stdin="guest\n", cwd=tmp_path)
        if result.returncode == USAGE:
            rejected[line] = result.stderr
    assert not rejected
    for line in re.findall(r"`warren ([^`]+)`", code):
        run(WARREN, *line.split(), "--help")


def test_every_named_section_is_in_the_manual() -> None:
    named = set(re.findall(r'\\"([^"]+)\\" in the manual', source("*/src/**/*.rs")))
    headings = {heading for page in CRATES.glob("docs/*/*.md") for heading in re.findall(r"(?m)^#+ (.+)$", page.read_text())}
    assert len(named) >= 5 and not named - headings


@pytest.mark.parametrize(("config", "severity"), [({}, "warning"), ({"limits.loopback_users": []}, "error"), ({"default.password": "guest"}, "error")])
def test_default_password_of_first_user_is_reported_until_changed(tmp_path: Path, config: dict[str, Any], severity: str) -> None:
    with Node(tmp_path, {"default.user": "the shop"} | config) as node:
        [finding] = findings(node, "default-credentials", "the shop", "guest")
        assert finding["severity"] == severity
        warrenctl(node, "--user", "the shop", *commands(finding)[0], stdin="chosen\n")
        assert findings(node, "default-credentials", "the shop", "chosen") == []


@pytest.mark.parametrize(("steps", "user"), [(slice(1), "guest"), (slice(1, None), "NAME")])
def test_default_credentials_remedy_leaves_a_working_administrator(node: Node, steps: slice, user: str) -> None:
    [finding] = findings(node, "default-credentials")
    for command in commands(finding)[steps]:
        warrenctl(node, "--yes", *command, stdin="chosen\n")
    assert node.api(user, "chosen").get("whoami")["tags"] == ["administrator"]
    assert findings(node, "default-credentials", user, "chosen") == []
    with node.connect(user, "chosen") as connection:
        connection.channel().queue_declare("q", durable=True)


def test_expiring_ca_is_reported_until_it_is_removed(tmp_path: Path) -> None:
    old, new = Authority(tmp_path / "old", "old CA", days=5), Authority(tmp_path / "new", "new CA")
    old_ca, new_ca = ((authority.folder / "ca.pem").read_text() for authority in (old, new))
    trusted = tmp_path / "trusted.pem"
    trusted.write_text(old_ca + new_ca)
    with Node(tmp_path / "node", {"node.name": "node1"} | tls_config(trusted, new.issue("node1"))) as node:

        def authorities() -> list[str]:
            return [finding["summary"] for finding in findings(node, "certificate-expiring") if "tls.ca" in finding["summary"]]

        [summary] = eventually(authorities, TIMEOUT_S, "the CA is reported")
        assert re.fullmatch(r"A CA \(CN=old CA\) in tls.ca of node1 expires in [45] days\.", summary), summary
        trusted.write_text(new_ca)
        node.process.send_signal(signal.SIGHUP)
        eventually(lambda: not authorities(), TIMEOUT_S, "the finding clears")


def test_backlog_remedy_keeps_queues_that_catch_failures(node: Node, channel: Channel) -> None:
    kept = {"by-name", "by-policy", "unrouted"}
    for queue in (*kept, "unused"):
        channel.queue_declare(queue)
    for stream, limit in (("log", {}), ("limited", {"x-max-age": "1h"})):
        channel.queue_declare(stream, arguments={"x-queue-type": "stream", **limit})
    channel.queue_declare("DESTINATION", arguments={"x-max-length": 9000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "by-name"})
    node.api().put("policies", "/", "p", body={"pattern": "^unused$", "definition": {"dead-letter-exchange": "amq.topic"}})
    channel.exchange_declare("dead", arguments={"alternate-exchange": "amq.direct"})
    channel.exchange_bind("dead", "amq.topic", "#")
    channel.queue_bind("by-policy", "dead")
    channel.queue_bind("unrouted", "amq.direct")
    for queue in (*kept, "unused", "log", "limited"):
        channel.queue_bind(queue, "amq.fanout")
    channel.confirms([channel.publish("amq.fanout", "") for _ in range(1000)], timeout=TIMEOUT_S)

    def backlogs() -> dict[str, Any]:
        return {finding["queue"]: finding for finding in findings(node, "queue-without-consumers")}

    eventually(lambda: kept | {"unused"} <= set(backlogs()), TIMEOUT_S, "the backlogs are reported")
    found = backlogs()
    assert set(found) == kept | {"unused", "log"} and "max-age" in found["log"]["remedy"]
    node.api().put("policies", "/", "retention", body={"pattern": "^log$", "definition": {"max-age": "1h"}})
    for finding in found.values():
        for command in commands(finding):
            warrenctl(node, "--yes", *command)
    eventually(lambda: not backlogs(), TIMEOUT_S, "the findings clear")
    assert {queue["name"] for queue in node.api().get("queues")} == kept | {"DESTINATION", "log", "limited"}
    assert channel.exists("DESTINATION").message_count == 3000


def test_full_queue_is_reported_until_its_messages_are_moved(node: Node, channel: Channel) -> None:
    channel.queue_declare("DESTINATION")
    channel.queue_declare("q", arguments={"x-max-length-bytes": 10, "x-overflow": "reject-publish"})
    assert list(channel.confirms([channel.publish("", "q", b"1234567") for _ in range(3)]).values()).count("nack") == 2
    queue = node.api().get("queues", "/", "q")
    assert (queue["state"], queue["full"], queue["messages_refused"]) == ("running", True, 2)
    assert "is full: it has room for 3 bytes" in warrenctl(node, "routing", "explain", "", "q").stdout
    [finding] = findings(node, "queue-full")
    for command in commands(finding):
        warrenctl(node, "--yes", *command)
    eventually(lambda: not findings(node, "queue-full"), TIMEOUT_S, "the finding clears")


def test_remedy_of_a_full_exclusive_queue_does_not_move_messages(node: Node, channel: Channel) -> None:
    channel.queue_declare("own", durable=False, exclusive=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    channel.confirms([channel.publish("", "own", b"body") for _ in range(2)])
    [finding] = eventually(lambda: findings(node, "queue-full"), TIMEOUT_S, "the queue is reported")
    assert [command[:2] for command in commands(finding)] == [["queue", "show"]]


def test_ignored_arguments_are_explained_until_removed(node: Node, channel: Channel) -> None:
    for queue in ("a", "b"):
        channel.queue_declare(queue, arguments={"x-dead-letter-exchnage": "dead"})
    channel.queue_declare("c", arguments={"message-ttl": 1, "x-max_length": 1, "x-cache-ttl": 1, "x-priority": 1, "x-ha-policy": "all", "team": "shop"})
    channel.queue_declare("s", arguments={"x-queue-type": "stream", "x-expiry": "exact"})
    channel.queue_declare("d", arguments={"x-queue-type": "quorum", "x-overflow": "reject-publish", "x-dead-letter-strategy": "at-least-once"})
    channel.exchange_declare("x", "topic", arguments={"x-hash-on": "h", "alternate-exchang": "y", "team": "shop"})
    conditions = {"x-mtach": "any", "x-region": "eu", "size": 1}
    channel.queue_bind("a", "amq.headers", arguments=conditions)
    channel.consume("a", "tag", arguments={"x-priorty": 1})
    channel.qos(1)
    channel.consume("s", "reader", arguments={"x-stream-offset": "first", "x-consumer-timeout": 1000})
    expected = {
        "'x-consumer-timeout' of a consumer of queue 's'": "Streams do not support it.",
        "'x-dead-letter-exchnage' of queue 'a' and 1 more": "Did you mean 'x-dead-letter-exchange'?",
        "'message-ttl' of queue 'c'": "Did you mean 'x-message-ttl'?",
        "'x-max_length' of queue 'c'": "Did you mean 'x-max-length'?",
        "'x-cache-ttl' of queue 'c'": "It needs 'x-message-deduplication'.",
        "'x-priority' of queue 'c'": "It applies only to consumers.",
        "'x-ha-policy' of queue 'c'": "Warren has no such argument.",
        "'x-overflow' of queue 'd'": "It needs 'x-max-length' or 'x-max-length-bytes'.",
        "'x-dead-letter-strategy' of queue 'd'": "It needs 'x-dead-letter-exchange'.",
        "'x-expiry' of queue 's'": "Streams do not support it.",
        "'x-hash-on' of exchange 'x'": "It needs an exchange of type 'x-consistent-hash'.",
        "'alternate-exchang' of exchange 'x'": "Did you mean 'alternate-exchange'?",
        "'x-mtach' of a binding to queue 'a'": "Did you mean 'x-match'?",
        "'x-region' of a binding to queue 'a'": "Headers with this prefix count only if 'x-match' is 'all-with-x' or 'any-with-x'.",
        "'x-priorty' of a consumer of queue 'a'": "Did you mean 'x-priority'?",
    }
    found = findings(node, "argument-ignored")
    assert {finding["summary"] for finding in found} == {f"Argument {what} in vhost '/' has no effect. {why}" for what, why in expected.items()}

    node.api().put("users", "outsider", body={"password": "secret", "tags": "management"})
    assert findings(node, "argument-ignored", "outsider", "secret") == []

    advised = [command for finding in found for command in commands(finding)]
    deletions = [command for command in advised if command[1] != "update"]
    assert deletions == [["exchange", "delete", "x"]], "only x-hash-on cannot be removed in place"
    for tag in ("tag", "reader"):
        channel.cancel(tag)
    channel.queue_unbind("a", "amq.headers", arguments=conditions)
    channel.queue_delete("b")
    for command in [command for command in advised if command not in deletions] + deletions:
        warrenctl(node, "--yes", *command)
    assert findings(node, "argument-ignored") == []
    assert {queue["name"] for queue in node.api().get("queues", "/")} == {"a", "c", "d", "s"}


def test_no_update_is_advised_for_an_exclusive_queue(node: Node, channel: Channel) -> None:
    channel.queue_declare("own", durable=False, exclusive=True, arguments={"x-mesage-ttl": 1})
    [finding] = findings(node, "argument-ignored")
    assert "cannot be updated in place" in finding["remedy"] and commands(finding) == []


def test_effective_arguments_are_not_reported(node: Node, channel: Channel) -> None:
    node.api().put("policies", "/", "p", body={"pattern": "^q$", "definition": {"x-message-deduplication": True}})
    channel.queue_declare("q", arguments={"x-deduplication-header": "h", "x-cache-ttl": 1, "x-queue-version": 2, "x-max-priority": 3})
    channel.exchange_declare("x", "x-consistent-hash", arguments={"x-hash-on": "h", "x-delayed-exchange": True, "x-alternate-exchange": "amq.fanout"})
    channel.queue_bind("q", "amq.headers", arguments={"x-match": "any-with-x", "x-region": "eu"})
    channel.consume("q", arguments={"x-priority": 1})
    node.api().put("stream", "super-streams", "/", "s", body={"partitions": 2})
    assert findings(node, "argument-ignored") == []


def test_stream_behind_a_delayed_exchange_is_reported_until_unbound(node: Node, channel: Channel) -> None:
    channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.exchange_bind("amq.fanout", "later")
    channel.exchange_bind("later", "amq.fanout")
    channel.queue_declare("s", arguments={"x-queue-type": "stream"})
    channel.queue_bind("s", "amq.fanout")
    assert [finding["queue"] for finding in findings(node, "delay-ignored")] == ["s"]
    channel.queue_unbind("s", "amq.fanout")
    assert findings(node, "delay-ignored") == []


@pytest.mark.parametrize("exchange", ["amq.headers", "amq.fanout"])
def test_remedy_for_a_headers_mismatch_uses_the_headers(node: Node, channel: Channel, exchange: str) -> None:
    channel.queue_declare("thumbs")
    channel.queue_bind("thumbs", "amq.headers", arguments={"version": 2})
    channel.exchange_bind("amq.headers", "amq.fanout")
    assert not channel.routed(exchange, "", headers={"version": "2"})
    [finding] = eventually(lambda: [found for found in findings(node, "unroutable-messages") if found["exchange"] == exchange], TIMEOUT_S, "the finding")
    watch, explain = commands(finding)
    with running_warrenctl([node], *watch, stderr=subprocess.PIPE) as process:
        assert b"waiting for messages" in process.stderr.readline()
        channel.publish(exchange, "", headers={"version": "2"})
        [(name, value)] = next_row(process)["properties.headers"].items()
    explained = warrenctl(node, *(word.replace("NAME=VALUE", f"{name}={json.dumps(value)}") for word in explain)).stdout
    assert "version" in explained and "missing" not in explained, explained


def test_broadcasts_of_celery_without_a_listener_are_not_reported(node: Node, channel: Channel) -> None:
    for exchange, kind in ("celeryev", "topic"), ("celery.pidbox", "fanout"), ("reply.celery.pidbox", "direct"), ("celery", "direct"):
        channel.exchange_declare(exchange, kind)
        assert not channel.routed(exchange, "key")
    reported = eventually(lambda: [found["exchange"] for found in findings(node, "unroutable-messages") if "celery" in found["exchange"]], TIMEOUT_S, "the finding")
    assert reported == ["celery"]
