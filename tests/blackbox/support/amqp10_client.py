"""A blocking AMQP 1.0 client that exposes every frame, and can send invalid ones.

    with Client(address) as client:
        session = client.session()
        assert session.sender("/queues/q").send(b"body") == ACCEPTED
        session.receiver("/queues/q", credit=1).receive().accept()

The client reads only during a call. A wait raises `Detached`, `Ended` or `Closed` if its link, session
or connection ends. The test fails if the broker exceeds a link's credit, a window or the frame size.
"""

from __future__ import annotations

import itertools
import select
import socket
import ssl
import struct
import time
from collections.abc import Callable, Iterable
from functools import cached_property
from typing import Any, Self

import wire
from amqp10_types import ACCEPTED, Composite, Message, Raw, bare_part, composite, decode, encode

AMQP_HEADER, SASL_HEADER = b"AMQP\0\1\0\0", b"AMQP\3\1\0\0"
UINT_MAX = 2**32 - 1
#: The values of `role`, `snd_settle_mode` and `rcv_settle_mode`.
SENDER, RECEIVER = False, True
UNSETTLED, SETTLED, MIXED = 0, 1, 2
FIRST, SECOND = 0, 1
#: An upper bound for a transfer frame without its payload.
TRANSFER_OVERHEAD = 128
WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class LoginRefused(Exception):
    def __init__(self, code: int) -> None:
        super().__init__(f"SASL outcome {code}")
        self.code = code


class Terminated(Exception):
    """The broker has ended an endpoint. `frame` is None if the socket closed without one."""

    def __init__(self, frame: Composite | None) -> None:
        error = (frame and frame.error) or composite("error")
        self.frame, self.condition, self.description, self.info = frame, error.condition, error.description, error.info
        super().__init__(f"{self.condition}: {self.description}" if frame else "the socket was closed")


class Closed(Terminated):
    """The end of a connection."""


class Ended(Terminated):
    """The end of a session."""


class Detached(Terminated):
    """The end of a link. `attach` is the broker's attach frame."""

    attach: Composite | None = None


def frame(body: Any, channel: int = 0, payload: bytes = b"", is_sasl: bool = False) -> bytes:
    data = encode(body) + payload
    return struct.pack(">IBBH", 8 + len(data), 2, is_sasl, channel) + data


def ahead(serial: int, other: int) -> int:
    """Returns the signed distance between two serial numbers."""
    return (serial - other + 2**31) % 2**32 - 2**31


class Endpoint:
    """A connection, session or link."""

    client: Client
    parent: Endpoint | None = None
    #: The broker's open, begin or attach frame.
    remote: Composite | None = None
    terminated: Terminated | None = None
    has_sent_end = False

    def wait(self, predicate: Callable[[], Any], timeout: float | None = None) -> Any:
        """Reads frames until the predicate's result is true, and returns that result."""
        deadline = time.monotonic() + (timeout or self.client.timeout)
        while not (result := predicate()):
            self.check()
            if not self.client.step(deadline):
                raise TimeoutError("the broker did not send the expected frame")
        return result

    def check(self) -> None:
        if self.terminated:
            raise self.terminated
        if self.parent:
            self.parent.check()


