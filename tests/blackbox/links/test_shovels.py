"""Dynamic shovels: moving messages, failures, takeover, TLS, and the limits on what they may reach."""

from __future__ import annotations

import json
import signal
import urllib.request

import pytest
from launcher import Cluster, Node
from links import EVERYTHING, Site, numbered, until
from own import Authority
from ports import free_ports
from programs import warrenctl
from targets import HOST, ApiError


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("shovels"), 3, {"links.allowed_hosts": [HOST]}, shards=2) as cluster:
        cluster.settle()
        yield cluster


@pytest.fixture
def site(cluster):
    site = Site(cluster.api(1), cluster.nodes[0].amqp)
    site.channel.queue_declare("a")
    site.channel.queue_declare("b")
    yield site
    site.close()


def a_to_b(site, **keys):
    value = {"src-uri": site.local_uri, "src-queue": "a", "dest-uri": site.local_uri, "dest-queue": "b", "reconnect-delay": 1}
    value |= {key.replace("_", "-"): value for key, value in keys.items()}
    return {key: value for key, value in value.items() if value is not None}


def refusal(api, site, value, component="shovel"):
    with pytest.raises(ApiError) as error:
        api.put("parameters", component, site.vhost, "s", body={"value": value})
    assert error.value.status == 400
    assert site.api.get("parameters", component, site.vhost) == []
    return json.loads(error.value.body)["reason"]


@pytest.mark.parametrize("ack_mode", ["on-confirm", "on-publish", "no-ack"])
def test_messages_move_in_order(cluster, site, ack_mode):
    bodies = [*numbered(0, 200), b"", bytes(300_000)]
    site.fill("a", bodies)
    assert site.put("shovel", "s", a_to_b(site, src_uri=site.uri, ack_mode=ack_mode, src_prefetch_count=50)) == 201
    assert site.take_bodies("b", len(bodies)) == bodies
    status = site.await_shovel(state="running", forwarded=len(bodies), pending=0, remaining="unlimited")
    assert cluster.api(3).get("shovels", site.vhost) == [status]
    assert status["src_uri"] == site.uri.replace("guest:guest@", "")
    site.api.delete("shovels", "vhost", site.vhost, "s")
    until(lambda: site.counts("a") == (0, 0))


def test_counters_outlast_a_pause(site):
    site.fill("a", numbered(0, 2))
    site.put("shovel", "s", a_to_b(site))
    site.await_shovel(forwarded=2, pending=0)
    site.api.put("shovels", "vhost", site.vhost, "s", "pause")
    until(lambda: site.counts("a") == (0, 0))
    site.await_shovel(state="paused", forwarded=2)
    site.fill("a", numbered(2, 3))
    site.api.put("shovels", "vhost", site.vhost, "s", "resume")
    site.await_shovel(state="running", forwarded=3)


def test_shovel_into_its_source_is_refused_but_can_be_imported_and_edited(site):
    loop = a_to_b(site, dest_queue="a")
    assert "the destination is the source queue" in refusal(site.api, site, loop)
    file = {"parameters": [{"component": "shovel", "name": "s", "value": loop}]}
    report = site.api.request("POST", "definitions", site.vhost, body=file, query="report=true")[1]
    assert "cannot run: the destination is the source queue" in report["without_effect"][0]["what"]
    site.await_shovel(state="paused", src_queue="a", dest_queue="a")
    with pytest.raises(ApiError, match="the destination is the source queue"):
        site.api.put("shovels", "vhost", site.vhost, "s", "resume")
    site.api.put("shovels", "vhost", site.vhost, "s", body={"value": a_to_b(site)})
    site.await_shovel(dest_queue="b")


@pytest.mark.parametrize(("limit", "moved"), [(7, 7), (0, 0), ("queue-length", 30)])
def test_shovel_with_a_limit_deletes_itself(site, limit, moved):
    site.fill("a", numbered(0, 30))
    site.put("shovel", "s", a_to_b(site, src_delete_after=limit, src_prefetch_count=4))
    until(lambda: site.api.get("parameters", "shovel", site.vhost) == [])
    assert site.channel.bodies("b") == numbered(0, moved)
    assert site.channel.bodies("a") == numbered(moved, 30)


