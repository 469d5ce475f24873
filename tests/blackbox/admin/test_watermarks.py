"""The limits of the memory and disk alarms are changed while a node runs."""

import pytest

from amqp import Connection
from programs import warrenctl

USAGE = 64


@pytest.mark.parametrize("command, tight, usual, alarm, reason", [
    ("set_vm_memory_high_watermark", ["absolute", "2MB"], "0.6", "mem_alarm", "low on memory"),
    ("set_disk_free_limit", ["mem_relative", "1e6"], "50MB", "disk_free_alarm", "low on disk"),
])
def test_a_limit_of_one_node_blocks_publishers_of_all_until_it_is_taken_back(cluster, eventually, command, tight, usual, alarm, reason):
    with Connection(("127.0.0.1", cluster[1].amqp)) as connection:
        channel = connection.channel()
        warrenctl(cluster[1], "-n", "node2", command, *tight)
        try:
            assert [node["name"] for node in cluster[1].get("nodes").json if node[alarm]] == ["node2"]

            def is_told():
                channel.publish("amq.direct", "nobody", b"")
                connection.pump_for(0.05)
                return connection.inbox[0]

            eventually(is_told, "connection.blocked")
            assert connection.wait(0, "connection.blocked").reason == reason
        finally:
            warrenctl(cluster[1], "-n", "node2", command, usual)
        connection.wait(0, "connection.unblocked")


def test_a_limit_is_shown_and_nonsense_changes_nothing(cluster):
    node, path = cluster[1], "nodes/node3/watermarks"
    try:
        assert node.put(path, {"memory": {"bytes": 3 << 30}, "disk_free": {"bytes": 1234}}) == 204
        for body in ({}, {"memory": 5}, {"memory": {"of_memory": 1.1}}, {"disk_free": {"of_memory": -1}}, {"memory": {"bytes": 1}, "disk": {"bytes": 1}}):
            assert node.put(path, body) == 400, body
        for words in (["2"], ["nan"], ["absolute", "much"], ["1GB"]):
            warrenctl(cluster[1], "-n", "node3", "set_vm_memory_high_watermark", *words, status=USAGE)
        shown = node.get("nodes/node3").json
        assert (shown["queued_bytes_limit"], shown["disk_free_limit"]) == (3 << 30, 1234)
    finally:
        node.put(path, {"memory": {"of_memory": 0.6}, "disk_free": {"bytes": 50_000_000}})
