"""Tests of the gRPC example."""
