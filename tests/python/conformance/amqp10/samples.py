"""Values of each type, and a message that changes if a server decodes it and encodes it again."""

from .kit import Array, Described, Symbol, Typed, encode_section

UUID = Typed("uuid", bytes(range(16)))
TIMESTAMP = Typed("timestamp", 1_700_000_000_123)

SIMPLE_VALUES = {
    "null": None,
    "boolean": True,
    "string": "grüß",
    "symbol": Symbol("name"),
    "binary": b"\xff\x00",
    "timestamp": TIMESTAMP,
    **{kind: Typed(kind, 200) for kind in ("ubyte", "ushort", "uint", "ulong")},
    **{kind: Typed(kind, -100) for kind in ("byte", "short", "int", "long")},
    **{kind: Typed(kind, 1.5) for kind in ("float", "double")},
}
RARE_VALUES = {
    "uuid": UUID,
    "char": Typed("char", ord("ß")),
    "decimal32": Typed("decimal32", bytes(range(4))),
    "decimal64": Typed("decimal64", bytes(range(8))),
    "decimal128": Typed("decimal128", bytes(range(16))),
}
COMPOUND_VALUES = {"list": ["a", Typed("int", 1)], "map": {"key": "value"}, "array": Array([Symbol("a"), Symbol("b")])}
# RabbitMQ fails to deliver an annotation that is null.
ANNOTATIONS = {f"x-{name}": value for name, value in (SIMPLE_VALUES | COMPOUND_VALUES).items() if value is not None}

BODIES = {
    "data": encode_section("data", b"text"),
    "empty data": encode_section("data", b""),
    "two data sections": encode_section("data", b"one") + encode_section("data", b"two"),
    "string value": encode_section("value", "text"),
    "binary value": encode_section("value", b"text"),
    "null value": encode_section("value", None),
    "described value": encode_section("value", Described(Symbol("example:point"), COMPOUND_VALUES)),
    "two sequences": encode_section("sequence", ["one"]) + encode_section("sequence", ["two"]),
}

PROPERTIES = {
    "message_id": Typed("ulong", 7),
    "to": "/queues/elsewhere",
    "subject": "subject",
    "reply_to": "/queues/my%20replies",
    "correlation_id": UUID,
    "content_type": "text/plain",
    "content_encoding": "identity",
    "absolute_expiry_time": 4_000_000_000_000,
    "creation_time": TIMESTAMP.value,
    "group_id": "group",
    "group_sequence": 3,
    "reply_to_group_id": "reply group",
}


def bare_message(body=BODIES["data"]):
    """Has fields that 0-9-1 lacks. The kit's encoder chooses the longest encodings, which no server would choose."""
    return encode_section("properties", PROPERTIES) + encode_section("application_properties", SIMPLE_VALUES | RARE_VALUES) + body
