"""Tests of the HTTP API and of webhooks."""
