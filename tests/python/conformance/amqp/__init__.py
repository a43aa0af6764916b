"""Compares an AMQP 0-9-1 server with RabbitMQ."""