class Client(Endpoint):
    """A connection. Further keyword arguments are fields of its open frame."""

    def __init__(
        self,
        address: tuple[str, int],
        user: str = "guest",
        password: str = "guest",
        vhost: str = "/",
        *,
        mechanism: str = "PLAIN",
        tls: ssl.SSLContext | None = None,
        server_hostname: str | None = None,
        handshake: bool = True,
        timeout: float = 30,
        **fields: Any,
    ) -> None:
        self.client, self.timeout, self.vhost = self, timeout, vhost
        self.sock = socket.create_connection(address, timeout)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.sock = tls.wrap_socket(self.sock, server_hostname=server_hostname or address[0])
        self.sock.setblocking(False)
        self.input, self.eof, self.heartbeats, self.max_frame_size = bytearray(), False, 0, UINT_MAX
        #: The protocol headers and SASL frames that the broker has sent.
        self.headers: list[bytes] = []
        self.sasl: dict[str, Composite] = {}
        #: The kinds of the broker's frames, in order.
        self.frame_kinds: list[str] = []
        self.sessions: dict[int, Session] = {}
        try:
            if handshake:
                self.login(user, password, mechanism)
                self.open(**fields)
        except BaseException:
            self.drop()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.drop()

    def login(self, user: str = "guest", password: str = "guest", mechanism: str = "PLAIN") -> None:
        self.write(SASL_HEADER)
        self.mechanisms = self.wait(lambda: self.sasl.get("sasl_mechanisms")).mechanisms
        responses = {"PLAIN": f"\0{user}\0{password}".encode(), "AMQPLAIN": wire.table({"LOGIN": user, "PASSWORD": password})[4:]}
        self.send(composite("sasl_init", mechanism=mechanism, initial_response=responses.get(mechanism, b"")))
        if code := self.wait(lambda: self.sasl.get("sasl_outcome")).code:
            raise LoginRefused(code)

    def open(self, **fields: Any) -> None:
        """Exchanges open frames. A refusal follows the broker's frame, so the next wait raises it."""
        self.max_frame_size = fields.get("max_frame_size") or UINT_MAX
        defaults = {"container_id": "test", "hostname": f"vhost:{self.vhost}", "properties": {"platform": "Python"}}
        self.write(AMQP_HEADER + frame(composite("open", **defaults | fields)))
        self.wait(lambda: self.remote)

    def session(self, channel: int | None = None, **fields: Any) -> Session:
        return Session(self, _unused(self.sessions) if channel is None else channel, fields)

    def close(self, **fields: Any) -> Closed:
        self.has_sent_end = True
        self.send(composite("close", **fields))
        with self:
            return self.wait_closed()

    def wait_closed(self, timeout: float | None = None) -> Closed:
        return self.wait(lambda: self.terminated, timeout)

    def drop(self) -> None:
        """Closes the socket without a frame."""
        self.eof = True
        self.sock.close()

    def send(self, body: Composite, channel: int = 0, payload: bytes = b"") -> None:
        self.write(frame(body, channel, payload, body.kind.startswith("sasl")))

    def write(self, data: bytes) -> None:
        """Sends bytes. If the broker has closed the socket, the next wait reports that."""
        rest, deadline = memoryview(data), time.monotonic() + self.timeout
        while rest and not self.eof:
            try:
                rest = rest[self.sock.send(rest[: 1 << 16]) :]
            except WOULD_BLOCK:
                if not self._receive() and not self._select(select.POLLIN | select.POLLOUT, deadline):
                    raise TimeoutError("the broker does not read") from None
            except OSError:
                return

    def poll(self, seconds: float = 0) -> None:
        """Handles the frames that arrive within this time."""
        deadline = time.monotonic() + seconds
        while not self.terminated and self.step(deadline):
            pass

    def step(self, deadline: float) -> bool:
        """Handles one header or frame. Returns False if none arrives before the deadline."""
        while not self._handle_input():
            if self.eof:
                self.terminated = self.terminated or Closed(None)
                break
            if not self._receive() and not self._select(select.POLLIN, deadline):
                return False
        return True

    def _select(self, events: int, deadline: float) -> bool:
        poller = select.poll()
        poller.register(self.sock, events)
        return bool(poller.poll(max(0, deadline - time.monotonic()) * 1000))

    def _receive(self) -> bool:
        try:
            data = self.sock.recv(1 << 16)
        except WOULD_BLOCK:
            return False
        except OSError:
            data = b""
        self.input += data
        self.eof = not data
        return True

    def _handle_input(self) -> bool:
        is_header = self.input.startswith(b"AMQP")
        size = 8 if is_header else int.from_bytes(self.input[:4])
        if len(self.input) < max(size, 8):
            return False
        assert 8 <= size <= max(self.max_frame_size, 512), f"the broker sent a frame of {size} bytes"
        data = bytes(self.input[:size])
        del self.input[:size]
        if is_header:
            self.headers.append(data)
        elif body := data[4 * data[4] :]:
            self._handle(int.from_bytes(data[6:8]), *decode(body))
        else:
            self.heartbeats += 1
        return True

    def _handle(self, channel: int, body: Composite, payload: bytes) -> None:
        self.frame_kinds.append(body.kind)
        if body.kind.startswith("sasl"):
            self.sasl[body.kind] = body
        elif body.kind == "open":
            self.remote = body
        elif body.kind == "close":
            self.terminated = Closed(body)
            if not self.has_sent_end:
                self.send(composite("close"))
        else:
            self.sessions[channel].handle_frame(body, payload)


