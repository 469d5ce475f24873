"""A reached limit on connections, channels or queues has a finding and metrics on every node."""

import re
import shlex

import pytest

from amqp import Connection, ConnectionClosed
from launcher import TIMEOUT_S, Cluster
from programs import warrenctl
from targets import eventually


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("limits"), 2, shards=1) as cluster:
        cluster.api(1).put("vhosts", "team")
        for user in ("alice", "outsider"):
            cluster.api(1).put("users", user, body={"password": "guest", "tags": "management"})
        cluster.api(1).put("permissions", "team", "alice", body=dict.fromkeys(("configure", "write", "read"), ".*"))
        yield cluster


def findings(cluster, user):
    return [finding for finding in cluster.api(1, user).get("doctor")["findings"] if finding["check"] == "limit-reached"]


def refusals(node):
    return int(re.search(r"(?m)^warren_connections_refused_total (\d+)$", node.metrics())[1])


@pytest.mark.parametrize(
    ("kind", "owner", "objects"), [("vhost", "team", "connections"), ("vhost", "team", "queues"), ("user", "alice", "connections"), ("user", "alice", "channels")]
)
def test_reached_limit_is_reported_until_it_is_raised(cluster, kind, owner, objects):
    cluster.api(1).put(f"{kind}-limits", owner, f"max-{objects}", body={"value": 1})
    eventually(lambda: not findings(cluster, "guest"), TIMEOUT_S, "nothing is in use")
    with Connection(cluster.amqp(2), vhost="team", user="alice") as connection:
        connection.channel().queue_declare("", durable=False, exclusive=True)
        [finding] = eventually(lambda: findings(cluster, "alice"), TIMEOUT_S, "the other node reports the limit")
        assert f"'{owner}' has 1 {objects[:-1]}, and its max-{objects} limit is 1" in finding["summary"]
        assert findings(cluster, "guest") == [finding] and findings(cluster, "outsider") == []
        for suffix in ("", "_limit"):
            assert f'\nwarren_{kind}_{objects}{suffix}{{{kind}="{owner}"}} 1\n' in cluster.nodes[0].metrics()
        if objects == "connections":
            before = refusals(cluster.nodes[0])
            with pytest.raises(ConnectionClosed):
                Connection(cluster.amqp(1), vhost="team", user="alice")
            assert refusals(cluster.nodes[0]) == before + 1
        for command in re.findall(r"`warrenctl ([^`]+)`", finding["remedy"]):
            warrenctl(cluster.nodes[0], *shlex.split(command.replace("NUMBER", "100")))
        assert findings(cluster, "guest") == []
