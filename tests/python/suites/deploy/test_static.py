"""The documented command builds a static binary.

That build takes a quarter of an hour, so its result is checked only if `$QUORATE_STATIC_BIN` names it.
"""

import os
import pathlib
import re
import struct
import subprocess

import pytest

from support.environment import ROOT

from . import render

# The program header that names the dynamic loader (System V ABI, chapter 5).
PT_INTERP = 3


def needs_loader(path):
    """Whether a 64-bit little-endian ELF file is linked dynamically."""
    data = pathlib.Path(path).read_bytes()
    assert data[:6] == b"\x7fELF\x02\x01", f"{path} is not a 64-bit little-endian ELF file"
    (offset,) = struct.unpack_from("<Q", data, 32)
    size, count = struct.unpack_from("<HH", data, 54)
    return any(struct.unpack_from("<I", data, offset + size * i) == (PT_INTERP,) for i in range(count))


def build_command(path):
    """The words of the `cargo build` command in a file."""
    [command] = re.findall(r"cargo build --profile dist [^&\n]*", path.read_text().replace("\\\n", " "))
    return command.split()


def test_readme_and_dockerfile_use_the_same_build_command():
    documented = build_command(render.DEPLOY / "README.md")
    assert documented == build_command(render.DEPLOY / "docker" / "Dockerfile")
    assert "+crt-static" in " ".join(documented)


@pytest.mark.needs("linux")
def test_dynamic_binary_is_recognized():
    assert needs_loader("/bin/sh")


@pytest.mark.slow
@pytest.mark.skipif(
    not os.environ.get("QUORATE_STATIC_BIN"), reason="QUORATE_STATIC_BIN is not set: no static binary was checked"
)
def test_binary_is_static_and_runs():
    path = ROOT / os.environ["QUORATE_STATIC_BIN"]
    assert not needs_loader(path), f"{path} is linked dynamically; was RUSTFLAGS set?"
    assert "quorate" in subprocess.run([path, "--version"], capture_output=True, text=True).stdout
