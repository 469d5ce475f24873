"""A collector that takes OTLP over HTTP on loopback, and decodes the spans itself."""

from __future__ import annotations

import http.server
import ssl
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from targets import HOST, eventually

INTERNAL, SERVER = 1, 2
#: The status code of a failed span.
ERROR = 2


def fields(data: bytes) -> Iterator[tuple[int, Any]]:
    """The fields of a protobuf message: numbers as such, the rest as bytes."""
    at = 0

    def number() -> int:
        nonlocal at
        value = shift = 0
        while True:
            octet = data[at]
            at += 1
            value |= (octet & 127) << shift
            shift += 7
            if octet < 128:
                return value

    while at < len(data):
        key = number()
        kind = key & 7
        if kind == 0:
            yield key >> 3, number()
            continue
        size = {1: 8, 5: 4}.get(kind) or number()
        yield key >> 3, data[at:at + size]
        at += size


def one(data: bytes, field: int) -> Any:
    return next((value for number, value in fields(data) if number == field), b"")


def every(data: bytes, field: int) -> list[Any]:
    return [value for number, value in fields(data) if number == field]


def attributes(data: bytes, field: int) -> dict[str, Any]:
    """Decodes a list of KeyValue."""
    return {one(pair, 1).decode(): any_value(one(pair, 2)) for pair in every(data, field)}


def any_value(data: bytes) -> Any:
    ((number, value),) = fields(data)
    if number == 5:
        return [any_value(element) for element in every(value, 1)]
    return value.decode() if number == 1 else value


class Collector:
    """Takes what is posted to it, as the OpenTelemetry protocol says."""

    def __init__(self, port: int = 0, status: int = 200, certificate: Path | None = None) -> None:
        self.requests: list[tuple[str, str]] = []
        self.spans: list[dict[str, Any]] = []
        #: The time and the body of each request.
        self.posts: list[tuple[float, bytes]] = []
        #: The parts of each response.
        self.status, self.headers, self.body = status, {}, b""
        collector = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                body = self.rfile.read(int(self.headers["Content-Length"]))
                collector.requests.append((self.path, self.headers["Content-Type"]))
                status, headers, response = collector.status, collector.headers, collector.body
                collector.posts.append((time.monotonic(), body))
                if status == 200:
                    collector.take(body)
                self.send_response(status)
                for name, value in {"Content-Length": str(len(response)), **headers}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response)

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer((HOST, port), Handler)
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate.with_suffix(".pem"), certificate.with_suffix(".key"))
            self.server.socket = context.wrap_socket(self.server.socket, server_side=True)
        self.port = self.server.server_address[1]
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def __enter__(self) -> Collector:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def config(self) -> dict[str, Any]:
        return {"tracing.otlp_endpoint": f"http://{HOST}:{self.port}"}

    def take(self, body: bytes) -> None:
        for of_resource in every(body, 1):
            resource = attributes(one(of_resource, 1), 1)
            for scope in every(of_resource, 2):
                for span in every(scope, 2):
                    begun, ended = (int.from_bytes(one(span, field), "little") for field in (7, 8))
                    self.spans.append({
                        "trace": one(span, 1), "id": one(span, 2), "parent": one(span, 4), "name": one(span, 5).decode(), "seconds": (ended - begun) / 1e9,
                        "state": one(span, 3).decode(), "kind": one(span, 6), "status": one(one(span, 15), 3) or 0,
                        "begun": begun / 1e9, "resource": resource, **attributes(span, 9),
                    })

    def find(self, name: str, **wanted: Any) -> dict[str, Any]:
        def found():
            return next((s for s in list(self.spans) if s["name"] == name and all(s.get(key.replace("__", ".")) == value for key, value in wanted.items())), None)

        return eventually(found, 10, f"a span {name} with {wanted}")

    def close(self) -> None:
        self.server.shutdown()
        self.server.server_close()
