"""Tests of the isolation between virtual hosts."""
