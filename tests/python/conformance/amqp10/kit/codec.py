"""Encodes and decodes AMQP 1.0 values without losing their types.

None, bool, str, bytes, list and dict stand for null, boolean, string, binary, list and map. The classes below cover the rest.
"""

import io
import struct
from typing import Any, NamedTuple

from conformance.amqp.kit.client import ProtocolError

_TERMINUS = "address:string durable:uint expiry_policy:symbol timeout:uint dynamic:boolean dynamic_node_properties:*"

# Name: (descriptor, fields in wire order). A field of the type `*` takes any value.
COMPOSITES = {
    "open": (
        0x10,
        (
            "container_id:string hostname:string max_frame_size:uint channel_max:ushort idle_time_out:uint "
            "outgoing_locales:symbols incoming_locales:symbols offered_capabilities:symbols desired_capabilities:symbols "
            "properties:*"
        ),
    ),
    "begin": (
        0x11,
        (
            "remote_channel:ushort next_outgoing_id:uint incoming_window:uint outgoing_window:uint handle_max:uint "
            "offered_capabilities:symbols desired_capabilities:symbols properties:*"
        ),
    ),
    "attach": (
        0x12,
        (
            "name:string handle:uint role:boolean snd_settle_mode:ubyte rcv_settle_mode:ubyte source:* target:* unsettled:* "
            "incomplete_unsettled:boolean initial_delivery_count:uint max_message_size:ulong offered_capabilities:symbols "
            "desired_capabilities:symbols properties:*"
        ),
    ),
    "flow": (
        0x13,
        (
            "next_incoming_id:uint incoming_window:uint next_outgoing_id:uint outgoing_window:uint handle:uint "
            "delivery_count:uint link_credit:uint available:uint drain:boolean echo:boolean properties:*"
        ),
    ),
    "transfer": (
        0x14,
        (
            "handle:uint delivery_id:uint delivery_tag:binary message_format:uint settled:boolean more:boolean "
            "rcv_settle_mode:ubyte state:* resume:boolean aborted:boolean batchable:boolean"
        ),
    ),
    "disposition": (0x15, "role:boolean first:uint last:uint settled:boolean state:* batchable:boolean"),
    "detach": (0x16, "handle:uint closed:boolean error:*"),
    "end": (0x17, "error:*"),
    "close": (0x18, "error:*"),
    "error": (0x1D, "condition:symbol description:string info:*"),
    "accepted": (0x24, ""),
    "rejected": (0x25, "error:*"),
    "released": (0x26, ""),
    "modified": (0x27, "delivery_failed:boolean undeliverable_here:boolean message_annotations:*"),
    "source": (0x28, f"{_TERMINUS} distribution_mode:symbol filter:* default_outcome:* outcomes:symbols capabilities:symbols"),
    "target": (0x29, f"{_TERMINUS} capabilities:symbols"),
    "coordinator": (0x30, "capabilities:symbols"),
    "sasl-mechanisms": (0x40, "mechanisms:symbols"),
    "sasl-init": (0x41, "mechanism:symbol initial_response:binary hostname:string"),
    "sasl-outcome": (0x44, "code:ubyte additional_data:binary"),
    "header": (0x70, "durable:boolean priority:ubyte ttl:uint first_acquirer:boolean delivery_count:uint"),
    "properties": (
        0x73,
        (
            "message_id:* user_id:binary to:string subject:string reply_to:string correlation_id:* content_type:symbol "
            "content_encoding:symbol absolute_expiry_time:timestamp creation_time:timestamp group_id:string group_sequence:uint "
            "reply_to_group_id:string"
        ),
    ),
}
_NAMES = {descriptor: name for name, (descriptor, _) in COMPOSITES.items()}
_FIELDS = {name: dict(field.split(":") for field in layout.split()) for name, (_, layout) in COMPOSITES.items()}

# Format code: (type, layout). The encoder uses the last code of each type.
_FIXED = {
    0x56: ("boolean", ">?"),
    0x50: ("ubyte", ">B"),
    0x60: ("ushort", ">H"),
    0x52: ("uint", ">B"),
    0x70: ("uint", ">I"),
    0x53: ("ulong", ">B"),
    0x80: ("ulong", ">Q"),
    0x51: ("byte", ">b"),
    0x61: ("short", ">h"),
    0x54: ("int", ">b"),
    0x71: ("int", ">i"),
    0x55: ("long", ">b"),
    0x81: ("long", ">q"),
    0x72: ("float", ">f"),
    0x82: ("double", ">d"),
    0x74: ("decimal32", "4s"),
    0x84: ("decimal64", "8s"),
    0x94: ("decimal128", "16s"),
    0x73: ("char", ">I"),
    0x83: ("timestamp", ">q"),
    0x98: ("uuid", "16s"),
}
# These types begin with a size of one byte. With the bit _WIDE in the code, it has four bytes.
_SIZED = {0xA0: "binary", 0xA1: "string", 0xA3: "symbol", 0xC0: "list", 0xC1: "map", 0xE0: "array"}
_WIDE = 0x10
_CODES = {kind: code for code, (kind, _) in _FIXED.items()} | {kind: code | _WIDE for code, kind in _SIZED.items()}


class Symbol(str):
    """Equals the string with the same text, so that a string finds it in a map."""


class Typed(NamedTuple):
    """A value of a fixed width, such as Typed("uint", 1)."""

    type: str
    value: Any


class Array(NamedTuple):
    """The items all have the same type."""

    items: list


class Described(NamedTuple):
    descriptor: Any
    value: Any


