"""Tests with applications on popular frameworks."""
