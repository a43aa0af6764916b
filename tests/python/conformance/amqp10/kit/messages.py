"""Builds messages from sections, and splits received messages into them."""

import io

from .codec import COMPOSITES, Composite, Described, Symbol, decode, encode, show

# The descriptors of the sections, in their order within a message.
SECTIONS = {
    "header": 0x70,
    "delivery_annotations": 0x71,
    "annotations": 0x72,
    "properties": 0x73,
    "application_properties": 0x74,
    "data": 0x75,
    "sequence": 0x76,
    "value": 0x77,
    "footer": 0x78,
}
_NAMES = {descriptor: name for name, descriptor in SECTIONS.items()}
_BARE = ("properties", "application_properties", "data", "sequence", "value")
_WITH_SYMBOL_KEYS = ("delivery_annotations", "annotations", "footer")


def encode_section(name, content):
    """The content of `header` and `properties` is a dict of their fields."""
    if name in COMPOSITES:
        return encode(Composite(name, **content))
    if name in _WITH_SYMBOL_KEYS:
        content = {Symbol(key): value for key, value in content.items()}
    return encode(Described(SECTIONS[name], content))


def encode_message(text=None, **sections):
    """A text becomes the data section."""
    if text is not None:
        sections["data"] = text.encode()
    return b"".join(encode_section(name, sections[name]) for name in sorted(sections, key=SECTIONS.get))


def bodies(messages):
    return [message.text for message in messages]


class Message:
    """A received message. Each section is an attribute. Of a repeated section, the attribute holds the last."""

    def __init__(self, payload, delivery_id=None, is_settled=False):
        self.id = delivery_id
        self.is_settled = is_settled
        self.sections = []  # Pairs of a name and a value.
        self.bare = b""  # The bytes that no intermediary may change.

        source = io.BytesIO(payload)
        while (start := source.tell()) < len(payload):
            section = decode(source)
            name, value = (section.kind, section) if isinstance(section, Composite) else (_NAMES[section[0]], section.value)
            self.sections.append((name, value))
            if name in _BARE:
                self.bare += payload[start : source.tell()]

        empty = {"header": Composite("header"), "properties": Composite("properties"), "annotations": {}}
        vars(self).update(dict.fromkeys(SECTIONS) | empty | dict(self.sections))

    @property
    def text(self):
        return self.data.decode()

    def show(self):
        """Returns one entry for each field of each section. Leaves out header fields that have their default."""
        shown = {f"header {name}": value for name, value in self.header.fields.items() if value}
        for name, content in self.sections:
            if name in ("data", "sequence", "value"):
                shown.setdefault("body", []).append({name: show(content)})
            elif name != "header":
                shown |= {f"{name} {key}": value for key, value in show(content).items()}
        return shown
