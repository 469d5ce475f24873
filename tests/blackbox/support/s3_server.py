"""An S3 server on loopback, and a proxy that answers some of its requests."""

from __future__ import annotations

import contextlib
import http.client
import os
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from followers import Repository, new_key
from launcher import TIMEOUT_S
from ports import free_ports
from programs import isolated
from targets import HOST, eventually

PACKAGE = "rclone-1.73.3"
#: The bucket and the credentials in the manual.
BUCKET, ACCESS_KEY, SECRET_KEY = "acme", "EXAMPLEKEY", "example-secret"


class S3Server:
    """`rclone serve s3` with one bucket. As a context manager, it runs. `tls` is a certificate's path without a suffix."""

    def __init__(self, folder: Path, tls: Path | None = None) -> None:
        self.program = Path(os.environ.get("WARREN_PACKAGES", "")) / PACKAGE / "bin/rclone"
        if not self.program.is_file():
            pytest.skip("rclone is not installed: `cargo xtask test scenarios` does that where it finds micromamba")
        self.folder, self.bucket, (self.port,) = folder, folder / "buckets" / BUCKET, free_ports(1)
        self.bucket.mkdir(parents=True)
        self.key = new_key(folder / "backup.key")
        self.options = ["--cert", f"{tls}.pem", "--key", f"{tls}.key"] if tls else []
        self.endpoint = f"https://localhost:{self.port}" if tls else f"http://{HOST}:{self.port}"

    def __enter__(self) -> S3Server:
        self.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self.stop()

    def start(self) -> None:
        command = [self.program, "serve", "s3", self.bucket.parent, "--addr", f"{HOST}:{self.port}", "--auth-key", f"{ACCESS_KEY},{SECRET_KEY}"]
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen([*command, *self.options], env=isolated({"HOME": str(self.folder)}), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        eventually(lambda: not socket.create_connection((HOST, self.port)).close(), TIMEOUT_S, "the S3 server listens")

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()

    def repository(self, prefix: str = "warren", **variables: str) -> Repository:
        """Returns an encrypted destination. `variables` replace its settings."""
        environment = {"AWS_ENDPOINT_URL": self.endpoint, "AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY, "WARREN_BACKUP_KEY_FILE": str(self.key)}
        return Repository(self.bucket / prefix, f"s3://{BUCKET}/{prefix}", environment | variables)

    @contextlib.contextmanager
    def proxy(self, answer: Callable[[str, str], int | None]) -> Iterator[str]:
        """Yields an endpoint that answers a method and a path with the status from `answer`, and otherwise forwards the request.

        Its errors quote the request, and redirect to this server.
        """
        server = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                request = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                status, body = answer(self.command, self.path), f"<Error><Code>Injected</Code><Message>{self.path}</Message></Error>".encode()
                if not status:
                    with contextlib.closing(http.client.HTTPConnection(HOST, server.port, timeout=TIMEOUT_S)) as upstream:
                        upstream.request(self.command, self.path, request, dict(self.headers))
                        response = upstream.getresponse()
                        status, body = response.status, response.read()
                self.send_response_only(status)
                for name, value in {"Content-Length": len(body), "Connection": "close", "Location": server.endpoint + self.path}.items():
                    self.send_header(name, str(value))
                self.end_headers()
                self.wfile.write(body)

            do_PUT = do_DELETE = do_GET

        with ThreadingHTTPServer((HOST, 0), Handler) as proxy:
            threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
            try:
                yield f"http://{HOST}:{proxy.server_port}"
            finally:
                proxy.shutdown()