@pytest.mark.parametrize(("header", "arguments"), [("x-deduplication-header", {}), ("order", {"x-deduplicate-by": "order"})])
def test_only_a_returning_dead_letter_bypasses_deduplication(site, header, arguments):
    site.channel.queue_declare("once", arguments={"x-message-deduplication": True, **arguments})

    def publish(queue, body, died_in):
        headers = {header: "job", "x-death": [{"queue": died_in, "reason": "rejected"}]}
        assert site.channel.publish_confirmed("", queue, body, headers=headers).outcome == "ack"

    publish("once", b"first", "once")
    publish("once", b"from a client", "once")
    publish("a", b"from another queue", "other")
    publish("a", b"returning", "once")
    site.put("shovel", "s", a_to_b(site, dest_queue="once"))
    site.await_shovel(forwarded=2, pending=0)
    assert site.channel.bodies("once") == [b"first", b"returning"]


def test_full_destination_delays_messages_and_a_pause_keeps_the_count(site):
    site.channel.queue_declare("small", arguments={"x-max-length": 5, "x-overflow": "reject-publish"})
    site.fill("a", numbered(0, 20))
    site.put("shovel", "s", a_to_b(site, dest_queue="small", src_delete_after=12))
    site.await_shovel(blocked_status="flow", forwarded=5)
    site.api.put("shovels", site.vhost, "s", "pause")
    site.await_shovel(state="paused", remaining=7)
    until(lambda: site.counts("a") == (15, 0))
    site.api.put("shovels", site.vhost, "s", "resume")
    assert sorted(site.take_bodies("small", 12), key=int) == numbered(0, 12)
    until(lambda: site.shovels() == [])
    assert site.counts("a") == (8, 0)


def test_deleted_destination_is_declared_again_without_loss(site):
    site.put("shovel", "s", a_to_b(site))
    site.await_shovel(state="running")
    site.channel.queue_delete("b")
    site.fill("a", numbered(0, 3))
    site.await_shovel(state="running", forwarded=3)
    assert site.channel.bodies("b") == numbered(0, 3)


def test_exchange_to_exchange_with_headers_and_properties(site):
    site.channel.queue_bind("b", "amq.direct", "wanted")
    keys = {"src_queue": None, "src_exchange": "amq.topic", "src_exchange_key": "#", "dest_queue": None}
    keys |= {"dest_exchange": "amq.direct", "dest_add_forward_headers": True, "dest_add_timestamp_header": True}
    site.put("shovel", "s", a_to_b(site, dest_publish_properties={"app_id": "moved"}, **keys))
    site.await_shovel(state="running")
    properties = {"app_id": "mine", "message_id": "m", "user_id": "guest"}
    for key in "unwanted", "wanted":
        assert site.channel.routed("amq.topic", key, b"x", properties=properties, headers={"x-shovelled": "forged"})
    [message] = site.take("b", 1)
    assert {key: message.properties[key] for key in properties} == properties | {"app_id": "moved"}
    [entry] = message.headers["x-shovelled"]
    assert (entry["shovel-name"], entry["src-exchange"], entry["shovelled-by"]) == ("s", "amq.topic", "own")
    assert message.headers["x-shovelled-timestamp"] > 1_700_000_000
    site.await_shovel(forwarded=2, unroutable=1)


def test_failure_is_shown_with_its_end_and_without_the_password(cluster, site):
    site.put("shovel", "s", a_to_b(site, dest_uri=site.uri.replace(":guest@", ":hush-hush@")))
    status = site.await_shovel(state="terminated", failed_end="destination")
    assert "403 ACCESS_REFUSED" in status["reason"]
    node = cluster.nodes[cluster.number_of(status["node"]) - 1]
    listed = warrenctl(node, "shovel", "list", "-o", "wide").stdout
    assert "ACCESS_REFUSED" in listed
    with urllib.request.urlopen(f"http://{HOST}:{node.http}/metrics") as response:
        assert 'rabbitmq_shovel_dynamic{status="terminated"} 1' in response.read().decode()
    with pytest.raises(ApiError, match="HTTP 503.*failed links: 1"):
        site.api.get("health", "checks", "links")
    assert "link failed" in node.log
    assert "hush-hush" not in json.dumps(status) + listed + "".join(node.log for node in cluster.nodes)


