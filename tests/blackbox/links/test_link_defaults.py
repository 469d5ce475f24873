"""With default settings, a link loses no message, takes none from other queues, and leaks no credentials."""

import json
import socket
import time

import pytest

from amqp10_types import Message
from launcher import Node
from links import EVERYTHING, Site, amqp10_end, numbered, shovel, until
from programs import warrenctl
from targets import HOST, ApiError, eventually

MASK = "••••••"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("defaults"), {}) as server:
        yield server


@pytest.fixture(scope="module")
def other(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("other"), {}) as server:
        yield server


def new_site(server):
    site = Site(server.api(), server.amqp)
    yield site
    site.close()


site, second = (pytest.fixture(new_site, name=name) for name in ("site", "second"))


@pytest.fixture
def remote(other):
    yield from new_site(other)


@pytest.fixture
def maker(server, site):
    site.api.put("users", "maker", body={"password": "maker-secret", "tags": "policymaker"})
    site.api.put("permissions", site.vhost, "maker", body=EVERYTHING)
    return server.api("maker", "maker-secret")


def from_topic(source, destination, key):
    return shovel(source, destination, src_queue=None, src_exchange="amq.topic", src_exchange_key=key)


def pause_with_backlog(runner, source):
    """Leaves five messages in the queue of a paused shovel, and returns that queue."""
    runner.await_shovel(state="running")
    [queue] = [name for name in source.names("queues") if name.startswith("shovel: ")]
    runner.api.put("shovels", runner.vhost, "s", "pause")
    until(lambda: source.counts(queue) == (0, 0))
    for body in numbered(0, 5):
        assert source.channel.routed("amq.topic", "order.paid", body)
    return queue


@pytest.mark.parametrize("way", ["local", "amqp091", "amqp10"])
def test_shovel_from_a_queue_holds_an_unroutable_message(site, way):
    for queue in "q", "orders":
        site.channel.queue_declare(queue)
    site.fill("q", numbered(0, 5))
    keys = amqp10_end("dest", "/exchanges/amq.direct/k") if way == "amqp10" else {"dest_queue": None, "dest_exchange": "amq.direct", "dest_exchange_key": "k"}
    site.put("shovel", "s", shovel(site.local_uri, site.local_uri if way == "local" else site.uri, **keys))
    assert "to no queue" in site.await_shovel(state="terminated", forwarded=0, halted=False)["reason"]
    site.channel.queue_bind("orders", "amq.direct", "k")
    assert site.take_bodies("orders", 5) == numbered(0, 5)


@pytest.mark.parametrize("way", ["local", "amqp091", "amqp10"])
def test_unroutable_message_duplicates_no_other(site, way):
    for queue in "q", "orders":
        site.channel.queue_declare(queue)
    site.channel.queue_bind("q", "amq.fanout", "")
    site.channel.queue_bind("orders", "amq.headers", "", arguments={"kind": "known"})
    for body in numbered(0, 50):
        assert site.channel.routed("amq.fanout", "", body, headers={"kind": "typo" if body == b"10" else "known"})
    keys = amqp10_end("dest", "/exchanges/amq.headers") if way == "amqp10" else {"dest_queue": None, "dest_exchange": "amq.headers"}
    site.put("shovel", "s", shovel(site.local_uri, site.local_uri if way == "local" else site.uri, **keys))
    site.await_shovel(state="terminated")
    site.channel.queue_bind("orders", "amq.headers", "", arguments={"kind": "typo"})
    site.await_shovel(state="running", forwarded=50, pending=0)
    assert sorted(site.channel.bodies("orders")) == sorted(numbered(0, 50))


def test_source_of_a_shovel_changes_only_without_a_backlog(site):
    narrow, wide = (from_topic(site.local_uri, site.local_uri, key) for key in ("order.*", "order.#"))
    site.put("shovel", "s", narrow)
    queue = pause_with_backlog(site, site)
    assert "x-expires" not in site.api.get("queues", site.vhost, queue)["arguments"]
    for path in ("parameters", "shovel"), ("shovels", "vhost"):
        with pytest.raises(ApiError, match="HTTP 409.*backlog of 5"):
            site.api.put(*path, site.vhost, "s", body={"value": wide})
    site.put("shovel", "s", narrow | {"src-prefetch-count": 2})
    assert site.take_bodies("q", 5) == numbered(0, 5)
    until(lambda: site.put("shovel", "s", wide))
    until(lambda: queue not in site.names("queues"))