class Composite:
    """A value of one of the COMPOSITES. Its fields are attributes with plain values, and None if they are absent."""

    def __init__(self, kind, /, **fields):
        assert fields.keys() <= _FIELDS[kind].keys(), f"{kind} lacks one of the fields {list(fields)}"
        self.kind = kind
        self.fields = {name: value for name, value in fields.items() if value is not None}
        vars(self).update(dict.fromkeys(_FIELDS[kind]) | fields)

    def __repr__(self):
        return f"{self.kind}{self.fields}"


_CONSTANTS = {0x40: None, 0x41: True, 0x42: False, 0x43: Typed("uint", 0), 0x44: Typed("ulong", 0), 0x45: []}
_TYPES = {bool: "boolean", bytes: "binary", str: "string", Symbol: "symbol", list: "list", dict: "map", Array: "array"}


def encode(value):
    return b"".join(_split_encoding(value))


def decode(source):
    """Reads one value from a BytesIO."""
    return _decode(_read_constructor(source), source)


def show(value):
    """Converts a value to JSON that names each type which JSON lacks, such as "uint:1"."""
    match value:
        case Symbol():
            return f"symbol:{value}"
        case bytes():
            return f"binary:{value.decode(errors='backslashreplace')}"
        case Typed(kind, bytes() as data):
            return f"{kind}:{data.hex()}"
        case Typed(kind, number):
            return f"{kind}:{number}"
        case Array(items):
            return {"array": show(items)}
        case Described(descriptor, inner):
            return {f"described by {show(descriptor)}": show(inner)}
        case Composite():
            return show(value.fields)
        case dict():
            return {show(key): show(item) for key, item in value.items()}
        case list():
            return [show(item) for item in value]
    return value


def _type_of(value):
    return value.type if isinstance(value, Typed) else _TYPES.get(type(value))


def _split_encoding(value):
    """Returns the constructor and the data separately, because the items of an array share one constructor."""
    match value:
        case None:
            return b"\x40", b""
        case Composite(kind=kind):
            items = [_add_type(value.fields.get(name), field_type) for name, field_type in _FIELDS[kind].items()]
            while items and items[-1] is None:
                items.pop()
            return _split_encoding(Described(COMPOSITES[kind][0], items))
        case Described(descriptor, inner):
            constructor, data = _split_encoding(inner)
            return b"\0" + (bytes([0x53, descriptor]) if isinstance(descriptor, int) else encode(descriptor)) + constructor, data

    code = _CODES[_type_of(value)]
    if code in _FIXED:
        return bytes([code]), struct.pack(_FIXED[code][1], value.value if isinstance(value, Typed) else value)

    data = _encode_content(value)
    return bytes([code]), len(data).to_bytes(4) + data


def _encode_content(value):
    match value:
        case str():
            return value.encode()
        case Array(items):
            parts = [_split_encoding(item) for item in items]
            return len(items).to_bytes(4) + parts[0][0] + b"".join(data for _, data in parts)
        case dict():
            return _encode_content([part for pair in value.items() for part in pair])
        case list():
            return len(value).to_bytes(4) + b"".join(map(encode, value))
    return value


def _add_type(value, field_type):
    if value is None or field_type in ("*", "boolean", "string", "binary"):
        return value
    if field_type == "symbols":
        return Array([Symbol(item) for item in value])
    return Symbol(value) if field_type == "symbol" else Typed(field_type, value)


def _remove_type(value, field_type):
    if value is None or field_type == "*":
        return value
    if field_type == "symbols":
        return [_remove_type(item, "symbol") for item in (value.items if isinstance(value, Array) else [value])]
    if _type_of(value) != field_type:
        raise ProtocolError(f"expected a {field_type}, but received {show(value)}")
    return value.value if isinstance(value, Typed) else value


def _read_constructor(source):
    """Returns a format code, or a descriptor with another constructor."""
    code = _read(source, 1)[0]
    return code or Described(decode(source), _read_constructor(source))


def _decode(constructor, source):
    if isinstance(constructor, Described):
        return _describe(constructor.descriptor, _decode(constructor.value, source))
    if constructor in _CONSTANTS:
        return _CONSTANTS[constructor]
    if constructor in _FIXED:
        kind, layout = _FIXED[constructor]
        (value,) = struct.unpack(layout, _read(source, struct.calcsize(layout)))
        return value if kind == "boolean" else Typed(kind, value)

    kind = _SIZED[constructor & ~_WIDE]
    width = 4 if constructor & _WIDE else 1
    data = _read(source, int.from_bytes(_read(source, width)))
    if kind == "binary":
        return data
    if kind in ("string", "symbol"):
        return data.decode() if kind == "string" else Symbol(data.decode())
    return _decode_compound(kind, int.from_bytes(data[:width]), io.BytesIO(data[width:]))


def _decode_compound(kind, count, content):
    shared = _read_constructor(content) if kind == "array" else None
    items = [_decode(shared or _read_constructor(content), content) for _ in range(count)]
    if content.read():
        raise ProtocolError(f"a {kind} has bytes after its last item")

    if kind == "map":
        return dict(zip(items[::2], items[1::2], strict=True))
    return Array(items) if kind == "array" else items


def _describe(descriptor, value):
    if isinstance(descriptor, Typed):
        descriptor = descriptor.value
    if descriptor not in _NAMES:
        return Described(descriptor, value)

    kind = _NAMES[descriptor]
    fields = {name: _remove_type(item, field_type) for (name, field_type), item in zip(_FIELDS[kind].items(), value)}
    return Composite(kind, **fields)


def _read(source, size):
    data = source.read(size)
    if len(data) < size:
        raise ProtocolError("a value is longer than its container")
    return data
