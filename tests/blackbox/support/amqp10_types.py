"""The types, performatives and messages of AMQP 1.0, independent of the broker's codec.

An `int` is a long and a `float` a double. The other types are subclasses, so a decoded value equals
the plain Python value, and `type()` gives its type on the wire.
"""

from __future__ import annotations

import io
import struct
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from uuid import UUID

Ubyte, Ushort, Uint, Ulong, Byte, Short, Int, Timestamp = (type(name, (int,), {}) for name in "Ubyte Ushort Uint Ulong Byte Short Int Timestamp".split())


class Float(float):
    """A number with single precision."""


class Symbol(str):
    """An ASCII name."""


class Char(str):
    """One code point."""


class Array(list):
    """Values of one type."""


class Raw(bytes):
    """Encoded data, which is sent as it is. Decimals are decoded to this class."""


class Described(NamedTuple):
    descriptor: Any
    value: Any


NUMBERS = {
    Ubyte: (0x50, "B"), Ushort: (0x60, "H"), Uint: (0x70, "I"), Ulong: (0x80, "Q"), Byte: (0x51, "b"), Short: (0x61, "h"),
    Int: (0x71, "i"), int: (0x81, "q"), Float: (0x72, "f"), float: (0x82, "d"), Timestamp: (0x83, "q"),
}  # fmt: skip
NUMBER_FORMATS = {code: (kind, form) for kind, (code, form) in NUMBERS.items()}
NUMBER_FORMATS |= {0x52: (Uint, "B"), 0x53: (Ulong, "B"), 0x54: (Int, "b"), 0x55: (int, "b"), 0x56: (bool, "B")}
CONSTANTS = {0x40: None, 0x41: True, 0x42: False, 0x43: Uint(0), 0x44: Ulong(0)}
DECIMAL_SIZES = {0x74: 4, 0x84: 8, 0x94: 16}


def symbol_keys(entries: dict) -> dict:
    return {Symbol(key) if type(key) is str else key: value for key, value in entries.items()}


#: For each suffix in `COMPOSITES`, the plain Python type and its conversion.
CONVERSIONS = {
    "B": (int, Ubyte), "H": (int, Ushort), "I": (int, Uint), "Q": (int, Ulong), "T": (int, Timestamp), "S": (str, Symbol),
    "A": (list, lambda names: Array(map(Symbol, names))), "M": (dict, symbol_keys),
}  # fmt: skip
EXTENSIONS = "offered_capabilities:A desired_capabilities:A properties:M"
TERMINUS = "address durable:I expiry_policy:S timeout:I dynamic dynamic_node_properties:M"
COMPOSITES = {
    "open": (0x10, f"container_id hostname max_frame_size:I channel_max:H idle_time_out:I outgoing_locales:A incoming_locales:A {EXTENSIONS}"),
    "begin": (0x11, f"remote_channel:H next_outgoing_id:I incoming_window:I outgoing_window:I handle_max:I {EXTENSIONS}"),
    "attach": (
        0x12,
        "name handle:I role snd_settle_mode:B rcv_settle_mode:B source target unsettled incomplete_unsettled "
        f"initial_delivery_count:I max_message_size:Q {EXTENSIONS}",
    ),
    "flow": (
        0x13,
        "next_incoming_id:I incoming_window:I next_outgoing_id:I outgoing_window:I handle:I delivery_count:I link_credit:I available:I drain echo properties:M",
    ),
    "transfer": (0x14, "handle:I delivery_id:I delivery_tag message_format:I settled more rcv_settle_mode:B state resume aborted batchable"),
    "disposition": (0x15, "role first:I last:I settled state batchable"),
    "detach": (0x16, "handle:I closed error"),
    "end": (0x17, "error"),
    "close": (0x18, "error"),
    "error": (0x1D, "condition:S description info:M"),
    "received": (0x23, "section_number:I section_offset:Q"),
    "accepted": (0x24, ""),
    "rejected": (0x25, "error"),
    "released": (0x26, ""),
    "modified": (0x27, "delivery_failed undeliverable_here message_annotations:M"),
    "source": (0x28, f"{TERMINUS} distribution_mode:S filter:M default_outcome outcomes:A capabilities:A"),
    "target": (0x29, f"{TERMINUS} capabilities:A"),
    "coordinator": (0x30, "capabilities:A"),
    "transactional_state": (0x34, "txn_id outcome"),
    "sasl_mechanisms": (0x40, "mechanisms:A"),
    "sasl_init": (0x41, "mechanism:S initial_response hostname"),
    "sasl_challenge": (0x42, "challenge"),
    "sasl_response": (0x43, "response"),
    "sasl_outcome": (0x44, "code:B additional_data"),
    "header": (0x70, "durable priority:B ttl:I first_acquirer delivery_count:I"),
    "properties": (
        0x73,
        "message_id:Q user_id to subject reply_to correlation_id:Q content_type:S content_encoding:S absolute_expiry_time:T "
        "creation_time:T group_id group_sequence:I reply_to_group_id",
    ),
}
KINDS = {code: kind for kind, (code, _) in COMPOSITES.items()}
FIELDS = {kind: dict(name.partition(":")[::2] for name in names.split()) for kind, (_, names) in COMPOSITES.items()}
DELIVERY_ANNOTATIONS, ANNOTATIONS, APPLICATION, DATA, SEQUENCE, VALUE, FOOTER = map(Ulong, (0x71, 0x72, 0x74, 0x75, 0x76, 0x77, 0x78))


