"""A small blocking client of the stream protocol that shows tests every frame."""

from __future__ import annotations

import itertools
import socket
import ssl
import struct
import zlib
from collections import defaultdict, deque
from dataclasses import dataclass

(DECLARE_PUBLISHER, PUBLISH, CONFIRM, PUBLISH_ERROR, QUERY_SEQUENCE, DELETE_PUBLISHER, SUBSCRIBE, DELIVER, CREDIT, STORE_OFFSET) = range(1, 11)
(QUERY_OFFSET, UNSUBSCRIBE, CREATE, DELETE, METADATA, METADATA_UPDATE, PEER_PROPERTIES, SASL_HANDSHAKE, AUTHENTICATE, TUNE) = range(11, 21)
(OPEN, CLOSE, HEARTBEAT, ROUTE, PARTITIONS, CONSUMER_UPDATE, VERSIONS, STATS, CREATE_SUPER_STREAM, DELETE_SUPER_STREAM) = range(21, 31)
RESPONSE = 0x8000
OK, NOT_FOUND, EXISTS, LOGIN_REFUSED, VHOST_REFUSED, ACCESS_REFUSED, PRECONDITION_FAILED, NO_OFFSET = 1, 2, 5, 8, 12, 16, 17, 19
FIRST, NEXT = struct.pack(">H", 1), struct.pack(">H", 3)
TIMEOUT_S = 60


def text(value: str) -> bytes:
    return struct.pack(">H", len(value.encode())) + value.encode()


def array(items: list[bytes]) -> bytes:
    return struct.pack(">I", len(items)) + b"".join(items)


def pairs(values: dict[str, str] | None) -> bytes:
    return array([text(key) + text(value) for key, value in (values or {}).items()])