def preview_import(site, value):
    body = {"parameters": [{"component": "shovel", "name": "s", "value": value}]}
    return site.api.request("POST", "definitions", site.vhost, query="dry_run=true", body=body)[1]["preview"]


@pytest.mark.parametrize("where", ["site", "remote"])
def test_shovel_with_a_new_key_first_forwards_its_old_queue(request, site, where):
    source = request.getfixturevalue(where)
    uri = site.local_uri if where == "site" else source.uri
    site.put("shovel", "s", from_topic(uri, site.local_uri, "order.*"))
    queue, edited = pause_with_backlog(site, source), from_topic(uri, site.local_uri, "invoice.*")
    preview = preview_import(site, edited)
    assert not preview.get("queues") and not preview.get("warnings")
    import_shovel(site, edited)
    site.api.put("shovels", site.vhost, "s", "resume")
    until(lambda: source.channel.routed("amq.topic", "invoice.sent", b"5"))
    assert site.take_bodies("q", 6) == numbered(0, 6)
    assert queue not in source.names("queues")


def import_shovel(site, value):
    site.api.post("definitions", site.vhost, body={"parameters": [{"component": "shovel", "name": "s", "value": value}]})


def shovel_keys(site):
    return [binding["routing_key"] for binding in site.api.get("bindings", site.vhost) if binding["source"] == "amq.topic"]


@pytest.mark.parametrize("state", ["paused", "terminated"])
def test_old_key_stops_collecting_although_the_shovel_does_not_run(site, state):
    site.put("shovel", "s", from_topic(site.local_uri, site.local_uri, "#"))
    site.await_shovel(state="running")
    edited = from_topic(site.local_uri, site.uri, "public.#") | {"dest-queue": "partner"}
    if state == "paused":
        site.api.put("shovels", site.vhost, "s", "pause")
        import_shovel(site, edited)
    else:
        site.put("shovel", "s", edited | {"dest-uri": f"{site.uri}-typo"})
    until(lambda: shovel_keys(site) == ["public.#"])
    site.await_shovel(state=state)
    assert not site.channel.routed("amq.topic", "secret.a", b"secret")
    assert site.channel.routed("amq.topic", "public.a", b"public")
    site.put("shovel", "s", edited)
    site.await_shovel(state="running", forwarded=1)
    assert site.channel.bodies("partner") == [b"public"]


@pytest.mark.parametrize("change", ["login", "author"])
def test_edit_of_key_and_rights_swaps_the_keys_of_a_paused_shovel(site, maker, change):
    old, new = (site.uri, site.uri_with(EVERYTHING)) if change == "login" else (site.local_uri, site.local_uri)
    site.api.put("topic-permissions", site.vhost, "maker", body={"exchange": "amq.topic", "write": "", "read": "^order"})
    (site.api if change == "login" else maker).put("parameters", "shovel", site.vhost, "s", body={"value": from_topic(old, site.local_uri, "order.*")})
    site.await_shovel(state="running")
    site.api.put("shovels", site.vhost, "s", "pause")
    site.api.put("shovels", "vhost", site.vhost, "s", body={"value": from_topic(new, site.local_uri, "*.public")})
    until(lambda: "order.*" not in shovel_keys(site))
    site.await_shovel(state="paused")
    assert not site.channel.routed("amq.topic", "order.secret", b"secret")
    assert site.channel.routed("amq.topic", "order.public", b"public")
    site.api.put("shovels", site.vhost, "s", "resume")
    assert site.take_bodies("q", 1) == [b"public"]