def test_direct_connection_has_its_node_in_its_name(site):
    site.put("shovel", "s", a_to_b(site))
    node = site.await_shovel(state="running")["node"]
    names = [row["name"] for row in site.api.get("vhosts", site.vhost, "connections") if row["user"] == "(link)"]
    assert len(set(names)) == 2 and all(f"(direct) {node}." in name for name in names)
    assert site.api.get("connections", names[0])["node"] == node


def test_invalid_and_disallowed_definitions_are_refused(site):
    assert "dest-qeueu" in refusal(site.api, site, a_to_b(site, dest_qeueu="b"))
    # These are never dialed, and would stay on loopback if they were.
    assert "links.allowed_hosts" in refusal(site.api, site, a_to_b(site, src_uri="amqp://127.0.0.2:9"))
    assert "links.allowed_hosts" in refusal(site.api, site, {"uri": "amqp://127.0.0.2:9"}, "federation-upstream")
    with_file = f"amqps://{HOST}:{site.port}?cacertfile=ca.pem"
    assert "links.certificate_dir" in refusal(site.api, site, a_to_b(site, src_uri=with_file))


def test_uri_without_host_needs_the_permissions_of_whoever_starts_it(cluster, site):
    site.api.put("users", "maker", body={"password": "p", "tags": "policymaker"})
    site.api.put("permissions", site.vhost, "maker", body=EVERYTHING | {"read": "^a$"})
    maker = cluster.api(2, "maker", "p")
    assert "may not connect to vhost '/'" in refusal(maker, site, a_to_b(site, dest_uri="amqp://"))
    assert "queue 'b'" in refusal(maker, site, a_to_b(site, src_queue="b", dest_queue="a"))
    assert "impersonator" in refusal(maker, site, a_to_b(site, dest_publish_properties={"user_id": "guest"}))
    assert "may not connect to vhost '/'" in refusal(maker, site, {"uri": "amqp:///%2F"}, "federation-upstream")
    assert maker.put("parameters", "shovel", site.vhost, "s", body={"value": a_to_b(site)}) == 201
    site.put("shovel", "s", a_to_b(site, src_queue="b", dest_queue="a"))
    with pytest.raises(ApiError, match="HTTP 400"):
        maker.put("shovels", site.vhost, "s", "resume")


def test_imported_shovel_is_paused_until_it_is_started(cluster, site, tmp_path):
    def run(*arguments):
        result = warrenctl(cluster.nodes[1], *arguments, "--vhost", site.vhost)
        return result.stdout + result.stderr

    def run_import(value, *options):
        file = tmp_path / "definitions.json"
        file.write_text(json.dumps({"parameters": [{"component": "shovel", "name": "s", "value": value}]}))
        return run("definitions", "import", str(file), "--yes", *options)

    site.fill("a", [b"x"])
    assert "cannot run: src-uri: is required" in run_import({"dest-uri": "amqp://"})
    site.await_shovel(state="terminated", failed_end="definition")
    assert "paused until it is resumed" in run_import(a_to_b(site))
    assert "paused" in run("shovel_status")
    assert site.counts("a") == (1, 0)
    run("shovel", "resume", "s")
    site.await_shovel(state="running", forwarded=1)
    run_import(a_to_b(site))
    assert site.shovels()[0]["state"] == "running"
    run_import(a_to_b(site, dest_queue="c"))
    until(lambda: site.counts("a") == (0, 0))
    run_import(a_to_b(site, dest_queue="d"), "--start-links")
    for restart in ("shovel", "restart"), ("restart_shovel",):
        site.fill("a", [b"x"])
        site.await_shovel(state="running", dest_queue="d", forwarded=1)
        run(*restart, "s")
        site.await_shovel(state="running", forwarded=0)
    run("shovel", "pause", "s")
    site.await_shovel(state="paused")
    run_import(a_to_b(site, dest_queue="d"), "--start-links")
    assert site.shovels()[0]["state"] == "paused"
    # An import that is interrupted before it starts its links leaves the same state as this one.
    run_import(a_to_b(site, dest_queue="e"))
    run_import(a_to_b(site, dest_queue="e"), "--start-links")
    site.await_shovel(state="running", dest_queue="e")
    run("delete_shovel", "s")
    run("shovel", "declare", "t", json.dumps(a_to_b(site)))
    site.await_shovel(name="t", state="running")
    run("shovel", "delete", "t", "--yes")
    assert site.shovels() == []


