"""The generated code that the gRPC tests share."""

import subprocess
import sys

import pytest

from support.environment import ROOT


@pytest.fixture(scope="package")
def stubs(tmp_path_factory):
    """Generates the stubs as the example's README does, and returns their directory."""
    directory = tmp_path_factory.mktemp("stubs")
    options = [f"-I{ROOT}/proto", f"--python_out={directory}", f"--grpc_python_out={directory}"]

    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *options, *ROOT.glob("proto/quorate/v1/*.proto")], check=True)
    return directory
