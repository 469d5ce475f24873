"""Helpers for tests of external logins: signing keys, a scripted web service, and nodes that use them."""

from __future__ import annotations

import contextlib
import json
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta, timezone
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import ip_address
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import jwt
import pika
import pytest
import requests
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from pika.adapters.blocking_connection import BlockingChannel
from launcher import Config, Node
from programs import warrenctl
from targets import HOST

FULL_ACCESS = "warren.configure:*/* warren.write:*/*/* warren.read:*/*/*"
#: The OAuth 2.0 backend's keys, for the signing key in the file k1.pub.
STATIC_KEY = {"auth.oauth2.resource_server_id": "warren", "auth.oauth2.signing_keys": {"k1": "k1.pub"}}
AUDITED = {"audit.file": "audit.log", "limits.login_failures_per_minute": 0}


class SigningKey:
    """A key pair that issues tokens."""

    def __init__(self, kid: str, algorithm: str = "RS256") -> None:
        self.kid, self.algorithm = kid, algorithm
        generate = {
            "ES256": lambda: ec.generate_private_key(ec.SECP256R1()),
            "ES384": lambda: ec.generate_private_key(ec.SECP384R1()),
            "EdDSA": ed25519.Ed25519PrivateKey.generate,
        }
        self.private = generate.get(algorithm, lambda: rsa.generate_private_key(65537, 2048))()

    def pem(self) -> bytes:
        return self.private.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)

    def jwk(self) -> dict[str, Any]:
        return {**jwt.get_algorithm_by_name(self.algorithm).to_jwk(self.private.public_key(), as_dict=True), "kid": self.kid}

    def token(self, scope: Any = FULL_ACCESS, header: dict[str, Any] | None = None, **claims: Any) -> str:
        """Returns a token for ann. A claim that is None is left out."""
        claims = {"sub": "ann", "aud": "warren", "exp": int(time.time()) + 3600, "scope": scope, **claims}
        claims = {name: value for name, value in claims.items() if value is not None}
        return jwt.encode(claims, self.private, self.algorithm, {"kid": self.kid} if header is None else header)


def server_certificate(directory: Path) -> ssl.SSLContext:
    """Writes certificates/ca.pem and certificates/provider.{pem,key} for the loopback address."""
    warrenctl(None, "cert", "generate", "provider", "--folder", "certificates", "--host", HOST, cwd=directory)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "certificates/provider.pem", directory / "certificates/provider.key")
    return context


def self_signed_certificate(directory: Path) -> ssl.SSLContext:
    """Writes self-signed.{pem,key} for the loopback address. Like `openssl req -x509`, it marks the certificate as a CA."""
    key, name, now = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=provider"), datetime.now(timezone.utc)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(days=1), now + timedelta(days=1))
    builder = builder.add_extension(x509.BasicConstraints(True, None), True).add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address(HOST))]), False)
    (directory / "self-signed.pem").write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    (directory / "self-signed.key").write_bytes(key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "self-signed.pem", directory / "self-signed.key")
    return context


class WebService:
    """An HTTP server on loopback that records its requests. `respond` returns a body, or a status, a body and any headers."""

    def __init__(self, respond: Callable[[str, dict[str, str]], Any], tls: ssl.SSLContext | None = None) -> None:
        self.respond = respond
        self.requests: list[tuple[str, str, dict[str, str]]] = []
        self.authorizations: list[str] = []
        self.origins: list[str | None] = []
        service = self

        class Handler(BaseHTTPRequestHandler):
            def handle_request(self) -> None:
                path, _, query = self.path.partition("?")
                form = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
                parameters = dict(parse_qsl(form or query, keep_blank_values=True))
                service.requests.append((self.command, path, parameters))
                service.authorizations += self.headers.get_all("Authorization", [])
                service.origins.append(self.headers["Origin"])
                result = service.respond(path, parameters)
                status, body, *headers = result if isinstance(result, tuple) else (200, result)
                body = (body if isinstance(body, str) else json.dumps(body)).encode()
                # The node may have given up.
                with contextlib.suppress(OSError):
                    self.send_response(status)
                    self.send_header("Content-Length", str(len(body)))
                    for header in headers:
                        self.send_header(*header)
                    self.end_headers()
                    self.wfile.write(body)

            do_GET = do_POST = handle_request

            def log_message(self, *arguments: Any) -> None:
                pass

        self.server = ThreadingHTTPServer((HOST, 0), Handler)
        self.server.socket.listen(128)
        if tls:
            self.server.socket = tls.wrap_socket(self.server.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://{HOST}:{self.server.server_port}"

    def __enter__(self) -> WebService:
        threading.Thread(target=self.server.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(self, *exception: object) -> None:
        self.server.shutdown()
        self.server.server_close()

    def asked(self, path: str) -> list[dict[str, str]]:
        return [parameters for _, requested, parameters in self.requests if requested == path]


def node_with(directory: Path, config: Config) -> Node:
    """Returns a node with this configuration, an audit log, and no delay after failed logins."""
    return Node(directory, AUDITED | config)


def node_from_file(directory: Path, text: str) -> Node:
    """Like `node_with`, for a file that `warrenctl config from-rabbitmq` has written."""
    (directory / "warren.toml").write_text(text)
    return Node(directory, AUDITED, arguments=["--config", "warren.toml"])


def http_backend(service: WebService, *kinds: str) -> Config:
    """Returns the keys that make a node ask `service` these kinds of question, by default all."""
    return {f"auth.http.{kind}_path": f"{service.url}/{kind}" for kind in kinds or ("user", "vhost", "resource", "topic")}


def logs_in(node: Node, user: str, password: str) -> bool:
    """Returns whether an AMQP client can log in and open the default virtual host."""
    try:
        node.connect(user, password).close()
    except (pika.exceptions.ProbableAuthenticationError, pika.exceptions.ProbableAccessDeniedError):
        return False
    return True


def is_permitted(connection: pika.BlockingConnection, operation: Callable[[BlockingChannel], Any]) -> bool:
    """Runs an operation on a new channel in confirm mode."""
    channel = connection.channel()
    channel.confirm_delivery()
    try:
        operation(channel)
    except pika.exceptions.ChannelClosedByBroker as error:
        assert error.reply_code == 403, error
        return False
    channel.close()
    return True


@contextlib.contextmanager
def closed_with(code: int, text: str) -> Iterator[None]:
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker) as closed:
        yield
    assert closed.value.reply_code == code and text in closed.value.reply_text, closed.value


def with_token(port: int, token: str, path: str, method: str = "GET", body: Any = None) -> requests.Response:
    headers = {"Authorization": f"Bearer {token}"}
    return requests.request(method, f"http://{HOST}:{port}/api/{path}", headers=headers, json=body, timeout=30)


def explain(node: Node, **credentials: str) -> dict[str, Any]:
    return node.api().post("auth", "explain", body=credentials)


def last_details(report: dict[str, Any]) -> str:
    return "\n".join(report["backends"][-1]["details"])


def written_by(node: Node) -> str:
    """Returns the node's log and audit log."""
    return node.log + node.read_log("audit.log")
