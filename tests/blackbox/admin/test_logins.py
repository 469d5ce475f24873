"""Passwords: Argon2id for those that are set here, RabbitMQ's hashes as they are, changes that hold at once, and a burst of logins."""

from __future__ import annotations

import base64
import hashlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest

ARGON2ID = "$argon2id$v=19$m=19456,t=2,p=1$"


@pytest.fixture
def user(cluster):
    """A user who may use the API and everything in vhost /."""
    allow(cluster[1], "someone", {"password": "first", "tags": "management"})
    yield cluster
    cluster.close_connections()
    cluster[1].delete("users/someone")


def allow(node, name: str, body: dict) -> None:
    assert node.put(f"users/{name}", body) in (201, 204)
    assert node.put(f"permissions/%2F/{name}", {"configure": ".*", "write": ".*", "read": ".*"}) in (201, 204)


def enters(node, password: str, name: str = "someone") -> bool:
    """Whether a login over AMQP is accepted."""
    try:
        node.connect(name, password).close()
        return True
    except pika.exceptions.ProbableAuthenticationError:
        return False


def test_passwords_are_hashed_with_argon2id(user):
    shown = user[2].get("users/someone").json
    assert shown["hashing_algorithm"] == "argon2id" and shown["password_hash"].startswith(ARGON2ID)
    assert enters(user[2], "first") and not enters(user[2], "First") and not enters(user[2], "")
    assert user[3].get("whoami", user="someone", password="first").json["name"] == "someone"
    assert user[3].get("whoami", user="someone", password="other").status == 401
    guest = user[1].get("users/guest").json
    assert guest["password_hash"].startswith(ARGON2ID)


def test_a_change_holds_at_once_everywhere(user):
    for node in user.nodes:
        assert node.get("whoami", user="someone", password="first").status == 200
    assert user[2].put("users/someone", {"password": "second", "tags": "management"}) == 204
    for node in user.nodes:
        assert node.get("whoami", user="someone", password="first").status == 401, "it was right a moment ago"
        assert not enters(node, "first") and enters(node, "second")
        assert node.get("whoami", user="someone", password="second").status == 200
    # rabbitmqctl's commands keep the password, and so do ours.
    user.run("set_user_tags", "someone", "management")
    user.run("user", "declare", "someone", "--tags", "monitoring")
    assert user[3].get("whoami", user="someone", password="second").json["tags"] == ["monitoring"]
    assert user[3].get("overview", user="someone", password="second").status == 200
    # A PUT without a password takes it away, as in RabbitMQ, and so does one with an empty one.
    for body in ({"tags": "monitoring"}, {"password": "", "tags": "monitoring"}):
        assert user[1].put("users/someone", {"password": "second", "tags": "monitoring"}) == 204
        assert user[1].put("users/someone", body) == 204
        for password in ("", "second"):
            assert user[3].get("overview", user="someone", password=password).status == 401, (body, password)
    assert user[1].put("users/someone", {"password": "second", "tags": "monitoring"}) == 204
    assert user[2].get("overview", user="someone", password="second").status == 200
    assert user[1].delete("users/someone") == 204
    for node in user.nodes:
        assert node.get("overview", user="someone", password="second").status == 401


@pytest.mark.parametrize("algorithm, make", [("rabbit_password_hashing_sha256", hashlib.sha256), ("rabbit_password_hashing_sha512", hashlib.sha512)])
def test_rabbitmqs_hashes_are_taken_as_they_are(user, algorithm, make):
    salt = b"salt"
    encoded = base64.b64encode(salt + make(salt + b"rabbit").digest()).decode()
    body = {"users": [{"name": "someone", "tags": ["management"], "password_hash": encoded, "hashing_algorithm": algorithm}]}
    assert user[1].ask("POST", "definitions", body).status == 204
    shown = user[2].get("users/someone").json
    assert (shown["password_hash"], shown["hashing_algorithm"]) == (encoded, algorithm)
    assert enters(user[2], "rabbit") and not enters(user[2], "first")
    assert user[3].get("whoami", user="someone", password="rabbit").status == 200


def test_hashes_of_warrenctl_and_of_exports(user):
    hashed = user.run("password", "hash", text="third\n").stdout.strip()
    assert hashed.startswith(ARGON2ID)
    user.run("user", "declare", "someone", "--tags", "management", "--password-hash", hashed)
    assert enters(user[3], "third") and not enters(user[3], "first")
    exported = user[1].get("definitions").json
    kept = [u for u in exported["users"] if u["name"] == "someone"]
    assert kept[0]["password_hash"] == hashed
    assert user[1].delete("users/someone") == 204
    assert user[1].ask("POST", "definitions", {"users": kept, "permissions": [p for p in exported["permissions"] if p["user"] == "someone"]}).status == 204
    assert enters(user[2], "third")
    body = {"users": [{"name": "someone", "tags": "", "password": "plain"}]}
    assert user[1].ask("POST", "definitions", body).status == 204
    assert enters(user[2], "plain")
    old = user.run("password", "hash", "--algorithm", "sha256", text="x\n").stdout.strip()
    assert len(base64.b64decode(old)) == 36
    dear = "$argon2id$v=19$m=9999999,t=2,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4"
    answer = user[1].ask("PUT", "users/someone", {"tags": "", "password_hash": dear})
    assert answer.status == 400 and "the cost is too high" in answer.json["reason"]


