import uuid

import pytest

from launcher import Cluster
from mqtt_client import Client


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("mqtt"), 3, shards=2, protocols=True) as started:
        yield started


@pytest.fixture
def vhost(cluster):
    name = uuid.uuid4().hex
    cluster.api(1).put("vhosts", name)
    yield name
    cluster.api(1).delete("vhosts", name)


@pytest.fixture
def connect(cluster, vhost):
    """Returns a function that connects a client to a node, counted from 1, in the test's virtual host."""
    clients = []

    def make(node=1, client_id="", user="guest", **options):
        clients.append(Client(cluster.nodes[node - 1].mqtt, f"{vhost}:{user}", client_id, **options))
        return clients[-1]

    yield make
    for client in clients:
        client.drop()
