"""Tests of the management API, definitions, policies and links."""
