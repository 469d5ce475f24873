"""Clients of the stream protocol with external backends: remote permissions, and tokens that are renewed or expire."""

import time

import pytest
from identity import STATIC_KEY, SigningKey, WebService, http_backend, node_with
from ports import free_ports
from stream_client import ACCESS_REFUSED, LOGIN_REFUSED, METADATA_UPDATE, OK, VHOST_REFUSED, Refused, StreamClient
from targets import HOST

KEY = SigningKey("k1", "ES256")


def decide(path, parameters):
    return "deny" if "secret" in (parameters.get("vhost"), parameters.get("name")) else "allow"


@pytest.fixture(scope="module")
def connect(tmp_path_factory):
    directory, [port], clients = tmp_path_factory.mktemp("stream"), free_ports(1), []
    (directory / "k1.pub").write_bytes(KEY.pem())

    def connect(**options):
        clients.append(StreamClient((HOST, port), **options))
        return clients[-1]

    with WebService(decide) as service:
        config = {"stream.listen": f"{HOST}:{port}", "auth.backends": ["internal", "oauth2", "http"], "auth.timeout_ms": "60s"}
        with node_with(directory, config | STATIC_KEY | http_backend(service)) as node:
            node.api().put("vhosts", "secret")
            assert [connect().create(name) for name in ("open", "secret")] == [OK, OK]
            yield connect
    for client in clients:
        client.drop()


def test_requests_wait_for_the_answers_of_the_http_backend(connect):
    with pytest.raises(Refused, match=str(VHOST_REFUSED)):
        connect(user="remote", vhost="secret")
    client = connect(user="remote")
    assert [client.declare_publisher("open"), client.subscribe("open"), client.create("new")] == [OK] * 3
    assert [client.declare_publisher("secret", publisher=1), client.subscribe("secret", id=1), client.delete("secret")] == [ACCESS_REFUSED] * 3


def test_renewed_token_replaces_expiry_and_permissions(connect):
    expires = time.time() + 5
    renewed = connect(user="", password=KEY.token(exp=expires))
    assert renewed.declare_publisher("open") == OK
    renewed.authenticate("", KEY.token("warren.read:*/*"))
    renewed.wait(METADATA_UPDATE)
    connect(user="", password=KEY.token(exp=expires + 0.5)).wait_for_end()
    assert time.time() >= expires
    assert [renewed.subscribe("open"), renewed.declare_publisher("open")] == [OK, ACCESS_REFUSED]


def test_large_token_grants_only_its_scopes(connect):
    client = connect(user="", password=KEY.token("warren.read:*/open", sub="guest", groups=["g" * 100] * 150))
    assert [client.subscribe("open"), client.subscribe("secret", id=1)] == [OK, ACCESS_REFUSED]
    assert [client.declare_publisher("open"), client.create("other")] == [ACCESS_REFUSED] * 2
    with pytest.raises(Refused, match=f"^{LOGIN_REFUSED}$"):
        connect(user="", password=KEY.token(aud="other"))


def test_token_cannot_renew_the_login_of_an_internal_user(connect):
    client = connect(user="guest", password="guest")
    with pytest.raises(Refused, match=f"^{LOGIN_REFUSED}$"):
        client.authenticate("", KEY.token(sub="guest"))
