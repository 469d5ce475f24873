"""A DNS server on 127.0.0.1:53 for A and SRV records, to run in a private network namespace.

Usage: name_server.py ZONE. The JSON file maps each name to an IPv4 address or to a list of
`host:port` targets, and is read for each query. As on real servers, a datagram that would exceed
512 bytes is truncated, so that the client repeats its query over TCP.
"""

from __future__ import annotations

import json
import socket
import socketserver
import struct
import sys
import threading
from pathlib import Path

A, SRV = 1, 33
RESPONSE, TRUNCATED, NO_SUCH_NAME = 0x8580, 0x0200, 3
#: A compression pointer to the name in the question.
QUESTION_NAME = b"\xc0\x0c"


def respond(query: bytes, bytes_max: int) -> bytes:
    labels, at = [], 12
    while length := query[at]:
        labels.append(query[at + 1 : at + 1 + length].decode().lower())
        at += 1 + length
    question, kind = query[12 : at + 5], int.from_bytes(query[at + 1 : at + 3])
    entry = json.loads(Path(sys.argv[1]).read_text()).get(".".join(labels))
    records = []
    if kind == A and isinstance(entry, str):
        records = [socket.inet_aton(entry)]
    elif kind == SRV and isinstance(entry, list):
        records = [service_record(target) for target in entry]
    answers = b"".join(QUESTION_NAME + struct.pack("!HHIH", kind, 1, 1, len(record)) + record for record in records)
    flags = RESPONSE | (0 if entry else NO_SUCH_NAME)
    if 12 + len(question) + len(answers) > bytes_max:
        flags, records, answers = flags | TRUNCATED, [], b""
    return query[:2] + struct.pack("!5H", flags, 1, len(records), 0, 0) + question + answers


def service_record(target: str) -> bytes:
    host, port = target.split(":")
    name = b"".join(bytes([len(label)]) + label.encode() for label in [*host.split("."), ""])
    return struct.pack("!3H", 0, 100, int(port)) + name


class Datagrams(socketserver.DatagramRequestHandler):
    def handle(self) -> None:
        self.wfile.write(respond(self.rfile.read(), 512))


class Streams(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        response = respond(self.rfile.read(int.from_bytes(self.rfile.read(2))), 0xFFFF)
        self.wfile.write(len(response).to_bytes(2) + response)


if __name__ == "__main__":
    address = ("127.0.0.1", 53)
    threading.Thread(target=socketserver.TCPServer(address, Streams).serve_forever).start()
    socketserver.UDPServer(address, Datagrams).serve_forever()
