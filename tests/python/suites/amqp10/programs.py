"""Builds the programs in `clients`, and returns their commands."""

from pathlib import Path

from support import tools
from support.environment import ROOT
from support.program import Program

CLIENTS = Path(__file__).resolve().parent / "clients"
EXAMPLE = ROOT / "examples/amqp10"


def python(script):
    """Uses the environment of the example, because RabbitMQ's client needs a newer `packaging` than checkov allows."""
    tools.require("python", "proton-build")
    tools.build("python", EXAMPLE)
    return [EXAMPLE / ".venv/bin/python", script]


def node():
    tools.require("node")
    tools.build("node", CLIENTS / "node")
    return ["node", CLIENTS / "node/client.mjs"]


def go(program):
    tools.require("go")
    tools.build("go", CLIENTS / "go")
    return [CLIENTS / "go/client", program]


def java(program):
    tools.require("java")
    tools.build("java", CLIENTS / "java")
    return ["java", "--class-path", f"{CLIENTS}/java/target/classes:{CLIENTS}/java/target/lib/*", program]


def run(command, path, **options):
    """Runs a program that must succeed, and returns the lines of its output."""
    with Program(command, path, **options) as program:
        assert program.wait() == 0, f"{program.name} has failed: {program.log.read_text()}"
        return program.lines()
