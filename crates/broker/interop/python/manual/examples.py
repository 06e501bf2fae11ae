"""The first examples of the README and the broker page."""

import sys
from importlib.metadata import version
from pathlib import Path

from .machine import Shell
from .pages import BROKER, README


def readme() -> None:
    installation = README.blocks["Run the broker"][0].text
    assert f"apache-iggy=={version('apache-iggy')}" in installation.split()
    Path(".venv").symlink_to(sys.prefix)
    output = Shell().run(README.block("Run the broker", 2))
    lines = [line for line in output.splitlines() if not line.startswith("listening on")]
    assert lines[-2:] == ["hello", "world"]


def command_line() -> None:
    shell = Shell()
    assert shell.run("iggy --version").split()[-1] in BROKER.blocks["Broker"][0].text.split()
    for _ in range(2):
        output = shell.run(BROKER.block("Broker", 2))
        assert output.count("hello") == output.count("world") == 2, "one from each reader"
    assert not Path("data").exists(), "that directory belongs to the README's example"