@dataclass
class Composite:
    """A described list. Its fields are attributes, which are None if absent."""

    kind: str
    fields: dict[str, Any]

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or name not in FIELDS[self.kind]:
            raise AttributeError(name)
        return self.fields.get(name)

    def described(self) -> Described:
        values = []
        for name, suffix in FIELDS[self.kind].items():
            value, (plain, convert) = self.fields.get(name), CONVERSIONS.get(suffix, (None, None))
            values.append(convert(value) if type(value) is plain else value)
        while values and values[-1] is None:
            values.pop()
        return Described(Ulong(COMPOSITES[self.kind][0]), values)


def composite(kind: str, **fields: Any) -> Composite:
    assert fields.keys() <= FIELDS[kind].keys(), f"{kind} has no field {fields.keys() - FIELDS[kind].keys()}"
    return Composite(kind, {name: value for name, value in fields.items() if value is not None})


def modified(**fields: Any) -> Composite:
    return composite("modified", **fields)


ACCEPTED, RELEASED, REJECTED = composite("accepted"), composite("released"), composite("rejected")


def encode(value: Any) -> bytes:
    """Encodes a value in its widest format. A broker that encodes it again will probably change its bytes."""
    if type(value) in NUMBERS:
        code, form = NUMBERS[type(value)]
        return struct.pack(f">B{form}", code, value)
    match value:
        case None:
            return b"\x40"
        case bool():
            return bytes([0x56, value])
        case Raw():
            return bytes(value)
        case Composite():
            return encode(value.described())
        case Described(Ulong() as code, inner) if code < 256:
            return bytes([0, 0x53, code]) + encode(inner)
        case Described(descriptor, inner):
            return b"\0" + encode(descriptor) + encode(inner)
        case UUID():
            return b"\x98" + value.bytes
        case Char():
            return b"\x73" + value.encode("utf-32-be")
        case bytes():
            return _sized(0xB0, value)
        case str():
            return _sized(0xB3 if isinstance(value, Symbol) else 0xB1, value.encode())
        case Array():
            items = [encode(item) for item in value] or [b"\x40"]
            return _sized(0xF0, struct.pack(">I", len(value)) + items[0][:1] + b"".join(item[1:] for item in items))
        case list():
            return _sized(0xD0, struct.pack(">I", len(value)) + b"".join(map(encode, value)))
        case dict():
            return b"\xd1" + encode([item for entry in value.items() for item in entry])[1:]
    raise TypeError(f"{type(value)} has no AMQP type")


def _sized(code: int, data: bytes) -> bytes:
    return struct.pack(">BI", code, len(data)) + data


def decode(data: bytes) -> tuple[Any, bytes]:
    """Returns the first value and the remaining bytes."""
    stream = io.BytesIO(data)
    return _read(stream), stream.read()


