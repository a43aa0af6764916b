"""Conformance kits for any server. They need only Python's standard library."""
