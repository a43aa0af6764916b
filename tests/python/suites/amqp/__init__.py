"""Tests of the AMQP server."""