@pytest.mark.parametrize("stop", [signal.SIGKILL, signal.SIGTERM], ids=["killed", "stopped"])
def test_another_node_takes_over_and_nothing_is_lost(cluster, site, stop):
    # The destination is full, so the shovel holds unconfirmed messages when its node stops.
    site.channel.queue_declare("small", arguments={"x-max-length": 10, "x-overflow": "reject-publish"})
    site.fill("a", numbered(0, 60))
    site.put("shovel", "s", a_to_b(site, dest_queue="small"))
    owner = site.await_shovel(forwarded=10, pending=50)["node"]
    number = cluster.number_of(owner)
    site.api, site.port = cluster.api(number % 3 + 1), cluster.nodes[number % 3].amqp
    site.channel = site.open_channel()
    cluster.nodes[number - 1].stop(stop)
    until(lambda: [(s["state"], s["node"] == owner) for s in site.shovels()] == [("running", False)])
    successor = site.shovels()[0]["node"]
    site.channel.consume("small", no_ack=True)
    arrived = set()
    while len(arrived) < 60:
        arrived.add(site.channel.deliveries(1)[0].body)
    assert arrived == set(numbered(0, 60))
    cluster.start(number)
    cluster.settle()
    site.await_shovel(state="running", node=successor)
    until(lambda: site.counts("a") == (0, 1))


@pytest.mark.suite("scenarios")
@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGKILL], ids=["stop", "kill"])
def test_exchange_shovel_loses_nothing_when_its_node_stops(cluster, site, stop):
    site.channel.queue_declare("small", arguments={"x-max-length": 10, "x-overflow": "reject-publish"})
    site.put("shovel", "s", a_to_b(site, src_queue=None, src_exchange="amq.fanout", dest_queue="small", src_prefetch_count=5))
    number = cluster.number_of(site.await_shovel(state="running")["node"])
    site.api, site.port = cluster.api(number % 3 + 1), cluster.nodes[number % 3].amqp
    site.channel = site.open_channel()
    for body in numbered(0, 40):
        if body == b"30":
            cluster.nodes[number - 1].stop(stop)
        assert site.channel.routed("amq.fanout", "", body)
    site.channel.consume("small", no_ack=True)
    missing = set(numbered(0, 40))
    while missing:
        missing.discard(site.channel.deliveries(1)[0].body)
    cluster.start(number)
    cluster.settle()


def test_tls_verifies_the_server_and_presents_a_certificate(tmp_path):
    authority = Authority(tmp_path / "keys")
    broker = authority.issue("broker")
    authority.issue("guest")
    [port] = free_ports(1)
    config = {
        "amqp.tls_listen": f"{HOST}:{port}",
        "client_tls": {"certificate": f"{broker}.pem", "key": f"{broker}.key", "ca": authority.folder / "ca.pem", "login_from": "common_name"},
        "links.certificate_dir": authority.folder,
    }
    with Node(tmp_path / "node", config) as server:
        site = Site(server.api(), server.amqp)

        def with_query(query, password="guest"):
            return a_to_b(site, dest_uri=f"amqps://guest:{password}@{HOST}:{port}/{site.vhost}?{query}")

        assert "outside links.certificate_dir" in refusal(site.api, site, with_query("cacertfile=../ca.pem"))
        for untrusted in "cacertfile=ca.pem", "cacertfile=guest.pem&server_name_indication=broker":
            site.put("shovel", "s", with_query(untrusted))
            assert "TLS handshake failed" in site.await_shovel(state="terminated")["reason"]
        external = "cacertfile=ca.pem&server_name_indication=broker&certfile=guest.pem&keyfile=guest.key&auth_mechanism=external"
        for value in with_query(external, "wrong"), with_query("verify=verify_none"):
            site.put("shovel", "s", value)
            site.await_shovel(state="running")
            site.fill("a", [bytes(200_000)])
            assert site.take_bodies("b", 1) == [bytes(200_000)]
            site.await_shovel(forwarded=1)
