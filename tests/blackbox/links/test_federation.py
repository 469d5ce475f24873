"""Federation of exchanges and queues between virtual hosts of a cluster."""

from __future__ import annotations

import json

import pytest
from launcher import Cluster
from links import Site, check_exchange_federation, check_queue_federation, numbered, until
from programs import warrenctl
from targets import ApiError


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("federation"), 3, shards=2) as cluster:
        cluster.settle()
        yield cluster


@pytest.fixture
def sites(cluster):
    sites = [Site(node.api(), node.amqp) for node in cluster.nodes]
    yield sites
    for site in sites:
        site.close()


def gates(site):
    return [name[-1] for name in site.names("exchanges") if "->" in name]


def test_federated_exchange(sites):
    check_exchange_federation(sites[0], sites[1])


def test_federated_queue(sites):
    check_queue_federation(sites[0], sites[1])


@pytest.mark.parametrize(("max_hops", "reached"), [(1, [0, 1]), (5, [0, 1, 2])])
def test_ring_delivers_once_within_the_hop_limit(sites, max_hops, reached):
    for site in sites:
        site.subscribe()
    for number, site in enumerate(sites):
        site.federate(sites[number - 1].local_uri, "exchanges", **{"max-hops": max_hops})
    for site in sites:
        site.await_links("running")
    assert sites[0].channel.routed("fed", "k", b"first")
    for number in reached:
        [message] = sites[number].take("inbox", 1)
        assert len((message.properties.get("headers") or {}).get("x-received-from", [])) == number
    # A marker follows the same link as any copy that should have been dropped, and so comes after it.
    last, beyond = sites[reached[-1]], sites[(reached[-1] + 1) % 3]
    assert last.channel.routed("fed", "k", b"marker")
    assert beyond.take_bodies("inbox", 1) == [b"marker"]


def test_binding_travels_along_a_chain(sites):
    first, middle, last = sites
    last.subscribe("wanted")
    for site in first, middle:
        site.channel.exchange_declare("fed", "topic")
    middle.federate(first.local_uri, "exchanges", **{"max-hops": 2})
    last.federate(middle.local_uri, "exchanges", **{"max-hops": 2})
    until(lambda: first.channel.routed("fed", "wanted", b"x"))
    assert last.take_bodies("inbox", 1) == [b"x"]
    last.channel.queue_delete("inbox")
    until(lambda: not first.channel.routed("fed", "wanted"))


def test_backlog_survives_a_pause_an_edit_and_a_restart(cluster, sites):
    upstream, downstream, _ = sites

    def run(*arguments):
        return warrenctl(cluster.nodes[2], *arguments).stdout

    downstream.subscribe("kept")
    downstream.channel.queue_bind("inbox", "fed", "stale")
    downstream.federate(upstream.uri, "exchanges")
    [link] = downstream.await_links("running")
    [queue] = upstream.names("queues")
    run("federation", "pause", "origin", "--vhost", downstream.vhost)
    until(lambda: upstream.counts(queue) == (0, 0))
    assert "paused" in run("federation", "upstreams")
    assert link["id"] in run("federation_status", "--only-down")
    downstream.channel.queue_unbind("inbox", "fed", "stale")
    for body in numbered(0, 5):
        assert upstream.channel.routed("fed", "kept", body)
    downstream.federate(upstream.uri, "exchanges", expires=3_600_000)
    assert downstream.take_bodies("inbox", 5) == numbered(0, 5)
    assert (gates(upstream), upstream.channel.routed("fed", "stale")) == (["A"], False)
    until(lambda: downstream.links()[0]["forwarded"] == 5)

    run("federation", "restart", link["id"])
    until(lambda: gates(upstream) == ["B"])
    assert upstream.api.get("queues", upstream.vhost, f"{queue} *")["arguments"]["x-expires"] == 3_600_000
    downstream.await_links("running")
    run("restart_federation_link", link["id"])
    until(lambda: gates(upstream) == ["A"])
    run("federation", "pause", "origin", "--vhost", downstream.vhost)
    run("federation", "resume", "origin", "--vhost", downstream.vhost)
    downstream.await_links("running")
    assert [row["id"] for row in json.loads(run("federation", "list", "--output", "json"))] == [link["id"]]


def test_queues_federated_both_ways_stop_drawing_without_a_consumer(sites):
    left, right, _ = sites
    for site, other in (left, right), (right, left):
        site.channel.queue_declare("fed")
        site.federate(other.local_uri, "queues")
    left.fill("fed", numbered(0, 10))
    assert right.take_bodies("fed", 10) == numbered(0, 10)
    until(lambda: left.counts("fed") == right.counts("fed") == (0, 0))
    right.fill("fed", [b"back"])
    assert left.take_bodies("fed", 1) == [b"back"]


@pytest.mark.parametrize("is_global", [False, True], ids=["prefetch", "global-prefetch"])
def test_stuck_consumer_leaves_the_backlog_upstream(sites, is_global):
    upstream, downstream, _ = sites
    for site in upstream, downstream:
        site.channel.queue_declare("fed")
    upstream.fill("fed", numbered(0, 200))
    downstream.federate(upstream.uri, "queues", **{"prefetch-count": 10})
    stuck = downstream.open_channel()
    stuck.qos(1, is_global)
    stuck.consume("fed")
    stuck.deliveries(1)
    until(lambda: upstream.counts("fed")[1] == 0)
    assert upstream.counts("fed")[0] >= 170


def test_sets_and_patterns_select_upstreams(sites):
    upstream, site, _ = sites
    site.channel.exchange_declare("fed", "topic")
    site.channel.exchange_declare("fed.internal", "topic", internal=True)
    for name in "east", "west":
        site.put("federation-upstream", name, {"uri": upstream.local_uri, "exchange": name})
    site.put("federation-upstream-set", "some", [{"upstream": "west", "exchange": "other"}, {"upstream": "missing"}])

    def selected(**definition):
        definition = {key.replace("_", "-"): value for key, value in definition.items()}
        site.api.put("policies", site.vhost, "p", body={"pattern": "^fed", "definition": definition})
        return [(link["upstream"], link["upstream_exchange"]) for link in site.links()]

    assert selected(federation_upstream="east") == [("east", "east")]
    assert selected(federation_upstream_pattern="st$") == [("east", "east"), ("west", "west")]
    assert selected(federation_upstream_set="some") == [("west", "other")]
    with pytest.raises(ApiError, match="HTTP 400.*cannot be combined"):
        selected(federation_upstream="east", federation_upstream_set="all")