class Session(Endpoint):
    def __init__(self, client: Client, channel: int, fields: dict[str, Any]) -> None:
        self.client, self.parent, self.channel = client, client, channel
        begin = composite("begin", **{"next_outgoing_id": 0, "incoming_window": 2**31 - 1, "outgoing_window": UINT_MAX} | fields)
        self.next_outgoing_id = self.next_delivery_id = begin.next_outgoing_id
        self.incoming_window, self.next_incoming_id, self.remote_window = begin.incoming_window, 0, 0
        self.links: dict[int, Link] = {}
        #: The broker's flow frames without a handle, and its dispositions.
        self.flows: list[Composite] = []
        self.dispositions: list[Composite] = []
        #: The outcomes of sent messages, by delivery id.
        self.outcomes: dict[int, Composite] = {}
        client.sessions[channel] = self
        self.send(begin)
        self.wait(lambda: self.remote)

    def sender(self, address: str | None, settled: bool = False, target: dict | Composite | None = None, **fields: Any) -> Sender:
        target = target if isinstance(target, Composite) else composite("target", address=address, **target or {})
        defaults = {"role": SENDER, "snd_settle_mode": int(settled), "source": composite("source"), "target": target, "initial_delivery_count": 0}
        return Sender(self, defaults | fields).attached()

    def receiver(self, address: str | None, credit: int = 0, settled: bool = False, source: dict | None = None, **fields: Any) -> Receiver:
        terminus = composite("source", address=address, **source or {})
        link = Receiver(self, {"role": RECEIVER, "snd_settle_mode": int(settled), "source": terminus, "target": composite("target")} | fields).attached()
        if credit:
            link.flow(credit)
        return link

    def management(self) -> Management:
        return Management(self)

    def send(self, body: Composite, payload: bytes = b"") -> None:
        self.client.send(body, self.channel, payload)

    def flow(self, **fields: Any) -> None:
        self.incoming_window = fields.get("incoming_window", self.incoming_window)
        state = {name: getattr(self, name) for name in ("next_incoming_id", "incoming_window", "next_outgoing_id")}
        self.send(composite("flow", **state | {"outgoing_window": UINT_MAX} | fields))

    def sync(self) -> Composite:
        """Asks for the session's state, and returns the next flow frame."""
        seen = len(self.flows)
        self.flow(echo=True)
        return self.wait(lambda: self.flows[seen:])[0]

    def settle(self, first: int, last: int | None, state: Composite | None, settled: bool = True) -> None:
        self.send(composite("disposition", role=RECEIVER, first=first, last=last, settled=settled, state=state))

    def end(self, **fields: Any) -> Ended:
        self.has_sent_end = True
        self.send(composite("end", **fields))
        return self.wait_ended()

    def wait_ended(self) -> Ended:
        return self.wait(lambda: self.terminated)

    def handle_frame(self, body: Composite, payload: bytes) -> None:
        match body.kind:
            case "begin":
                self.remote, self.next_incoming_id, self.remote_window = body, body.next_outgoing_id, body.incoming_window
            case "flow":
                self.remote_window = body.incoming_window - ahead(self.next_outgoing_id, body.next_incoming_id)
                if body.handle is None:
                    self.flows.append(body)
            case "transfer":
                assert self.incoming_window > 0, "the broker exceeded the session's window"
                self.next_incoming_id, self.incoming_window = (self.next_incoming_id + 1) & UINT_MAX, self.incoming_window - 1
            case "disposition":
                self.dispositions.append(body)
                if body.role == RECEIVER:
                    count = 1 if body.last is None else ahead(body.last, body.first) + 1
                    self.outcomes |= {(body.first + n) & UINT_MAX: body.state for n in range(count)}
            case "end":
                self.terminated = Ended(body)
                del self.client.sessions[self.channel]
                if not self.has_sent_end:
                    self.send(composite("end"))
        if "handle" in body.fields:
            self.links[body.handle].handle_frame(body, payload)


