"""Clients that send `vhost:NAME` as the TLS server name connect, and their handshake is still authenticated."""

import base64
import contextlib
import shutil
import signal
import socket
import ssl
import subprocess
from pathlib import Path

import pytest
from proton import Message, SSLDomain
from proton.utils import BlockingConnection

from amqp10_client import AMQP_HEADER, SASL_HEADER, Client
from launcher import TIMEOUT_S, Cluster, listen, logged
from own import Authority
from targets import HOST

NAME = "vhost:shop"
#: The extension type that hides the name from the TLS library.
PRIVATE_TYPE = b"\xff\x57"
ALERT = b"\x15"
#: The DER bytes before the 32-byte secret of an elliptic curve key.
EC_SECRET_PREFIX = b"\2\1\1\4\x20"


def install(node, certificate):
    for suffix in ("pem", "key"):
        shutil.copyfile(f"{certificate}.{suffix}", node.folder / f"server.{suffix}")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("names"), 1, {"client_tls.login_from": "common_name", "client_tls.verify": "required"}, shards=1)
    (node,) = cluster.nodes
    node.amqps, node.authority, node.guest = listen(node, "amqp.tls_listen"), cluster.authority, cluster.authority.issue("guest")
    install(node, node.authority.issue("server"))
    node.config |= {"client_tls.certificate": node.folder / "server.pem", "client_tls.key": node.folder / "server.key", "client_tls.ca": node.config["tls.ca"]}
    with cluster:
        node.api().put("vhosts", "shop")
        node.api().put("permissions", "shop", "guest", body={"configure": ".*", "write": ".*", "read": ".*"})
        yield node


@pytest.fixture(params=["TLSv1_2", "TLSv1_3"])
def anonymous(request, node):
    context = ssl.create_default_context(cafile=node.config["tls.ca"])
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.check_hostname = False
    context.minimum_version = context.maximum_version = ssl.TLSVersion[request.param]
    return context


@pytest.fixture
def context(node, anonymous):
    anonymous.load_cert_chain(f"{node.guest}.pem", f"{node.guest}.key")
    return anonymous


