"""Tests of the management API, definitions and policies. `tests/amqp/run management` runs them."""
