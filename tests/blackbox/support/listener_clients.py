"""Minimal MQTT and STOMP clients that behave alike on every kind of listener."""

from __future__ import annotations

import socket
import ssl
from typing import Any

import websocket

from targets import HOST

SECTIONS = ["mqtt", "stomp", "web_mqtt", "web_stomp"]
TIMEOUT_S = 30
CONNACK = b"\x20\x02\x00\x00"


def mqtt_string(text: str) -> bytes:
    return len(text.encode()).to_bytes(2) + text.encode()


def mqtt_packet(first: int, body: bytes) -> bytes:
    assert len(body) < 128
    return bytes([first, len(body)]) + body


def mqtt_connect(client_id: str, user: str | None = "guest", clean: bool = True, password: str = "") -> bytes:
    """Returns a CONNECT of MQTT 3.1.1. By default, the password equals the user."""
    flags, login = (0xC0, mqtt_string(user) + mqtt_string(password or user)) if user else (0, b"")
    return mqtt_packet(0x10, mqtt_string("MQTT") + bytes([4, flags | 2 * clean, 0, 0]) + mqtt_string(client_id) + login)


def stomp_connect(user: str | None = "guest", password: str = "") -> bytes:
    login = f"login:{user}\npasscode:{password or user}\n" if user else ""
    return f"CONNECT\naccept-version:1.2\n{login}\n\0".encode()


class Client:
    """A connection to the listener of a configuration section. `prefix` precedes all other bytes."""

    def __init__(self, section: str, port: int, *, host: str = HOST, tls: ssl.SSLContext | None = None, prefix: bytes = b"", path: str = "/ws", **options: Any) -> None:
        self.is_mqtt, self.web, self.input = section.endswith("mqtt"), None, b""
        self.socket = socket.create_connection((host, port), TIMEOUT_S)
        try:
            self.socket.sendall(prefix)
            if tls:
                self.socket = tls.wrap_socket(self.socket, server_hostname="warren-node")
            self.name = f"{HOST}:{self.socket.getsockname()[1]} -> {host}:{port}"
            if section.startswith("web"):
                options = {"subprotocols": ["mqtt" if self.is_mqtt else "v12.stomp"], "suppress_origin": "origin" not in options, **options}
                self.web = websocket.create_connection(f"ws://{host}:{port}{path}", TIMEOUT_S, socket=self.socket, **options)
        except BaseException:
            self.socket.close()
            raise

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *exception: object) -> None:
        self.socket.close()

    def send(self, data: bytes) -> None:
        (self.web.send_binary if self.web else self.socket.sendall)(data)

    def receive(self) -> bytes:
        """Returns the next packet of less than 128 bytes, or the next frame without NUL in its body."""
        while True:
            end = (2 + self.input[1] if self.input[1:] else 0) if self.is_mqtt else self.input.find(0) + 1
            if 0 < end <= len(self.input):
                packet, self.input = self.input[:end], self.input[end:]
                return packet if self.is_mqtt else packet.lstrip(b"\n")
            opcode, data = self.web.recv_data() if self.web else (None, self.socket.recv(65536))
            if not data or opcode == websocket.ABNF.OPCODE_CLOSE:
                raise EOFError(data)
            self.input += data

    def log_in(self, client_id: str = "client", user: str | None = "guest", password: str = "") -> Client:
        self.send(mqtt_connect(client_id, user, password=password) if self.is_mqtt else stomp_connect(user, password))
        response = self.receive()
        assert response.startswith(CONNACK if self.is_mqtt else b"CONNECTED\n"), response
        return self

    def subscribe(self, topic: str, qos: int = 0) -> None:
        if self.is_mqtt:
            self.send(mqtt_packet(0x82, b"\0\1" + mqtt_string(topic) + bytes([qos])))
            assert self.receive() == b"\x90\3\0\1" + bytes([qos])
        else:
            self.send(f"SUBSCRIBE\nid:1\ndestination:/topic/{topic}\ndurable:true\nauto-delete:false\nreceipt:1\n\n\0".encode())
            assert self.receive().startswith(b"RECEIPT\n")

    def publish(self, topic: str, body: bytes) -> None:
        self.send(mqtt_packet(0x30, mqtt_string(topic) + body) if self.is_mqtt else f"SEND\ndestination:/topic/{topic}\n\n".encode() + body + b"\0")