def _number(stream: io.BytesIO, form: str) -> Any:
    return struct.unpack(f">{form}", stream.read(struct.calcsize(form)))[0]


def _read(stream: io.BytesIO, code: int | None = None) -> Any:
    code = _number(stream, "B") if code is None else code
    if code == 0:
        descriptor, value = _read(stream), _read(stream)
        kind = KINDS.get(descriptor) if type(value) is list else None
        return composite(kind, **dict(zip(FIELDS[kind], value))) if kind else Described(descriptor, value)
    if code in CONSTANTS:
        return CONSTANTS[code]
    if code in NUMBER_FORMATS:
        kind, form = NUMBER_FORMATS[code]
        return kind(_number(stream, form))
    if code in DECIMAL_SIZES:
        return Raw(bytes([code]) + stream.read(DECIMAL_SIZES[code]))
    if code == 0x45:
        return []
    if code == 0x73:
        return Char(stream.read(4).decode("utf-32-be"))
    if code == 0x98:
        return UUID(bytes=stream.read(16))
    return _read_sized(stream, code & ~0x10, "I" if code & 0x10 else "B")


def _read_sized(stream: io.BytesIO, code: int, width: str) -> Any:
    data = _number(stream, f"{_number(stream, width)}s")
    if code == 0xA0:
        return data
    if code in (0xA1, 0xA3):
        return data.decode() if code == 0xA1 else Symbol(data.decode())
    assert code in (0xC0, 0xC1, 0xE0), f"unknown format code {code:#x}"
    contents = io.BytesIO(data)
    count = _number(contents, width)
    if code == 0xE0:
        while (shared := _number(contents, "B")) == 0:
            _read(contents)
        items = Array(_read(contents, shared) for _ in range(count))
    else:
        items = [_read(contents) for _ in range(count)]
    assert not contents.read(), "a compound value is longer than its elements"
    if code != 0xC1:
        return items
    entries = dict(zip(items[::2], items[1::2], strict=True))
    assert 2 * len(entries) == count, f"a map repeats a key: {items[::2]}"
    return entries


@dataclass
class Message:
    """A message whose body is a data section, or an amqp-value section if `value` is given."""

    body: bytes = b""
    value: Any = ...
    header: dict[str, Any] = field(default_factory=dict)
    annotations: dict[str, Any] = field(default_factory=dict)
    properties: dict[str, Any] = field(default_factory=dict)
    application: dict[str, Any] = field(default_factory=dict)
    footer: dict[str, Any] = field(default_factory=dict)

    def encode(self) -> bytes:
        sections = [self.header and composite("header", **self.header), self.annotations and Described(ANNOTATIONS, symbol_keys(self.annotations))]
        return b"".join(map(encode, filter(None, sections))) + self.bare()

    def bare(self) -> bytes:
        """Returns the encoding of the bare message and the footer."""
        sections = [
            self.properties and composite("properties", **self.properties),
            self.application and Described(APPLICATION, self.application),
            Described(DATA, self.body) if self.value is ... else Described(VALUE, self.value),
            self.footer and Described(FOOTER, symbol_keys(self.footer)),
        ]
        return b"".join(map(encode, filter(None, sections)))

    @staticmethod
    def decode(data: bytes) -> Message:
        """Joins data sections into `body`, and sequence sections into `value`."""
        message, names = Message(), {ANNOTATIONS: "annotations", APPLICATION: "application", VALUE: "value", FOOTER: "footer"}
        while data:
            section, data = decode(data)
            if isinstance(section, Composite):
                setattr(message, section.kind, section.fields)
            elif section.descriptor == DATA:
                message.body += section.value
            elif section.descriptor == SEQUENCE:
                message.value = section.value if message.value is ... else message.value + section.value
            else:
                setattr(message, names[section.descriptor], section.value)
        return message


def bare_part(data: bytes) -> bytes:
    """Returns an encoded message without its header and annotations."""
    section, rest = decode(data)
    is_outside = section.kind == "header" if isinstance(section, Composite) else section.descriptor in (DELIVERY_ANNOTATIONS, ANNOTATIONS)
    return bare_part(rest) if is_outside else data