class Link(Endpoint):
    def __init__(self, session: Session, fields: dict[str, Any]) -> None:
        self.client, self.parent, self.session = session.client, session, session
        self.handle = fields.get("handle", _unused(session.links))
        self.local = composite("attach", **{"name": f"link-{session.channel}-{self.handle}", "handle": self.handle} | fields)
        self.delivery_count, self.credit = self.local.initial_delivery_count or 0, 0
        self.flows: list[Composite] = []
        session.links[self.handle] = self
        session.send(self.local)

    def attached(self) -> Self:
        """Waits for the broker's attach frame, and raises `Detached` if it is a refusal."""
        self.wait(lambda: self.remote and (self.remote.source if self.local.role == RECEIVER else self.remote.target))
        return self

    def flow(self, credit: int, **fields: Any) -> None:
        self.credit = credit
        self.session.flow(**{"handle": self.handle, "delivery_count": self.delivery_count, "link_credit": credit} | fields)

    def echo(self) -> Composite:
        """Asks for the link's state, and returns the next flow frame."""
        seen = len(self.flows)
        self.flow(max(self.credit, 0), echo=True)
        return self.wait(lambda: self.flows[seen:])[0]

    def detach(self, closed: bool = True, **fields: Any) -> Composite:
        self.has_sent_end = True
        self.session.send(composite("detach", handle=self.handle, closed=closed, **fields))
        return self.wait_detached().frame

    def wait_detached(self) -> Detached:
        return self.wait(lambda: self.terminated)

    def handle_frame(self, body: Composite, payload: bytes) -> None:
        if body.kind == "attach":
            self.remote = body
        elif body.kind == "flow":
            self.flows.append(body)
        elif body.kind == "detach":
            self.terminated = Detached(body)
            self.terminated.attach = self.remote
            del self.session.links[self.handle]
            if not self.has_sent_end:
                self.session.send(composite("detach", handle=self.handle, closed=True))


class Sender(Link):
    def send(self, message: Message | bytes, **fields: Any) -> Composite:
        """Sends an unsettled message, and returns its outcome."""
        return self.outcome(self.transfer(message, **fields))

    def send_all(self, messages: Iterable[Message | bytes]) -> list[Composite]:
        return [self.outcome(delivery) for delivery in [self.transfer(message) for message in messages]]

    def outcome(self, delivery_id: int) -> Composite:
        return self.wait(lambda: self.session.outcomes.get(delivery_id))

    def transfer(self, message: Message | bytes, settled: bool | None = None, **fields: Any) -> int:
        """Sends a message within the credit and the window, and returns its delivery id. Plain bytes are a body."""
        payload = message if isinstance(message, Raw) else (Message(message) if isinstance(message, bytes) else message).encode()
        self.wait(lambda: self.credit > 0)
        first, size = self.start_delivery(settled) | fields, self.client.remote.max_frame_size - TRANSFER_OVERHEAD
        for start in range(0, len(payload) or 1, size):
            self.wait(lambda: self.session.remote_window > 0)
            self.frame(payload[start : start + size], **{"more": start + size < len(payload)} | ({} if start else first))
        return first["delivery_id"]

    def start_delivery(self, settled: bool | None = None) -> dict[str, Any]:
        """Counts a delivery, and returns the fields of its first frame."""
        number, settled = self.session.next_delivery_id, self.local.snd_settle_mode == SETTLED if settled is None else settled
        self.session.next_delivery_id, self.delivery_count, self.credit = (number + 1) & UINT_MAX, (self.delivery_count + 1) & UINT_MAX, self.credit - 1
        return {"delivery_id": number, "delivery_tag": number.to_bytes(4), "message_format": 0, "settled": settled}

    def frame(self, payload: bytes = b"", **fields: Any) -> None:
        """Sends one transfer frame, regardless of the credit and the window."""
        session = self.session
        session.next_outgoing_id, session.remote_window = (session.next_outgoing_id + 1) & UINT_MAX, session.remote_window - 1
        session.send(composite("transfer", **{"handle": self.handle} | fields), payload)

    def handle_frame(self, body: Composite, payload: bytes) -> None:
        super().handle_frame(body, payload)
        if body.kind == "flow":
            self.credit = body.link_credit - ahead(self.delivery_count, body.delivery_count)