@pytest.mark.timed("it bounds the latency of confirms while passwords are hashed")
def test_a_burst_of_logins_does_not_stall_the_node(user):
    node = user[1]
    channel = node.connect().channel()
    channel.confirm_delivery()
    channel.queue_declare("burst", exclusive=True)
    verdicts: list[int] = []

    def attack(number: int) -> None:
        verdicts.append(node.get("whoami", user="someone", password=f"wrong {number}", timeout=60).status)

    threads = [threading.Thread(target=attack, args=(number,)) for number in range(80)]
    for thread in threads:
        thread.start()
    slowest, published = 0.0, 0
    while any(thread.is_alive() for thread in threads):
        started = time.monotonic()
        channel.basic_publish("", "burst", b"x", mandatory=True)
        slowest, published = max(slowest, time.monotonic() - started), published + 1
    assert verdicts == [401] * 80
    assert published > 20, "all the while messages are confirmed"
    assert slowest < 1.0, f"a confirm took {slowest} s"
    assert node.get("whoami", user="someone", password="first").status == 200


def test_attempts_are_counted_by_node_and_protocol(user):
    """As in RabbitMQ: over HTTP each request is one; by source nothing is counted; whoever monitors may begin anew, from any node."""
    asked, other = user[2], user[1]

    def counts():
        rows = {row.pop("protocol"): row for row in other.get("auth/attempts/node2").json}
        return {protocol: tuple(row[f"auth_attempts{kind}"] for kind in ("", "_succeeded", "_failed")) for protocol, row in rows.items()}

    assert other.delete("auth/attempts/node2") == 204
    assert counts() == {}
    assert enters(asked, "first") and not enters(asked, "wrong") and not enters(asked, "first", "nobody")
    for password, status in (("first", 200), ("first", 200), ("wrong", 401)):
        assert asked.get("whoami", user="someone", password=password).status == status
    assert counts() == {"amqp091": (3, 1, 2), "http": (3, 2, 1)}
    assert asked.put("queues/%2F/counted", {"durable": True}) in (201, 204)
    assert asked.ask("POST", "queues/%2F/counted/get", {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}).status == 200
    assert asked.delete("queues/%2F/counted") == 204
    assert counts() == {"amqp091": (3, 1, 2), "http": (6, 5, 1)}, "the API's own sessions are not counted again"
    assert other.get("auth/attempts/node2/source").json == []
    for method in ("GET", "DELETE"):
        for path in ("auth/attempts/none", "auth/attempts/none/source"):
            assert other.ask(method, path).status == 404
    assert other.delete("auth/attempts/node2/source") == 204
    assert counts() == {}


def test_a_right_password_gets_in_whoever_else_fails(new_cluster):
    """One client with a wrong password locks nobody out, over AMQP or HTTP; only its own refusals come late. The log says who was refused, from where and why."""
    cluster = new_cluster(1, "login_failures_per_minute = 10")
    node = cluster[1]
    try:
        cluster.start()
        allow(node, "someone", {"password": "right", "tags": "management"})
        assert not any(enters(node, f"wrong {number}") for number in range(5)), "over AMQP"
        assert [node.get("whoami", user="someone", password="the same").status for _ in range(8)] == [401] * 8
        started = time.monotonic()
        assert enters(node, "right") and node.get("whoami", user="someone", password="right").status == 200, "for the first time"
        assert enters(node, "guest", "guest") and node.get("whoami").status == 200
        assert time.monotonic() - started < 2, "at once"
        started = time.monotonic()
        assert node.get("whoami", user="someone", password="wrong").status == 401
        assert time.monotonic() - started >= 1, "there were more than ten in a minute"
        assert not enters(node, "secret", "no\nbody\x1b[2J")
        refused = [line for line in node.log().splitlines() if "AMQP login refused" in line]
        assert len(refused) == 6 and all("peer=127.0.0.1:" in line for line in refused), refused
        assert 'user="someone"' in refused[0] and "wrong password" in refused[0]
        assert 'user="no\\nbody' in refused[-1] and "\x1b" not in node.log(), "what clients say is text"
        assert "secret" not in node.log()
    finally:
        cluster.stop()


def test_a_right_password_is_never_called_wrong_while_the_cluster_is_founded(new_cluster, eventually):
    """`warrenctl cluster await-ready` waits on 503, and gives up on 401."""
    cluster = new_cluster(3)

    def verdict(node):
        return eventually(lambda: {node.get("whoami").status} - {503}, "the node has its users", 60)

    try:
        for node in cluster.nodes:
            node.start()
        with ThreadPoolExecutor(6) as pool:
            assert list(pool.map(verdict, cluster.nodes * 2)) == [{200}] * 6
    finally:
        cluster.stop()
