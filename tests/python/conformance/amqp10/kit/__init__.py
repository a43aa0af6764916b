"""A conformance kit for AMQP 1.0 servers. It extends the kit for 0-9-1. Case files import what they need from here."""

# ruff: noqa: F401

import functools

from conformance.amqp.kit import cases
from conformance.amqp.kit.cases import BOTH, allow

from .client import Connection, address
from .codec import Array, Composite, Described, Symbol, Typed, show
from .context import Context
from .links import ACCEPTED, REJECTED, RELEASED, SETTLED, modified
from .messages import bodies, encode_message, encode_section

case = functools.partial(cases.case, context_class=Context)
