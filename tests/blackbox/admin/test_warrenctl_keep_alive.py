"""How warrenctl reuses its HTTP connections."""

import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from programs import WARRENCTL


class NodeWithoutPreviews(BaseHTTPRequestHandler):
    """Refuses a preview, and closes that connection just as its next request arrives."""

    protocol_version = "HTTP/1.1"

    def respond(self, status):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.methods.append(self.command)
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self):
        self.respond(404)
        self.rfile.readline()
        self.close_connection = True

    def do_PUT(self):
        self.respond(201)


def test_request_after_a_refused_body_uses_a_new_connection():
    with ThreadingHTTPServer(("127.0.0.1", 0), NodeWithoutPreviews) as server:
        server.methods = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        command = [WARRENCTL, "--url", f"http://127.0.0.1:{server.server_port}", "set_policy", "limit", "^q", '{"max-length":5}']
        result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        server.shutdown()
    assert (result.returncode, server.methods) == (0, ["POST", "PUT"]), result.stderr