@pytest.mark.parametrize("password", ["rotated", "mistyped"])
def test_edit_of_key_and_password_loses_no_message_of_both_keys(site, password):
    old = site.uri_with(EVERYTHING)
    site.put("shovel", "s", from_topic(old, site.local_uri, "order.*"))
    site.await_shovel(state="running")
    site.api.put("shovels", site.vhost, "s", "pause")
    site.await_shovel(state="paused")
    if password == "rotated":
        site.api.put("users", "limited", body={"password": "new", "tags": ""})
    new = from_topic(old.replace(":p@", ":new@"), site.local_uri, "*.eu")
    site.api.put("shovels", "vhost", site.vhost, "s", body={"value": new})
    if password == "rotated":
        until(lambda: shovel_keys(site) == ["*.eu"])
    else:
        # The old key would be unbound at once, and again after half a second.
        time.sleep(1.5)
    assert site.channel.routed("amq.topic", "order.eu", b"both")


def test_corrected_password_swaps_the_keys_at_once(site):
    uri = site.uri_with(EVERYTHING)
    site.put("shovel", "s", from_topic(uri, site.local_uri, "order.*"))
    site.await_shovel(state="running")
    site.api.put("shovels", site.vhost, "s", "pause")
    site.await_shovel(state="paused")
    site.api.put("shovels", "vhost", site.vhost, "s", body={"value": from_topic(uri.replace(":p@", ":typo@"), site.local_uri, "*.eu")})
    # The attempts back off: after the one at 7.5 s, the next is at 15.5 s.
    time.sleep(9)
    site.api.put("shovels", "vhost", site.vhost, "s", body={"value": from_topic(uri, site.local_uri, "*.eu")})
    eventually(lambda: shovel_keys(site) == ["*.eu"], 5, "the keys are swapped")


@pytest.mark.parametrize("source", ["local", "remote"])
def test_old_key_keeps_collecting_while_the_new_exchange_is_missing(site, source):
    uri = site.local_uri if source == "local" else site.uri
    site.put("shovel", "s", from_topic(uri, site.local_uri, "order.*"))
    site.await_shovel(state="running")
    site.api.put("shovels", site.vhost, "s", "pause")
    site.await_shovel(state="paused")
    edited = from_topic(uri, site.local_uri, "*.eu")
    site.api.put("shovels", "vhost", site.vhost, "s", body={"value": edited | {"src-exchange": "amq.topik"}})
    # The old key would be unbound at once, and again after half a second.
    time.sleep(1.5)
    assert site.channel.routed("amq.topic", "order.eu", b"kept")
    site.api.put("shovels", "vhost", site.vhost, "s", body={"value": edited})
    until(lambda: shovel_keys(site) == ["*.eu"])
    site.api.put("shovels", site.vhost, "s", "resume")
    assert site.take_bodies("q", 1) == [b"kept"]


def test_imported_edit_is_not_bound_with_the_rights_of_the_former_author(site):
    site.api.put("users", "maker", body={"password": "maker", "tags": "policymaker"})
    site.put("shovel", "s", from_topic(site.local_uri, site.local_uri, "public.#"))
    site.await_shovel(state="running")
    edit = {"component": "shovel", "name": "s", "value": from_topic(site.local_uri, site.local_uri, "secret.#"), "author": {"user": "maker"}}
    site.api.post("definitions", site.vhost, body={"parameters": [edit]})
    until(lambda: "public.#" not in shovel_keys(site))
    assert shovel_keys(site) == []


def test_deletion_removes_the_queue_of_an_edit_that_never_ran(site):
    site.put("shovel", "s", from_topic(site.local_uri, site.local_uri, "order.*"))
    site.await_shovel(state="running")
    site.api.put("shovels", site.vhost, "s", "pause")
    import_shovel(site, from_topic(site.local_uri, site.local_uri, "invoice.*"))
    until(lambda: shovel_keys(site) == ["invoice.*"])
    site.api.delete("parameters", "shovel", site.vhost, "s")
    until(lambda: list(site.names("queues")) == ["q"])