class Receiver(Link):
    def __init__(self, session: Session, fields: dict[str, Any]) -> None:
        super().__init__(session, fields)
        #: The complete deliveries that have not been taken.
        self.deliveries: list[Delivery] = []
        self.partial: Delivery | None = None
        #: The credit without reductions, because deliveries may be in flight when it is lowered.
        self.tolerated = 0

    def flow(self, credit: int, **fields: Any) -> None:
        self.tolerated = max(self.tolerated, credit)
        super().flow(credit, **fields)

    def take(self, count: int) -> list[Delivery]:
        self.wait(lambda: len(self.deliveries) >= count)
        taken, self.deliveries = self.deliveries[:count], self.deliveries[count:]
        return taken

    def receive(self) -> Delivery:
        return self.take(1)[0]

    def drain(self, credit: int = 1000) -> list[Delivery]:
        """Takes all deliveries up to the end of a drain."""
        seen = len(self.flows)
        self.flow(credit, drain=True)
        self.wait(lambda: any(flow.drain and flow.link_credit == 0 for flow in self.flows[seen:]))
        return self.take(len(self.deliveries))

    def handle_frame(self, body: Composite, payload: bytes) -> None:
        super().handle_frame(body, payload)
        if body.kind == "attach":
            self.delivery_count = body.initial_delivery_count or 0
        elif body.kind == "flow" and body.drain:
            self._use_credit((body.delivery_count - self.delivery_count) & UINT_MAX)
        elif body.kind == "transfer":
            if not self.partial:
                self._use_credit(1)
                self.partial = Delivery(self.session, body)
            self.partial.frames.append(payload)
            if not body.more:
                self.deliveries.append(self.partial)
                self.partial = None

    def _use_credit(self, count: int) -> None:
        assert count <= self.tolerated, "the broker exceeded the link's credit"
        self.delivery_count, self.credit, self.tolerated = (self.delivery_count + count) & UINT_MAX, self.credit - count, self.tolerated - count


class Delivery:
    def __init__(self, session: Session, transfer: Composite) -> None:
        self.session, self.id, self.tag, self.settled = session, transfer.delivery_id, transfer.delivery_tag, bool(transfer.settled)
        #: The payload of each frame.
        self.frames: list[bytes] = []

    @property
    def payload(self) -> bytes:
        return b"".join(self.frames)

    @property
    def bare(self) -> bytes:
        return bare_part(self.payload)

    @cached_property
    def message(self) -> Message:
        return Message.decode(self.payload)

    @property
    def body(self) -> bytes:
        return self.message.body

    def accept(self) -> None:
        self.settle(ACCEPTED)

    def settle(self, state: Composite | None, settled: bool = True) -> None:
        self.session.settle(self.id, None, state, settled)


class Management:
    """The link pair of HTTP over AMQP. `response` is the latest response."""

    def __init__(self, session: Session) -> None:
        pair, address = {"name": "management", "settled": True, "properties": {"paired": True}}, "/management"
        self.sender = session.sender(address, source=composite("source", address=address), **pair)
        self.receiver = session.receiver(address, target=composite("target", address=address), **pair)
        self.ids = itertools.count()

    def request(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Returns the status and the body of the response."""
        request_id = next(self.ids)
        self.receiver.flow(1)
        self.sender.transfer(Message(value=body, properties={"message_id": request_id, "to": path, "subject": method, "reply_to": "$me"}))
        self.response = self.receiver.receive().message
        assert self.response.properties["correlation_id"] == request_id
        return int(self.response.properties["subject"]), self.response.value


def bodies(deliveries: Iterable[Delivery]) -> list[bytes]:
    return [delivery.body for delivery in deliveries]


def _unused(numbers: dict[int, Any]) -> int:
    return next(number for number in itertools.count() if number not in numbers)
