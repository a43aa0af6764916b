"""Reads documents and logs."""

import re


def code_blocks(markdown):
    """Returns the language and the text of each code block."""
    return re.findall(r"^```(\S+)\n(.*?)^```$", markdown, re.DOTALL | re.MULTILINE)


def assert_line_with(text, *parts):
    assert any(all(part in line for part in parts) for line in text.splitlines()), f"no line has {parts}:\n{text}"
