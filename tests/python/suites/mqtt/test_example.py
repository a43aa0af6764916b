"""Runs the programs in examples/mqtt and the commands of their guide against `quorate dev`."""

import contextlib
import re
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

from cluster import Failure, free_ports, wait_for_port
from dev import dev_cluster, running
from guide import compare, deadline

HERE = Path(__file__).resolve().parent
EXAMPLE = HERE.parents[1] / "examples/mqtt"
GUIDE = HERE.parents[1] / "docs/guides/mqtt.md"
PYTHON = EXAMPLE / ".venv/bin/python"


def check_example(binary, directory):
    blocks = re.findall(r"^```(\S+)\n(.*?)^```$", GUIDE.read_text(), re.DOTALL | re.MULTILINE)
    check_excerpts(blocks)

    with dev_cluster(binary, directory) as addresses:
        mqtt = [url.removeprefix("mqtt://") for url in addresses["mqtt"]]
        check_mosquitto_commands(blocks, mqtt[0])
        check_foreign_page_is_refused(mqtt[0])
        check_programs(mqtt, addresses["amqp"][1], directory)

    print("the sensor, the worker and the web page of the guide work together")


def check_excerpts(blocks):
    """The code in the guide is part of the programs."""
    def words(text):
        return " ".join(text.split())

    programs = words(" ".join((EXAMPLE / name).read_text() for name in ("sensor.py", "worker.py", "index.html")))
    for language, text in blocks:
        if language in ("py", "js") and words(text) not in programs:
            raise Failure(f"no program in examples/mqtt has this code of the guide:\n{text}")


def check_mosquitto_commands(blocks, address):
    """The first block has the commands, and the second their output."""
    (_, commands), (_, expected) = blocks[:2]
    port = address.rpartition(":")[2]
    script = re.sub(r"^(mosquitto_\w+)", rf"\1 -p {port}", commands, flags=re.MULTILINE)

    with deadline(commands):
        compare(subprocess.run(["bash", "-ec", script], capture_output=True, text=True).stdout, expected)


def check_foreign_page_is_refused(address):
    try:
        urllib.request.urlopen(urllib.request.Request(f"http://{address}", headers={"Origin": "https://other.example"}))
    except urllib.error.HTTPError as error:
        if error.code == 403:
            return
    raise Failure("a page of another host may connect to a node without authentication")


def check_programs(mqtt, amqp_url, directory):
    """The sensor, the worker and the page each use another node."""
    port = next(free_ports())

    with contextlib.ExitStack() as stack:
        def start(name, *command, **options):
            return stack.enter_context(running(command, directory / f"{name}.log", **options))

        worker = start("worker", PYTHON, EXAMPLE / "worker.py", amqp_url)
        wait_for_line(worker, "waiting for readings")

        sensor = start("sensor", PYTHON, EXAMPLE / "sensor.py", "hall", mqtt[0], stdin=subprocess.PIPE)
        print(21.5, file=sensor.stdin, flush=True)
        wait_for_line(worker, "hall: 21.5 °C, heating off")

        # The page opens after the first reading, so it finds that reading and the status among the retained messages.
        start("web", PYTHON, "-m", "http.server", "--bind=127.0.0.1", f"--directory={EXAMPLE}", str(port))
        wait_for_port(port)
        page = start("page", "node", HERE / "watch_page.mjs", f"http://127.0.0.1:{port}/?broker=ws://{mqtt[2]}/mqtt")
        wait_for_line(page, "rooms/hall/status online, rooms/hall/temperature 21.5")

        print(17, file=sensor.stdin, flush=True)
        wait_for_line(page, "rooms/hall/heating on, rooms/hall/status online, rooms/hall/temperature 17.0")

        sensor.kill()
        wait_for_line(page, "rooms/hall/heating on, rooms/hall/status offline, rooms/hall/temperature 17.0")


def wait_for_line(process, expected):
    with deadline(f"{process.args}, which must print: {expected}"):
        if not any(expected in line for line in process.stdout):
            raise Failure(f"{process.args} ended before it printed: {expected}")