def exchange_headers(node, context, name=NAME, change_hello=bytes, session=None):
    """Exchanges protocol headers over TLS. The first record passes through `change_hello`."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = context.wrap_bio(incoming, outgoing, server_hostname=name, session=session)

    def complete(operation):
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                return operation()
            sock.sendall(outgoing.read())
            if not incoming.write(sock.recv(65536)):
                incoming.write_eof()

    with socket.create_connection((HOST, node.amqps), TIMEOUT_S) as sock:
        with contextlib.suppress(ssl.SSLWantReadError):
            tls.do_handshake()
        sock.sendall(change_hello(outgoing.read()))
        complete(lambda: tls.write(SASL_HEADER))
        assert complete(tls.read).startswith(SASL_HEADER)
    return tls


def one_byte_records(payload):
    return b"".join(b"\x16\3\1\0\1" + bytes([byte]) for byte in payload)


def test_proton_reaches_its_virtual_host(node):
    domain = SSLDomain(SSLDomain.MODE_CLIENT)
    domain.set_trusted_ca_db(str(node.config["tls.ca"]))
    domain.set_credentials(f"{node.guest}.pem", f"{node.guest}.key", None)
    domain.set_peer_authentication(SSLDomain.VERIFY_PEER)
    connection = BlockingConnection(f"amqps://{HOST}:{node.amqps}", timeout=30, ssl_domain=domain, virtual_host=NAME, allowed_mechs="EXTERNAL")
    connection.create_sender("orders").send(Message("order"))
    assert connection.create_receiver("orders").receive().body == "order"
    assert [queue["name"] for queue in node.api().get("queues", "shop")] == ["orders"]
    connection.close()


@pytest.mark.parametrize("name", ["vhost:/", "vhost:a b%2F-"])
def test_certificate_logs_in(node, context, name):
    with Client((HOST, node.amqps), tls=context, server_hostname=name, mechanism="EXTERNAL") as client:
        assert client.session()


def test_missing_or_foreign_certificate_is_refused(node, anonymous, tmp_path):
    with pytest.raises(ssl.SSLError, match="certificate required"):
        exchange_headers(node, anonymous)
    foreign = Authority(tmp_path / "ca", "Another CA").issue("guest")
    anonymous.load_cert_chain(f"{foreign}.pem", f"{foreign}.key")
    with pytest.raises(ssl.SSLError, match="unknown ca"):
        exchange_headers(node, anonymous)


def test_certificate_without_its_key_is_refused(node, anonymous, tmp_path):
    certificate, key = tmp_path / "guest.pem", tmp_path / "guest.key"
    command = ["openssl", "req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key, "-out", certificate]
    command += ["-subj", "/CN=guest", "-addext", "basicConstraints=CA:FALSE", "-CA", "ca.pem", "-CAkey", "ca.key"]
    subprocess.run(command, cwd=node.authority.folder, check=True, capture_output=True, timeout=TIMEOUT_S)
    anonymous.load_cert_chain(certificate, key)
    exchange_headers(node, anonymous)

    # OpenSSL compares only the public half of such a key with the certificate, so it signs with a wrong secret.
    begin, *lines, end = key.read_text().splitlines()
    damaged = bytearray(base64.b64decode("".join(lines)))
    damaged[damaged.index(EC_SECRET_PREFIX) + len(EC_SECRET_PREFIX) + 31] ^= 1
    key.write_text(f"{begin}\n{base64.encodebytes(damaged).decode()}{end}\n")
    anonymous.load_cert_chain(certificate, key)
    with pytest.raises(ssl.SSLError, match="decrypt error"):
        exchange_headers(node, anonymous)


def test_session_is_resumed(node, context):
    first = exchange_headers(node, context)
    assert exchange_headers(node, context, session=first.session).session_reused


@pytest.mark.parametrize("name", [NAME, "localhost"])
def test_retried_hello_connects_and_resumes(node, tmp_path, name):
    # Python cannot order its groups. The first key share is for P-521, which the node lacks.
    command = ["openssl", "s_client", "-connect", f"{HOST}:{node.amqps}", "-servername", name, "-groups", "P-521:X25519", "-msg", "-ign_eof"]
    command += ["-cert", f"{node.guest}.pem", "-key", f"{node.guest}.key"]
    for option, outcome in (("-sess_out", b"New, TLSv1.3"), ("-sess_in", b"Reused, TLSv1.3")):
        output = subprocess.run([*command, option, tmp_path / "session"], input=AMQP_HEADER, capture_output=True, timeout=TIMEOUT_S).stdout
        assert (output.count(b"ClientHello"), outcome in output, SASL_HEADER in output) == (2, True, True)


@pytest.mark.parametrize("name", [NAME, "localhost"])
def test_fragmented_hello_connects(node, context, name):
    exchange_headers(node, context, name, lambda record: one_byte_records(record[5:]))


def test_hello_changed_in_transit_fails(node, context):
    def change_type(record):
        offset = record.index(NAME.encode()) - 9
        assert record[offset : offset + 2] == b"\0\0"
        return record[:offset] + PRIVATE_TYPE + record[offset + 2 :]

    for change in (change_type, lambda record: record.replace(b"vhost:shop", b"vhost:shoe")):
        with pytest.raises(ssl.SSLError, match=r"bad record mac|decrypt error"):
            exchange_headers(node, context, change_hello=change)


BAD_HELLOS = {
    "not TLS": b"\r\n",
    "unknown version": b"\x16\x09\x09\1\0",
    "empty record": b"\x16\3\1\0\0",
    "large record": b"\x16\3\1\xff\xff",
    "large message": one_byte_records(b"\1\xff\xff\xff"),
    "too many records": one_byte_records(b"\1\0\xf0\0" + bytes(11_000)),
}


@pytest.mark.parametrize("case", BAD_HELLOS)
def test_bad_hello_is_refused_without_waiting(node, case):
    with socket.create_connection((HOST, node.amqps), TIMEOUT_S) as sock:
        port = sock.getsockname()[1]
        with contextlib.suppress(ConnectionError):
            sock.sendall(BAD_HELLOS[case])
            assert sock.recv(1) in (ALERT, b"")
    assert "timed out" not in logged(node, "TLS handshake failed", f":{port}")


@pytest.mark.parametrize("anonymous", ["TLSv1_3"], indirect=True)
def test_reloaded_certificate_is_served(node, context):
    renewed = node.authority.issue("renewed")
    install(node, renewed)
    node.process.send_signal(signal.SIGHUP)
    logged(node, "reloaded client TLS certificates")
    assert exchange_headers(node, context).getpeercert(True) == ssl.PEM_cert_to_DER_cert(Path(f"{renewed}.pem").read_text())
