"""Runs the examples of docs/guides/amqp-extensions.md in order, and compares their output with the page."""

import contextlib
import io
import re
import signal
from pathlib import Path

from cluster import DEADLINE_S, Failure

PAGE = Path(__file__).resolve().parents[2] / "docs/guides/amqp-extensions.md"


def check_guide(cluster):
    variables = {}
    printed = ""

    for language, text in re.findall(r"^```(\w+)\n(.*?)^```$", PAGE.read_text(), re.DOTALL | re.MULTILINE):
        if language == "python":
            printed += run_python(text.replace("amqp://localhost", cluster.nodes[1].url), variables)
        elif language == "text":
            if printed != text:
                raise Failure(f"an example printed:\n{printed}The page shows:\n{text}")
            printed = ""
        else:
            for words in re.findall(r"^(?:\$ )?quorate (.*)$", text, re.MULTILINE):
                cluster.run(words)

    print(f"{PAGE.name} shows real output")


def run_python(source, variables):
    """Returns what the example printed."""

    def give_up(*_signal):
        raise Failure(f"this example did not finish:\n{source}")

    signal.signal(signal.SIGALRM, give_up)
    signal.alarm(DEADLINE_S)
    with contextlib.redirect_stdout(io.StringIO()) as output:
        exec(source, variables)
    signal.alarm(0)

    return output.getvalue()
