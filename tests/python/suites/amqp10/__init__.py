"""Tests of AMQP 1.0."""
