"""A client certificate logs in only under the name that RabbitMQ derives from its subject."""

from __future__ import annotations

import ssl
import subprocess
from pathlib import Path

import pika
import pytest

from launcher import Authority, Node
from ports import free_ports
from targets import HOST, eventually


@pytest.mark.parametrize(
    ("login_from", "subject", "name", "other_spelling"),
    [
        ("distinguished_name", "/emailAddress=j@example.com/CN=Jörg", r"CN=J\C3\B6rg,EMAILADDRESS=j@example.com", "CN=Jörg,Email=j@example.com"),
        ("common_name", "/CN=staff/CN=alice", "staff,alice", "alice"),
    ],
)
def test_refused_certificate_logs_its_user_name(tmp_path: Path, login_from: str, subject: str, name: str, other_spelling: str) -> None:
    authority, (port,) = Authority(tmp_path / "certificates"), free_ports(1)
    server, ca = authority.issue("server"), authority.folder / "ca.pem"
    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout client.key -out client.pem -CA ca.pem -CAkey ca.key -utf8"
    subprocess.run(["openssl", *request.split(), "-addext", "basicConstraints=CA:FALSE", "-subj", subject], cwd=authority.folder, check=True, timeout=20)
    context = ssl.create_default_context(cafile=ca)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.load_cert_chain(authority.folder / "client.pem", authority.folder / "client.key")
    parameters = pika.ConnectionParameters(HOST, port, ssl_options=pika.SSLOptions(context, "server"), credentials=pika.credentials.ExternalCredentials())
    tls = {"certificate": f"{server}.pem", "key": f"{server}.key", "ca": ca, "login_from": login_from}

    with Node(tmp_path, {"amqp.tls_listen": f"{HOST}:{port}", "client_tls": tls}) as node:
        api = node.api()

        def add_user(user: str) -> None:
            api.put("users", user, body={"tags": "", "password_hash": ""})
            api.put("permissions", "/", user, body={"configure": ".*", "write": ".*", "read": ".*"})

        add_user(other_spelling)
        with pytest.raises(pika.exceptions.AMQPError):
            pika.BlockingConnection(parameters)
        eventually(lambda: any("not offering EXTERNAL" in line and name in line for line in node.log.splitlines()), 30, "the log names the user")
        add_user(name)
        with pika.BlockingConnection(parameters) as connection:
            assert connection.channel().is_open
