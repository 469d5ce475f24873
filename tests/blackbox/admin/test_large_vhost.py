"""Deletions of more records than one log entry removes."""

from amqp import Connection
from launcher import Cluster, logged

QUEUES, BINDINGS_PER_QUEUE = 10, 500
STEP_RECORDS = 2048


def test_large_deletions_are_gone_at_once_and_swept_in_steps(tmp_path):
    with Cluster(tmp_path, 1, shards=1) as cluster:
        api = cluster.api(1)
        api.put("queues", "/", "q0", body={"durable": True})
        queues = [{"name": f"q{number}", "vhost": "large", "durable": True} for number in range(QUEUES)]
        binding = {"vhost": "large", "source": "x", "destination_type": "queue"}
        bindings = [binding | {"destination": queue["name"], "routing_key": str(key)} for queue in queues for key in range(BINDINGS_PER_QUEUE)]
        exchange = {"name": "x", "vhost": "large", "type": "direct", "durable": True}
        permission = {"user": "guest", "vhost": "large", "configure": ".*", "write": ".*", "read": ".*"}
        definitions = {"vhosts": [{"name": "large"}], "permissions": [permission], "exchanges": [exchange], "queues": queues, "bindings": bindings}
        api.post("definitions", body=definitions)

        before = cluster.digest(1)["applied_index"]
        with Connection(cluster.amqp(1), vhost="large") as connection:
            channel = connection.channel()
            channel.exchange_delete("x")
            assert "x" not in [exchange["name"] for exchange in api.get("exchanges", "large")]
            channel.exchange_declare("x", "topic")
            channel.queue_bind("q0", "x", "new")
            assert [binding["routing_key"] for binding in api.get("exchanges", "large", "x", "bindings", "source")] == ["new"]
            channel.exchange_delete("x")
        # The redeclare has waited for the steps, instead of removing all bindings in its own entry.
        assert cluster.digest(1)["applied_index"] - before >= 4 + len(bindings) // STEP_RECORDS

        api.post("definitions", body=definitions)
        assert api.request("DELETE", "vhosts", "large")[0] == 204
        assert [vhost["name"] for vhost in api.get("vhosts")] == ["/"]
        assert [(queue["vhost"], queue["name"]) for queue in api.get("queues")] == [("/", "q0")]
        assert [permission["vhost"] for permission in api.get("permissions")] == ["/"]
        newest = api.get("routing", "history")["changes"][0]
        assert newest["action"] == "vhost.delete"

        cluster.kill(1)
        cluster.nodes[0].start()
        cluster.wait_ready(1)
        assert [vhost["name"] for vhost in api.get("vhosts")] == ["/"]
        assert api.get("routing", "history")["changes"][0]["id"] == newest["id"]
        api.put("vhosts", "large")
        assert api.get("queues", "large") == []
        logged(cluster.nodes[0], "finished removing the records of a large deletion")