@pytest.mark.parametrize("edits", [1, 2])
def test_new_destination_gets_no_backlog_of_the_old_key(site, edits):
    site.put("shovel", "s", from_topic(site.local_uri, site.local_uri, "order.*"))
    queue, new_key = pause_with_backlog(site, site), from_topic(site.local_uri, site.local_uri, "invoice.*")
    if edits == 2:
        import_shovel(site, new_key)
        until(lambda: shovel_keys(site) == ["invoice.*"])
    import_shovel(site, new_key | {"dest-queue": "partner"})
    site.api.put("shovels", site.vhost, "s", "resume")
    site.await_shovel(state="running")
    assert site.channel.routed("amq.topic", "invoice.sent", b"own")
    assert site.take_bodies("partner", 1) == [b"own"]
    assert site.channel.bodies(queue) == numbered(0, 5)


def test_other_consumer_of_the_old_queue_does_not_stall_the_shovel(site):
    site.put("shovel", "s", from_topic(site.local_uri, site.local_uri, "order.*"))
    queue, other = pause_with_backlog(site, site), site.open_channel()
    other.qos(1)
    other.consume(queue)
    assert other.deliveries(1)
    import_shovel(site, from_topic(site.local_uri, site.local_uri, "invoice.*"))
    site.api.put("shovels", site.vhost, "s", "resume")
    until(lambda: site.channel.routed("amq.topic", "invoice.sent", b"5"))
    assert site.take_bodies("q", 5) == numbered(1, 6)


def test_new_author_gets_no_old_messages_that_it_may_not_read(server, site, maker):
    site.put("shovel", "s", from_topic(site.local_uri, site.local_uri, "order.*"))
    queue = pause_with_backlog(site, site)
    site.api.put("topic-permissions", site.vhost, "maker", body={"exchange": "amq.topic", "write": "", "read": "^invoice"})
    edited = {"component": "shovel", "name": "s", "value": from_topic(site.local_uri, site.local_uri, "invoice.*"), "author": {"user": "maker"}}
    site.api.post("definitions", site.vhost, body={"parameters": [edited]})
    maker.put("shovels", site.vhost, "s", "resume")
    until(lambda: site.channel.routed("amq.topic", "invoice.sent", b"own"))
    assert site.take_bodies("q", 1) == [b"own"]
    assert site.channel.bodies(queue) == numbered(0, 5)


def test_edit_leaves_a_backlog_that_it_can_neither_count_nor_reach(server, site, remote):
    site.put("shovel", "s", from_topic(remote.uri, site.local_uri, "order.*"))
    queue, edited = pause_with_backlog(site, remote), from_topic(site.local_uri, site.local_uri, "invoice.*")
    preview = preview_import(site, edited)
    assert not preview.get("queues") and "leaves its backlog" in preview["warnings"][0]
    site.put("shovel", "s", edited)
    until(lambda: "has left messages in the queue of its former source" in server.log)
    assert not remote.channel.routed("amq.topic", "order.paid")
    until(lambda: [each for each in remote.api.get("doctor")["findings"] if each.get("queue") == queue])
    assert remote.channel.bodies(queue) == numbered(0, 5)


@pytest.mark.parametrize(("queue", "advice"), [("shovel: gone 0123", "Resume that shovel"), ("mqtt-subscription-goneqos1", "MQTT session")])
def test_doctor_names_an_abandoned_backlog(site, queue, advice):
    site.channel.queue_declare(queue)
    site.fill(queue, numbered(0, 1000))
    [finding] = until(lambda: [each for each in site.api.get("doctor")["findings"] if each.get("queue") == queue])
    assert finding["check"] == "queue-without-consumers" and advice in finding["remedy"]


@pytest.mark.parametrize(("field", "parts"), [
    ("subject", {"properties": {"subject": "paid"}}),
    ("reply-to-group-id", {"properties": {"reply_to_group_id": "g"}}),
    ("footer", {"footer": {"x-sum": 1}}),
])
def test_remote_shovel_drops_an_amqp10_field_only_on_request(site, second, field, parts):
    site.channel.queue_declare("q")
    site.send("/queues/q", [Message(b"plain", properties={"message_id": "m"}), Message(b"rich", **parts)])
    site.put("shovel", "s", shovel(site.local_uri, second.uri))
    assert f"field {field}," in site.await_shovel(halted=True, forwarded=1)["reason"]
    until(lambda: site.counts("q") == (1, 0))
    site.put("shovel", "s", shovel(site.local_uri, second.uri, dest_protocol="amqp091"))
    assert second.take_bodies("q", 2) == [b"plain", b"rich"]


