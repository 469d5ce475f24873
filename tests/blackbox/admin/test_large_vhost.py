"""The deletion of a virtual host with too many queues and bindings for one log entry."""

import pytest

from launcher import Cluster, logged

QUEUES, BINDINGS_PER_QUEUE = 100, 2510
# The queues and bindings that one entry deletes at most, apart from the bindings of its last queue.
BATCH_RECORDS = 2048


@pytest.mark.suite("scenarios")
def test_large_vhost_is_deleted_in_small_entries(tmp_path):
    with Cluster(tmp_path, 1, shards=1) as cluster:
        api = cluster.api(1)
        api.put("queues", "/", "q0", body={"durable": True})
        queues = [{"name": f"q{number}", "vhost": "large", "durable": True} for number in range(QUEUES)]
        binding = {"vhost": "large", "source": "amq.direct", "destination_type": "queue"}
        bindings = [binding | {"destination": queue["name"], "routing_key": str(key)} for queue in queues for key in range(BINDINGS_PER_QUEUE)]
        for part in range(10):
            api.post("definitions", body={"vhosts": [{"name": "large"}], "queues": queues, "bindings": bindings[part::10]})
        before = cluster.digest(1)["applied_index"]

        assert api.request("DELETE", "vhosts", "large", timeout=120)[0] == 204

        assert cluster.digest(1)["applied_index"] - before >= len(bindings) / (BATCH_RECORDS + BINDINGS_PER_QUEUE)
        assert [vhost["name"] for vhost in api.get("vhosts")] == ["/"]
        assert [(queue["vhost"], queue["name"]) for queue in api.get("queues")] == [("/", "q0")]
        assert [permission["vhost"] for permission in api.get("permissions")] == ["/"]
        logged(cluster.nodes[0], "vhost.delete", "started", "guest")
