"""Operators look into queues, pause them, and deal with dead letters and parked messages."""

import json

import pika
import pytest

from programs import warrenctl

DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}


@pytest.fixture
def channel(cluster):
    assert cluster[1].put("vhosts/shelves", {}) == 201
    cluster[1].put("permissions/shelves/guest", {"configure": ".*", "write": ".*", "read": ".*"})
    with cluster[2].connect(vhost="shelves") as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel
    cluster[1].delete("vhosts/shelves")


@pytest.fixture
def ctl(cluster):
    return lambda *words: json.loads(warrenctl(cluster[3], *words, "--vhost", "shelves", "--output", "json").stdout or "null")


def payloads(messages):
    return [message["payload"] for message in messages]


def rejected(channel, queue, *bodies):
    channel.queue_declare(queue, durable=True, arguments=DEAD)
    for body in bodies:
        channel.basic_publish("", queue, body, pika.BasicProperties(headers={"is": body}))
        channel.basic_reject(channel.basic_get(queue)[0].delivery_tag, requeue=False)


def test_a_paused_queue_is_looked_into_and_its_messages_moved(cluster, channel, ctl):
    for queue in ("q", "other"):
        channel.queue_declare(queue, durable=True)
    warrenctl(cluster[1], "queue", "pause", "q", "--vhost", "shelves")
    for body in ("one", "two", "three"):
        channel.basic_publish("", "q", body)
    assert channel.basic_get("q")[0] is None
    assert payloads(ctl("message", "peek", "q", "--count", "2", "--truncate", "2")) == ["on", "tw"]
    shown = ctl("queue", "show", "q")
    assert (shown["paused"], shown["message_bytes"], shown["message_stats"]["get_empty"]) == (True, 11, 1) and shown["oldest_message_age_ms"] > 0
    assert ctl("message", "move", "q", "other", "--count", "1") == {"messages": 1, "more": False}
    assert ctl("message", "move", "q", "q")["messages"] == 2, "those that it adds itself are not moved again"
    channel.basic_publish("", "other", "aü")
    assert payloads(ctl("message", "peek", "other", "--truncate", "2")) == ["on", "a"], "no character is cut"
    warrenctl(cluster[1], "queue", "resume", "q", "--vhost", "shelves")
    method, _, body = channel.basic_get("q")
    assert (body, method.redelivered, channel.basic_get("other")[2]) == (b"two", False, b"one")


def test_dead_letters_go_home(channel, ctl, eventually):
    channel.queue_declare("dead", durable=True)
    rejected(channel, "a", "1", "2")
    rejected(channel, "gone", "3")
    channel.queue_delete("gone")
    channel.basic_publish("", "dead", "never died")
    eventually(lambda: len(ctl("message", "peek", "dead")) == 4, "the dead letters have arrived")
    assert ctl("message", "return", "dead", "--dry-run") == {"messages": 2, "more": False, "queues": {"a": 2}, "missing": {"gone": 1}}
    for nothing in (("--reason", "expired"), ("--older-than", "3600")):
        assert ctl("message", "return", "dead", *nothing)["messages"] == 0
    assert ctl("message", "return", "dead", "--header", 'is="2"', "--newer-than", "3600")["messages"] == 1
    assert [(m["payload"], m["routing_key"]) for m in ctl("message", "peek", "a")] == [("2", "a")]
    assert sorted(payloads(ctl("message", "peek", "dead"))) == ["1", "3", "never died"]


@pytest.mark.parametrize("action, in_q, in_other", [(["--return"], ["m"], []), (["--move-to", "other"], [], ["m"]), (["--delete", "--yes"], [], [])])
def test_a_dead_letter_without_a_route_is_parked_and_told_of(cluster, channel, ctl, eventually, action, in_q, in_other):
    channel.queue_declare("other", durable=True)
    rejected(channel, "q", "m")
    [parked] = eventually(lambda: ctl("queue", "parked", "q"), "it is parked")
    assert (parked["payload"], parked["reason"], ctl("queue", "show", "q")["messages_parked"]) == ("m", "rejected", 1)
    assert "queue 'q' in vhost 'shelves' has parked messages (1)" in warrenctl(cluster[1], "cluster", "health", status=None).stdout
    assert any(b"\nwarren_queue_messages_parked 1\n" in cluster[n].get("/metrics").body for n in (1, 2, 3))
    assert ctl("queue", "parked", "q", *action)["messages"] == 1
    assert [payloads(ctl("message", "peek", queue)) for queue in ("q", "other")] == [in_q, in_other]
    assert cluster[1].get("health/checks/parked-messages").status == 200