@pytest.mark.parametrize("protocol", ["amqp091", "amqp10"])
@pytest.mark.parametrize("end", ["src", "dest"])
def test_shovel_leaves_a_silent_broker(site, end, protocol):
    """A shovel's name selects its first URI, so one of the two orders starts with the silent broker."""
    site.channel.queue_declare("q")
    keys = {"dest_queue": "out"} | (amqp10_end(end, "/queues/q" if end == "src" else "/queues/out") if protocol == "amqp10" else {})
    with socket.create_server((HOST, 0)) as silent:
        uris = [f"{uri}?connection_timeout=300" for uri in (site.uri, site.uri.replace(str(site.port), str(silent.getsockname()[1])))]
        for order in uris, uris[::-1]:
            site.put("shovel", "s", shovel(site.local_uri, site.local_uri, **keys) | {f"{end}-uri": order, "reconnect-delay": 0.5})

            def settled():
                [status] = site.shovels()
                return status if status["state"] != "starting" else None

            assert "connection_timeout" in until(settled).get("reason", "connection_timeout")
            site.await_shovel(state="running")


def test_only_administrators_and_the_author_read_credentials(site, maker):
    uri = site.uri_with(EVERYTHING).replace("amqp:", "AMQP:") + "?heartbeat=7"
    site.put("shovel", "s", shovel(site.local_uri, uri, dest_queue="out"))
    site.put("federation-upstream", "u", {"uri": uri})
    site.api.post("definitions", site.vhost, body={"parameters": [{"component": "shovel", "name": "imported", "value": shovel(site.local_uri, uri)}]})
    # Resuming must not make the policymaker the author.
    for action in "pause", "resume":
        maker.put("shovels", site.vhost, "s", action)
        maker.put("federation-upstreams", site.vhost, "u", action)
    with pytest.raises(ApiError, match="no recorded author"):
        maker.put("shovels", site.vhost, "imported", "resume")
    for path in ("parameters",), ("parameters", "federation-upstream", site.vhost, "u"), ("shovels", "vhost", site.vhost, "s"):
        assert "limited:p@" in json.dumps(site.api.get(*path)) and "limited" not in json.dumps(maker.get(*path))

    value = maker.get("shovels", "vhost", site.vhost, "s")["value"]
    assert value["dest-uri"] == uri.replace("limited:p", MASK)
    with pytest.raises(ApiError, match="enter the login"):
        maker.put("shovels", "vhost", site.vhost, "s", body={"value": value})
    value["dest-uri"] = uri.replace("limited:p", "maker:maker-secret")
    maker.put("shovels", "vhost", site.vhost, "s", body={"value": value})
    assert maker.get("shovels", "vhost", site.vhost, "s")["value"] == value


def test_new_user_cannot_read_the_credentials_of_its_namesake(site, maker):
    def read():
        return maker.get("parameters", "federation-upstream", site.vhost, "u")["value"]["uri"]

    def write(password):
        maker.put("parameters", "federation-upstream", site.vhost, "u", body={"value": {"uri": f"amqp://u:{password}@{HOST}"}})

    write("first")
    assert "first" in read()
    site.api.delete("users", "maker")
    site.api.put("users", "maker", body={"password": "maker-secret", "tags": "policymaker"})
    site.api.put("permissions", site.vhost, "maker", body=EVERYTHING)
    for action in "pause", "resume":
        maker.put("federation-upstreams", site.vhost, "u", action)
        assert read() == f"amqp://{MASK}@{HOST}"
    exported = site.api.get("definitions", site.vhost)
    site.api.delete("parameters", "federation-upstream", site.vhost, "u")
    site.api.post("definitions", site.vhost, body=exported)
    assert read() == f"amqp://{MASK}@{HOST}"
    write("second")
    assert "second" in read()