def sized(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


def at_offset(offset: int) -> bytes:
    return struct.pack(">HQ", 4, offset)


def data_section(body: bytes) -> bytes:
    """Returns an AMQP 1.0 message with only a body."""
    return b"\x00\x53\x75\xb0" + sized(body)


def sub_batch(compression: int, records: int, uncompressed: int, data: bytes) -> bytes:
    return struct.pack(">BHI", 0x80 | compression << 4, records, uncompressed) + sized(data)


class Fields:
    """Reads the fields of a frame in order."""

    def __init__(self, data: bytes) -> None:
        self.data, self.position = data, 0

    def take(self, size: int) -> bytes:
        self.position += size
        assert self.position <= len(self.data), "truncated frame"
        return self.data[self.position - size : self.position]

    def number(self, size: int) -> int:
        return int.from_bytes(self.take(size), "big")

    def text(self) -> str:
        return self.take(self.number(2)).decode()

    def texts(self) -> list[str]:
        return [self.text() for _ in range(self.number(4))]

    def pairs(self) -> dict[str, str]:
        return {self.text(): self.text() for _ in range(self.number(4))}


@dataclass
class Entry:
    """A delivered message or sub-entry batch."""

    offset: int
    data: bytes


class Refused(Exception):
    """A step of the handshake failed with the code in `args[0]`."""


class StreamClient:
    """One open connection. Frames that a call does not wait for are kept by key."""

    def __init__(
        self,
        address: tuple[str, int],
        vhost: str = "/",
        user: str = "guest",
        password: str = "guest",
        heartbeat_s: int = 0,
        tls: ssl.SSLContext | None = None,
        mechanism: str = "PLAIN",
        properties: dict[str, str] | None = None,
    ) -> None:
        self.socket = socket.create_connection(address, TIMEOUT_S)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="warren-node")
        self.input = self.socket.makefile("rb")
        self.frames: dict[int, deque[Fields]] = defaultdict(deque)
        self.correlations, self.publishing_ids = itertools.count(1), itertools.count(1)
        try:
            self.server = self._require(PEER_PROPERTIES, pairs({"connection_name": "test", **(properties or {})})).pairs()
            self.mechanisms = self._require(SASL_HANDSHAKE, b"").texts()
            self.authenticate(user, password, mechanism)
            self.send(TUNE, self.wait(TUNE).take(4) + struct.pack(">I", heartbeat_s))
            self.advertised = self._require(OPEN, text(vhost)).pairs()
        except BaseException:
            self.drop()
            raise

    def authenticate(self, user: str, password: str, mechanism: str = "PLAIN") -> None:
        self._require(AUTHENTICATE, text(mechanism) + sized(f"\0{user}\0{password}".encode()))

    def _require(self, key: int, fields: bytes) -> Fields:
        code, response = self.request(key, fields)
        if code != OK:
            raise Refused(code)
        return response

    def drop(self) -> None:
        self.input.close()
        self.socket.close()

    def send(self, key: int, fields: bytes, version: int = 1) -> None:
        self.socket.sendall(sized(struct.pack(">HH", key, version) + fields))

    def wait(self, *keys: int) -> Fields:
        """Returns the next frame with one of the keys. Raises EOFError if the socket closes first."""
        while not (key := next((key for key in keys if self.frames[key]), None)):
            size = self.input.read(4)
            if not size:
                raise EOFError
            frame = Fields(self.input.read(int.from_bytes(size, "big")))
            self.frames[frame.number(2)].append(frame)
            frame.number(2)
        return self.frames[key].popleft()

    def wait_for_end(self) -> None:
        """Reads until the server closes the socket."""
        while self.input.read(65536):
            pass

    def call(self, key: int, fields: bytes) -> Fields:
        correlation = next(self.correlations)
        self.send(key, struct.pack(">I", correlation) + fields)
        response = self.wait(key | RESPONSE)
        assert response.number(4) == correlation
        return response

    def request(self, key: int, fields: bytes) -> tuple[int, Fields]:
        response = self.call(key, fields)
        return response.number(2), response

    def create(self, stream: str, arguments: dict[str, str] | None = None) -> int:
        return self.request(CREATE, text(stream) + pairs(arguments))[0]

    def delete(self, stream: str) -> int:
        return self.request(DELETE, text(stream))[0]

    def create_super_stream(self, name: str, partitions: dict[str, str]) -> int:
        names, keys = (array([text(item) for item in items]) for items in (partitions, partitions.values()))
        return self.request(CREATE_SUPER_STREAM, text(name) + names + keys + pairs(None))[0]

    def declare_publisher(self, stream: str, reference: str = "", publisher: int = 0) -> int:
        return self.request(DECLARE_PUBLISHER, bytes([publisher]) + text(reference) + text(stream))[0]

    def send_entries(self, entries: list[bytes], ids: list[int] | None = None, version: int = 1) -> list[int]:
        """Publishes encoded entries as publisher 0, and returns their publishing ids."""
        ids = ids or [next(self.publishing_ids) for _ in entries]
        self.send(PUBLISH, b"\0" + array([struct.pack(">Q", id) + entry for id, entry in zip(ids, entries)]), version)
        return ids

    def wait_for_confirms(self, ids: list[int]) -> None:
        confirmed = []
        while len(confirmed) < len(ids):
            frame = self.wait(CONFIRM)
            frame.number(1)
            confirmed += [frame.number(8) for _ in range(frame.number(4))]
        assert confirmed == ids

    def publish(self, messages: list[bytes], ids: list[int] | None = None) -> None:
        self.wait_for_confirms(self.send_entries([sized(message) for message in messages], ids))

    def subscribe(self, stream: str, start: bytes = FIRST, properties: dict[str, str] | None = None, credit: int = 1000, id: int = 0) -> int:
        return self.request(SUBSCRIBE, bytes([id]) + text(stream) + start + struct.pack(">H", credit) + pairs(properties))[0]

    def chunk(self) -> list[Entry]:
        frame = self.wait(DELIVER)
        _, magic, _, count, records, _, _, offset, crc, size, _, _ = struct.unpack(">BBBHIqQQIIII", frame.take(49))
        data = Fields(frame.take(size))
        assert (magic, crc) == (0x50, zlib.crc32(data.data))
        entries, end = [], offset + records
        for _ in range(count):
            start = data.position
            if data.data[start] & 0x80:
                _, messages, _, length = struct.unpack(">BHII", data.take(11))
                data.take(length)
                entries.append(Entry(offset, data.data[start : data.position]))
            else:
                messages = 1
                entries.append(Entry(offset, data.take(data.number(4))))
            offset += messages
        assert (offset, data.position) == (end, size)
        return entries

    def entries(self, count: int) -> list[Entry]:
        entries: list[Entry] = []
        while len(entries) < count:
            entries += self.chunk()
        return entries

    def store_offset(self, stream: str, name: str, offset: int) -> None:
        self.send(STORE_OFFSET, text(name) + text(stream) + struct.pack(">Q", offset))

    def query(self, key: int, stream: str, name: str) -> tuple[int, int]:
        code, response = self.request(key, text(name) + text(stream))
        return code, response.number(8)

    def consumer_update(self) -> tuple[bytes, bool]:
        """Returns the correlation id of the next ConsumerUpdate, and whether it activates."""
        frame = self.wait(CONSUMER_UPDATE)
        return frame.take(4), frame.take(2)[1] == 1

    def answer_update(self, correlation: bytes, start: bytes = FIRST) -> None:
        self.send(CONSUMER_UPDATE | RESPONSE, correlation + struct.pack(">H", OK) + start)

    def has_received(self, key: int, stream: str) -> bool:
        """Returns whether a frame has arrived before the response to a query of the stream's leader."""
        self.request(STATS, text(stream))
        return bool(self.frames[key])
