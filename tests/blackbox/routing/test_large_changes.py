"""Changes of the routing table that are too large to be applied under its lock."""

import pytest

from launcher import Cluster, logged

QUEUES, BINDINGS_PER_QUEUE = 100, 210


def definitions():
    queues = [{"name": f"q{number}", "vhost": "large", "durable": True} for number in range(QUEUES)]
    binding = {"vhost": "large", "source": "x", "destination_type": "queue"}
    bindings = [binding | {"destination": queue["name"], "routing_key": str(key)} for queue in queues for key in range(BINDINGS_PER_QUEUE)]
    exchanges = [{"name": "x", "vhost": "large", "type": "direct", "durable": True}]
    return {"vhosts": [{"name": "large"}], "exchanges": exchanges, "queues": queues, "bindings": bindings}


def newest_change(api):
    return api.get("routing", "history")["changes"][0]


@pytest.mark.suite("scenarios")
def test_large_vhost_is_deleted_as_one_change(tmp_path):
    with Cluster(tmp_path, 1, shards=1) as cluster:
        api = cluster.api(1)
        api.put("queues", "/", "q0", body={"durable": True})
        api.post("definitions", body=definitions())
        before = newest_change(api)["id"]

        assert api.delete("vhosts", "large") == 204

        assert (newest_change(api)["id"], newest_change(api)["action"]) == (before + 1, "vhost.delete")
        assert [vhost["name"] for vhost in api.get("vhosts")] == ["/"]
        assert [(queue["vhost"], queue["name"]) for queue in api.get("queues")] == [("/", "q0")]
        assert [permission["vhost"] for permission in api.get("permissions")] == ["/"]


@pytest.mark.suite("scenarios")
def test_deletion_of_a_large_exchange_can_be_undone_on_all_nodes(tmp_path):
    with Cluster(tmp_path, 3) as cluster:
        api = cluster.api(1)
        api.post("definitions", body=definitions())

        assert api.delete("exchanges", "large", "x") == 204
        assert len(cluster.api(3).get("queues", "large", "q0", "bindings")) == 1
        api.request("POST", "routing", "history", str(newest_change(api)["id"]), "undo")

        assert len(cluster.api(3).get("queues", "large", "q0", "bindings")) == 1 + BINDINGS_PER_QUEUE
        assert len({cluster.digest(number)["digest"] for number in (1, 2, 3)}) == 1


@pytest.mark.suite("scenarios")
def test_repeated_import_logs_only_what_differs(tmp_path):
    with Cluster(tmp_path, 1, shards=1) as cluster:
        api, file = cluster.api(1), definitions()
        api.post("definitions", body=file)
        api.delete("queues", "large", "q7")

        api.post("definitions", body=file)

        assert len(api.get("queues", "large", "q7", "bindings")) == 1 + BINDINGS_PER_QUEUE
        logged(cluster.nodes[0], "definitions.import", f"{BINDINGS_PER_QUEUE} bindings, 1 queue")