@pytest.mark.parametrize("host", [HOST, "localhost"])
def test_policymaker_cannot_dial_a_loopback_port(site, maker, host):
    with socket.create_server((HOST, 0)) as service:
        value = shovel(site.local_uri, f"amqp://maker:maker-secret@{host}:{service.getsockname()[1]}")
        maker.put("parameters", "shovel", site.vhost, "s", body={"value": value})
        assert "links.allowed_hosts" in site.await_shovel(state="terminated")["reason"]
        service.setblocking(False)
        with pytest.raises(BlockingIOError):
            service.accept()


@pytest.mark.parametrize("local_kind", ["same", "fanout"])
@pytest.mark.parametrize(("where", "kind"), [("second", "x-consistent-hash"), ("second", "x-random"), ("remote", "x-modulus-hash")])
def test_federation_takes_no_partition(request, site, where, kind, local_kind):
    upstream = request.getfixturevalue(where)
    for end, end_kind in (upstream, kind), (site, kind if local_kind == "same" else local_kind):
        end.channel.exchange_declare("fed", end_kind)
        end.channel.queue_declare("part")
        end.channel.queue_bind("part", "fed", "1")
    site.federate(upstream.uri, "exchanges")
    until(lambda: site.links()[0].get("halted"))
    assert "only one binding" in site.links()[0]["error"]
    assert [row["destination"] for row in upstream.api.get("exchanges", upstream.vhost, "fed", "bindings", "source")] == ["part"]


def test_link_that_cannot_see_the_upstream_type_names_the_permission(site, remote):
    site.channel.exchange_declare("fed", "x-consistent-hash")
    remote.channel.exchange_declare("fed", "fanout")
    site.federate(remote.uri_with(EVERYTHING | {"configure": "->"}), "exchanges")
    until(lambda: site.links()[0].get("halted"))
    assert "let the link's login configure it" in site.links()[0]["error"]
    remote.uri_with(EVERYTHING)
    site.api.delete("federation-links", "vhost", site.vhost, site.links()[0]["id"], "any", "restart")
    site.await_links("running")


def test_link_that_was_a_partition_unbinds_and_forwards_its_backlog(site, remote):
    site.channel.exchange_declare("fed", "x-consistent-hash")
    remote.channel.exchange_declare("fed", "fanout")
    site.channel.queue_declare("part")
    site.channel.queue_bind("part", "fed", "1")
    site.federate(remote.uri, "exchanges")
    site.await_links("running")
    [queue], [gate] = remote.names("queues"), [name for name in remote.names("exchanges") if "->" in name]
    site.api.put("federation-upstreams", site.vhost, "origin", "pause")
    until(lambda: remote.counts(queue) == (0, 0))
    # Leaves the objects that an earlier release had at a hash exchange.
    remote.channel.exchange_delete("fed")
    remote.channel.exchange_declare("fed", "x-consistent-hash")
    remote.channel.exchange_bind(gate, "fed", "1")
    for body in numbered(0, 5):
        assert remote.channel.routed("fed", body.decode(), body)
    site.api.put("federation-upstreams", site.vhost, "origin", "resume")
    until(lambda: site.links()[0].get("halted"))
    assert site.channel.bodies("part") == numbered(0, 5)
    assert gate not in remote.names("exchanges")


def test_shovel_outside_the_default_vhost_must_name_its_ends(server, site):
    declare = "shovel", "declare", "s", "--vhost", site.vhost
    for uri in "amqp://", [site.local_uri, "amqp://user@/?heartbeat=1"]:
        refusal = warrenctl(server, *declare, json.dumps(shovel(site.local_uri, uri)), status=64).stderr
        assert site.local_uri in refusal and "amqp:///%2F" in refusal
    assert site.shovels() == []
    site.put("shovel", "s", shovel(site.local_uri, "amqp://", dest_queue="absent", dest_predeclared=True))
    site.await_shovel(src_vhost=site.vhost, dest_vhost="/")
    assert "dest_vhost" in warrenctl(server, "shovel", "list").stdout
