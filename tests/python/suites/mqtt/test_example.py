"""Runs the programs in examples/mqtt and the commands of their guide against `quorate dev`."""

import re
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from support import tools
from support.environment import ROOT
from support.ports import free_ports, wait_for_port
from support.program import Program
from support.text import code_blocks
from support.waiting import DEADLINE_S

HERE = Path(__file__).resolve().parent
EXAMPLE = ROOT / "examples/mqtt"
BLOCKS = code_blocks((ROOT / "docs/guides/mqtt.md").read_text())


@pytest.fixture
def addresses(dev_urls):
    return [url.removeprefix("mqtt://") for url in dev_urls["mqtt"]]


def test_code_of_the_guide_is_part_of_the_programs():
    def words(text):
        return " ".join(text.split())

    programs = words(" ".join((EXAMPLE / name).read_text() for name in ("sensor.py", "worker.py", "index.html")))
    for language, text in BLOCKS:
        if language in ("py", "js"):
            assert words(text) in programs


@pytest.mark.needs("mosquitto_pub")
def test_commands_of_the_guide_show_real_output(addresses):
    """The first block has the commands, and the second their output."""
    (_, commands), (_, expected) = BLOCKS[:2]
    port = addresses[0].rpartition(":")[2]
    script = re.sub(r"^(mosquitto_\w+)", rf"\1 -p {port}", commands, flags=re.MULTILINE)

    assert subprocess.run(["bash", "-ec", script], capture_output=True, text=True, timeout=DEADLINE_S).stdout == expected


def test_page_of_another_host_cannot_connect_without_authentication(addresses):
    with pytest.raises(urllib.error.HTTPError) as refusal:
        urllib.request.urlopen(urllib.request.Request(f"http://{addresses[0]}", headers={"Origin": "https://other.example"}))

    assert refusal.value.code == 403


@pytest.mark.needs("node", "chromium")
def test_sensor_worker_and_page_work_together(dev_urls, addresses, tmp_path, cleanup):
    """The sensor, the worker and the page each use another node."""
    tools.build("node", EXAMPLE)
    port = next(free_ports())

    def start(name, *command, **options):
        return cleanup.enter_context(Program(command, tmp_path / name, stop_signal=signal.SIGTERM, **options))

    worker = start("worker", sys.executable, EXAMPLE / "worker.py", dev_urls["amqp"][1])
    worker.wait_for_line("waiting for readings")

    sensor = start("sensor", sys.executable, EXAMPLE / "sensor.py", "hall", addresses[0], stdin=subprocess.PIPE, text=True)
    print(21.5, file=sensor.process.stdin, flush=True)
    worker.wait_for_line("hall: 21.5 °C, heating off")

    # The page opens after the first reading, so it finds that reading and the status among the retained messages.
    start("web", sys.executable, "-m", "http.server", "--bind=127.0.0.1", f"--directory={EXAMPLE}", str(port))
    wait_for_port(port)
    page = start("page", "node", HERE / "watch_page.mjs", f"http://127.0.0.1:{port}/?broker=ws://{addresses[2]}/mqtt")
    page.wait_for_line("rooms/hall/status online, rooms/hall/temperature 21.5")

    print(17, file=sensor.process.stdin, flush=True)
    page.wait_for_line("rooms/hall/heating on, rooms/hall/status online, rooms/hall/temperature 17.0")

    sensor.process.kill()
    page.wait_for_line("rooms/hall/heating on, rooms/hall/status offline, rooms/hall/temperature 17.0")
