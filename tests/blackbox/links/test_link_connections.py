"""The connections of links: their URI options, and publishing into a queue with the original route."""

import subprocess

import pytest
from amqp import Connection
from launcher import Node
from links import EVERYTHING, Site, check_exchange_federation, until
from own import Authority
from ports import free_ports
from targets import HOST, ApiError


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("link-connections")
    authority = Authority(folder / "keys")
    broker = authority.issue("broker")
    authority.issue("guest")
    encrypt = ["openssl", "pkcs8", "-topk8", "-in", "guest.key", "-out", "locked.key", "-passout", "pass:s&cret"]
    subprocess.run(encrypt, cwd=authority.folder, check=True, timeout=30)
    [port] = free_ports(1)
    config = {
        "amqp.tls_listen": f"{HOST}:{port}",
        "client_tls": {"certificate": f"{broker}.pem", "key": f"{broker}.key", "ca": authority.folder / "ca.pem", "login_from": "common_name"},
        "links.certificate_dir": authority.folder,
    }
    with Node(folder / "node", config) as server:
        server.tls_port = port
        yield server


@pytest.fixture
def sites(server):
    sites = [Site(server.api(), server.amqp) for _ in range(2)]
    yield sites
    for site in sites:
        site.close()


def shovel(source, destination, queue="q"):
    return {"src-uri": source, "src-queue": queue, "dest-uri": destination, "dest-queue": queue, "reconnect-delay": 1}


def test_encrypted_key_and_disabled_server_name(server, sites):
    site = sites[0]
    query = "cacertfile=ca.pem&server_name_indication=disable&depth=0&certfile=guest.pem&keyfile=locked.key&auth_mechanism=external"
    uri = f"amqps://guest:wrong@{HOST}:{server.tls_port}/{site.vhost}?{query}"
    site.put("shovel", "s", shovel(f"{uri}&password=s%26cret!", sites[1].local_uri))
    reason = site.await_shovel(state="terminated")["reason"]
    assert "does not decrypt" in reason and "cret" not in reason
    site.put("shovel", "s", shovel(f"{uri}&password=s%26cret", sites[1].local_uri))
    site.await_shovel(state="running")


def test_exchange_link_works_on_one_channel(sites):
    sites[0].uri += "?channel_max=1&auth_mechanism=amqplain"
    check_exchange_federation(*sites)


def test_links_share_a_connection_in_both_directions(sites):
    old, new = sites
    for site in sites:
        site.api.put("vhost-limits", site.vhost, "max-connections", body={"value": 2})
    queues = ["a", "b", "c"]
    for queue in queues:
        old.channel.queue_declare(queue)
        new.channel.queue_declare(queue)
        old.fill(queue, [queue.encode() * 300_000] * 3)
        new.put("shovel", queue, shovel(f"{old.uri}?shared_connection=in", f"{new.uri}?shared_connection=out", queue))
    for queue in queues:
        assert new.take_bodies(queue, 3) == [queue.encode() * 300_000] * 3


def test_only_an_administrators_link_keeps_the_route(server, sites):
    old, new = sites
    for site in sites:
        for queue in ("q", "copy"):
            site.channel.queue_declare(queue)
    old.channel.queue_bind("q", "amq.topic", "#")
    new.channel.queue_bind("copy", "amq.topic", "#")
    assert old.channel.routed("amq.topic", "k", b"m", headers={"CC": ["copy"]})
    value = shovel(old.local_uri, new.local_uri) | {"dest-keep-route": True}

    new.api.put("users", "maker", body={"password": "secret", "tags": "policymaker"})
    for site in sites:
        site.api.put("permissions", site.vhost, "maker", body=EVERYTHING)
    for component, refused in [
        ("shovel", value),
        ("federation-upstream", {"uri": old.local_uri, "keep-route": True}),
        ("federation-upstream-set", [{"upstream": "any", "keep-route": True}]),
        ("migrating-queue", {}),
    ]:
        with pytest.raises(ApiError, match="administrator|keep-route"):
            server.api("maker", "secret").put("parameters", component, new.vhost, "q", body={"value": refused})
    for changed in {"dest-uri": new.uri}, {"dest-queue": None}:
        with pytest.raises(ApiError, match="dest-keep-route"):
            new.put("shovel", "s", value | changed)

    # The link's own connections do not count towards the limit.
    new.api.put("vhost-limits", new.vhost, "max-connections", body={"value": 2})
    new.put("shovel", "s", value)
    [message] = new.take("q", 1)
    assert (message.exchange, message.routing_key, message.headers) == ("amq.topic", "k", {"CC": ["copy"]})
    until(lambda: new.shovels()[0]["forwarded"] == 1)
    with Connection((HOST, server.amqp), vhost=new.vhost) as client:
        assert client.channel().exists("copy").message_count == 0
