"""Logins over AMQP 1.0: SASL mechanisms, anonymous clients, TLS, proxies and external backends."""

import contextlib
import socket
import ssl
import time

import pytest

from amqp10_client import AMQP_HEADER, SASL_HEADER, Client, Detached, LoginRefused
from amqp10_types import ACCEPTED
from identity import STATIC_KEY, SigningKey, WebService, http_backend, node_from_file, node_with, written_by
from launcher import TIMEOUT_S, Cluster, listen, logged
from programs import warrenctl
from targets import HOST

KEY = SigningKey("k1", "ES256")
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
#: The tests play a proxy from this address.
PROXY = "127.0.0.2"
#: A documentation address. It appears only inside headers.
REMOTE = "192.0.2.7"
UNAUTHORIZED = "amqp:unauthorized-access"


def decide(path, parameters):
    is_allowed = parameters["username"] == "remote" and "secret" not in (parameters.get("vhost"), parameters.get("name"))
    return "allow" if is_allowed else "deny"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with WebService(decide) as service:
        config = {"auth.backends": ["internal", "oauth2", "http"], "auth.timeout_ms": "60s", "amqp.trusted_proxies": [PROXY]}
        cluster = Cluster(tmp_path_factory.mktemp("logins"), 1, config | STATIC_KEY | http_backend(service), shards=1)
        (node,) = cluster.nodes
        (node.folder / "k1.pub").write_bytes(KEY.pem())
        node.amqps = listen(node, "amqp.tls_listen")
        node.config |= {f"client_tls.{key}": node.config[f"tls.{key}"] for key in ("certificate", "key", "ca")} | {"client_tls.login_from": "common_name"}
        with cluster:
            node.api().put("vhosts", "secret")
            for name in ("open", "secret"):
                node.api().put("queues", "/", name, body={"durable": True})
            yield cluster


@pytest.fixture
def node(cluster):
    return cluster.nodes[0]


@pytest.fixture
def log_in(node):
    with contextlib.ExitStack() as clients:
        yield lambda *credentials, **options: clients.enter_context(Client((HOST, node.amqps if "tls" in options else node.amqp), *credentials, **options))


def listed(node, container_id, *fields):
    (row,) = (row for row in node.api().get("connections") if row["container_id"] == container_id)
    return tuple(row[field] for field in fields)


def behind_proxy(node):
    """Returns a client with the address `REMOTE`, before its login."""
    client = Client((HOST, node.amqp), handshake=False)
    client.sock.close()
    client.sock = socket.create_connection((HOST, node.amqp), TIMEOUT_S, source_address=(PROXY, 0))
    client.sock.setblocking(False)
    client.write(f"PROXY TCP4 {REMOTE} 192.0.2.1 4000 5672\r\n".encode())
    return client


@pytest.mark.parametrize("header", [AMQP_HEADER, b"AMQP\2\1\0\0"])
def test_header_without_sasl_gets_the_sasl_header(log_in, header):
    client = log_in(handshake=False)
    client.write(header)
    assert (client.wait_closed().frame, client.headers) == (None, [SASL_HEADER])


@pytest.mark.parametrize("mechanism", ["PLAIN", "AMQPLAIN", "ANONYMOUS"])
def test_mechanism_logs_in(node, log_in, mechanism):
    assert sorted(log_in(mechanism=mechanism, container_id=mechanism).mechanisms) == ["AMQPLAIN", "ANONYMOUS", "PLAIN"]
    assert listed(node, mechanism, "user", "auth_mechanism") == ("guest", mechanism)


def test_wrong_password_is_refused_logged_and_counted(node, log_in):
    node.api().delete("auth", "attempts", "node1")
    with pytest.raises(LoginRefused, match="outcome 1"):
        log_in("guest", "not-the-password")
    assert "wrong password for user 'guest'" in logged(node, "AMQP 1.0 login refused")
    assert "not-the-password" not in node.log
    assert [row["auth_attempts_failed"] for row in node.api().get("auth", "attempts", "node1") if row["protocol"] == "amqp10"] == [1]


