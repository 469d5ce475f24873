"""Typed clients refuse a whole answer for one field that is missing or null. These are the fields
without which rabbitmqadmin 2.35 and its library decode nothing."""

from __future__ import annotations

import functools

MEMORY = """connection_readers connection_writers connection_channels connection_other queue_procs quorum_queue_procs stream_queue_procs
stream_queue_replica_reader_procs stream_queue_coordinator_procs plugins metadata_store other_proc metrics mgmt_db mnesia quorum_ets metadata_store_ets other_ets
binary msg_index code atom other_system allocated_unused reserved_unallocated total.rss total.allocated total.erlang"""
NEEDED = {
    "nodes": {str: "name", bool: "being_drained", int: "proc_total mem_limit uptime"},
    "nodes/node2/memory": {str: "memory.strategy", int: " ".join(f"memory.{name}" for name in MEMORY.split())},
    "connections": {str: "name node protocol user", int: "connected_at", dict: "client_properties"},
    "connections/username/guest": {str: "name node user vhost"},
    "channels": {str: "name vhost state connection_details.name connection_details.peer_host", bool: "confirm",
                 int: "number consumer_count prefetch_count messages_unacknowledged messages_unconfirmed connection_details.peer_port"},
    "consumers": {str: "consumer_tag queue.name queue.vhost channel_details.connection_name channel_details.node channel_details.user channel_details.peer_host",
                  bool: "active ack_required exclusive", int: "prefetch_count consumer_timeout channel_details.number channel_details.peer_port", dict: "arguments"},
    "queues/detailed": {str: "name vhost type node", bool: "durable auto_delete exclusive", dict: "arguments"},
    "exchanges": {str: "name vhost type", bool: "durable auto_delete", dict: "arguments"},
    "bindings": {str: "vhost source destination destination_type routing_key", dict: "arguments"},
    "auth/attempts/node1": {str: "protocol", int: "auth_attempts auth_attempts_failed auth_attempts_succeeded"},
    "users": {str: "name", list: "tags"},
    "definitions": {list: "users vhosts permissions parameters policies queues exchanges bindings"},
    "definitions/%2F": {list: "parameters policies queues exchanges bindings"},
}


def test_answers_have_what_typed_clients_decode(cluster):
    channel = cluster[1].connect().channel()
    channel.queue_declare("typed", exclusive=True)
    channel.basic_consume("typed", lambda *_: None)
    for path, needed in NEEDED.items():
        answer = cluster[1].get(path).json
        assert answer, path
        for row in answer if isinstance(answer, list) else [answer]:
            for kind, fields in needed.items():
                for field in fields.split():
                    assert type(functools.reduce(dict.get, field.split("."), row)) is kind, (path, field, row)
    message = {"routing_key": "typed", "payload": "x", "payload_encoding": "string", "properties": {}}
    assert cluster[1].ask("POST", "exchanges/%2F//publish", message).json == {"routed": True}, "the default exchange has an empty name"


def test_a_queue_counts_bodies_and_each_way_out(cluster, eventually):
    channel = cluster[1].connect().channel()
    channel.queue_declare("weighed", durable=True)
    try:
        channel.basic_get("weighed")
        channel.basic_publish("", "weighed", b"")
        next(channel.consume("weighed", auto_ack=True))
        channel.cancel()
        for size in (1, 10, 100, 1000):
            channel.basic_publish("", "weighed", bytes(size))
        channel.basic_get("weighed", auto_ack=True)
        channel.basic_get("weighed")
        channel.basic_qos(prefetch_count=1)
        channel.basic_consume("weighed", lambda *_: None)
        eventually(lambda: cluster[2].get("queues/%2F/weighed").json.get("idle_since"), "the queue is idle")
        queue = cluster[2].get("queues/%2F/weighed").json
        assert [queue[f"message_bytes{part}"] for part in ("", "_ready", "_unacknowledged", "_persistent")] == [1110, 1000, 110, 1110]
        assert [queue["message_stats"][way] for way in ("get_empty", "get_no_ack", "get", "deliver", "deliver_no_ack")] == [1] * 5
        assert all("rate" in queue[f"messages{part}_details"] for part in ("", "_ready", "_unacknowledged"))
        assert queue["memory"] > 0
        # This is a share of up to ten seconds, which still include the time before the consumer was full.
        eventually(lambda: cluster[2].get("queues/%2F/weighed").json.get("consumer_utilisation") == 0, "the consumer has no capacity", 60)
    finally:
        channel.queue_delete("weighed")
