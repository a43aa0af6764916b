"""The tests. As parts of this package, `http` and `grpc` do not hide the modules of the same names."""