def test_certificate_logs_in_over_tls(cluster, node, log_in):
    context = ssl.create_default_context(cafile=cluster.authority.folder / "ca.pem")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.check_hostname = False
    with pytest.raises(LoginRefused):
        log_in(tls=context, mechanism="EXTERNAL")
    certificate = cluster.authority.issue("guest")
    context.load_cert_chain(f"{certificate}.pem", f"{certificate}.key")
    client = log_in(tls=context, mechanism="EXTERNAL", container_id="tls")
    assert client.session().sender("/queues/open").send(bytes(300_000)) == ACCEPTED
    assert listed(node, "tls", "user", "auth_mechanism", "ssl") == ("guest", "EXTERNAL", True)


def test_remote_client_needs_credentials(node):
    with behind_proxy(node) as client, pytest.raises(LoginRefused):
        client.login(mechanism="ANONYMOUS")
    logged(node, "AMQP 1.0 login refused", REMOTE, "can only connect via localhost")
    with behind_proxy(node) as client:
        client.login("remote", "p")
        client.open(container_id="proxied")
        assert listed(node, "proxied", "peer_host") == (REMOTE,)


def test_anonymous_login_needs_the_configured_password(tmp_path):
    config = {"auth.anonymous_user": "app", "auth.anonymous_password": "app-secret", "amqp.trusted_proxies": [PROXY]}
    with node_with(tmp_path, config) as node:
        node.api().put("users", "app", body={"password": "other", "tags": ""})
        node.api().put("permissions", "/", "app", body=EVERYTHING)
        with pytest.raises(LoginRefused):
            Client((HOST, node.amqp), mechanism="ANONYMOUS")
        node.api().put("users", "app", body={"password": "app-secret", "tags": ""})
        with behind_proxy(node) as client:
            client.login(mechanism="ANONYMOUS")
            client.open()
            assert listed(node, "test", "user") == ("app",)
            node.api().delete("users", "app")
            assert "user 'app' is deleted" in client.wait_closed().description
    assert "app-secret" not in written_by(node)


def test_anonymous_login_can_be_turned_off(tmp_path):
    (tmp_path / "rabbitmq.conf").write_text("anonymous_login_user = none")
    converted = warrenctl(None, "config", "from-rabbitmq", tmp_path / "rabbitmq.conf").stdout
    with node_from_file(tmp_path, converted) as node, Client((HOST, node.amqp), handshake=False) as client:
        with pytest.raises(LoginRefused):
            client.login(mechanism="ANONYMOUS")
        assert "ANONYMOUS" not in client.mechanisms
        assert [row["name"] for row in node.api().get("nodes")[0]["auth_mechanisms"] if not row["enabled"]] == ["ANONYMOUS"]


def test_http_backend_decides_virtual_hosts_and_links(log_in):
    assert log_in("remote", "p", "secret").wait_closed().condition == UNAUTHORIZED
    session = log_in("remote", "p").session()
    assert session.sender("/queues/open").send(b"m") == ACCEPTED
    with pytest.raises(Detached, match=UNAUTHORIZED):
        session.receiver("/queues/secret")
    assert session.receiver("/queues/open", credit=1).receive()


def test_large_token_grants_only_its_scopes(log_in):
    session = log_in("", KEY.token("warren.read:*/open", groups=["g" * 100] * 150)).session()
    assert session.receiver("/queues/open")
    with pytest.raises(Detached, match=UNAUTHORIZED):
        session.sender("/queues/open")
    with pytest.raises(LoginRefused):
        log_in("", KEY.token(aud="other"))


@pytest.mark.suite("scenarios")
def test_connection_ends_with_its_token_unless_renewed(log_in):
    expires = time.time() + 15
    renewed = log_in("", KEY.token(exp=expires)).session()
    assert renewed.management().request("PUT", "/auth/tokens", KEY.token().encode())[0] == 204
    assert log_in("", KEY.token(exp=expires + 0.5)).wait_closed().condition == UNAUTHORIZED
    assert time.time() >= expires
    assert renewed.sender("/queues/open").send(b"m") == ACCEPTED
