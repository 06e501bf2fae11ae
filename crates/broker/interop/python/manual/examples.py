"""Scenarios for the first examples of the README and the broker page."""

import re
import sys
from importlib.metadata import version
from pathlib import Path

from .machine import Shell
from .pages import BROKER, README


def readme() -> None:
    installation = README.blocks["Run the broker"][0].text
    assert f"apache-iggy=={version('apache-iggy')}" in installation.split()
    Path(".venv").symlink_to(sys.prefix)
    example = README.block("Run the broker", 2)
    assert Shell().run(example).splitlines()[1:] == ["hello", "world"]
    time = re.compile(r"\d{4}-\d\d-\d\dT[\d:]+Z")
    for shown in README.block("Run the broker", 3).split("$ ")[1:]:
        command, output = shown.split("\n", 1)
        assert time.sub("", Shell().run(command)) == time.sub("", output), command
    assert Shell().run(example).splitlines()[1:] == ["hello", "world"]


def command_line() -> None:
    shell = Shell()
    assert shell.run("iggy --version").split()[-1] in BROKER.blocks["Broker"][0].text.split()
    for _ in range(2):
        output = shell.run(BROKER.block("Broker", 2))
        assert output.count("hello") == output.count("world") == 2, "one from each reader"
    assert not Path("data").exists(), "that directory belongs to the README's example"
