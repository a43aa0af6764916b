"""Conformance cases and random programs for AMQP 1.0 servers."""
