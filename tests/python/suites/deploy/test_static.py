"""The documented command builds a static binary.

That build takes a quarter of an hour, so its result is checked only if `$QUORATE_STATIC_BIN` names it.
"""

import os
import pathlib
import re
import struct
import subprocess
import sys
import unittest

import render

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


class Static(unittest.TestCase):
    def test_readme_and_dockerfile_use_the_same_build_command(self):
        documented = build_command(render.DEPLOY / "README.md")
        self.assertEqual(documented, build_command(render.DEPLOY / "docker" / "Dockerfile"))
        self.assertIn("+crt-static", " ".join(documented))

    @unittest.skipUnless(sys.platform == "linux", "this is not Linux: no ELF file was checked")
    def test_dynamic_binary_is_recognized(self):
        self.assertTrue(needs_loader("/bin/sh"))

    @unittest.skipUnless(os.environ.get("QUORATE_STATIC_BIN"), "QUORATE_STATIC_BIN is not set: no static binary was checked")
    def test_binary_is_static_and_runs(self):
        path = render.DEPLOY.parent / os.environ["QUORATE_STATIC_BIN"]
        self.assertFalse(needs_loader(path), f"{path} is linked dynamically; was RUSTFLAGS set?")
        self.assertIn("quorate", subprocess.run([path, "--version"], capture_output=True, text=True).stdout)


if __name__ == "__main__":
    unittest.main()
