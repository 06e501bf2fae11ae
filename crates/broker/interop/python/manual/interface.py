"""Prints the subcommands, flags, variables and defaults of a manual that the programs do not have.

Usage: python -m manual.interface BIN TREE, where TREE holds README.md and docs/.
"""

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from .pages import Page

Command = tuple[str, ...]

BIN, TREE = (Path(argument).resolve() for argument in sys.argv[1:])
BROKER, DUMP, BENCH = ("corelog-broker",), ("corelog-dump",), ("corelog-bench",)
# The program that a page means where it names none. The other pages mean the broker.
SUBJECTS = {"dump.md": DUMP, "benchmarking.md": BENCH, "performance.md": BENCH}
# The command whose subcommands a page's table of commands lists.
TABLES = {"broker.md": BROKER, "cluster.md": (*BROKER, "cluster")}
# Subcommands that a page shows only without program and flags, where they look like any other word.
BARE = {
    "dump.md": {"decode", "hex", "journal", "stats"},
    "benchmarking.md": {"ceiling", "completions", "man", "report"},
}
# Inline code that belongs to another program than its page's, or to none of Corelog's.
EXCEPTIONS: dict[tuple[str, str], Command | None] = {
    ("deployment.md", "--pids-limit"): None,
    ("deployment.md", "--security-opt seccomp=seccomp.json"): None,
    ("dump.md", "--tier"): BROKER,
    ("runbook.md", "--set segment_size=32MiB"): None,
    ("tiering.md", "--offset N.."): DUMP,
    ("tiering.md", "--partition"): DUMP,
    ("tiering.md", "--topic"): DUMP,
}
OTHER_TOOLS = re.compile(r"(blockdev|cargo|cp|docker|iggy|sync|ulimit) ")
INVOCATION = re.compile(r"\b(corelog-(?:broker|dump|bench))(?: --)? (?!corelog-)([^&|;#\n]*)")
WORD = re.compile(r"[a-z][a-z-]*")
FLAG = re.compile(r"(?<!\S)(--[a-z][a-z0-9-]*|-[a-zA-Z]\b)")


@cache
def output(command: Command, variable: str = "") -> str:
    with tempfile.TemporaryDirectory() as directory:
        done = subprocess.run(
            [BIN / command[0], *command[1:]],
            env={variable: "1"} if variable else {},
            cwd=directory,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
    assert done.returncode in (0, 1, 2), done
    return done.stdout + done.stderr


def accepts(command: Command, word: str) -> bool:
    """Let the parser decide, because the help omits aliases and hidden flags."""
    # A flag may take the first --help as its value.
    response = output((*command, word, "--help", "--help"))
    return not re.search(f"(unexpected argument|unrecognized subcommand) '{word}'", response)


def subcommands(command: Command) -> list[str]:
    section = output((*command, "--help")).partition("\nCommands:\n")[2].partition("\n\n")[0]
    return [name for name in re.findall(r"^  (\S+)", section, re.MULTILINE) if name != "help"]


def has_flag(command: Command, flag: str) -> bool:
    below = (has_flag((*command, name), flag) for name in subcommands(command))
    return accepts(command, flag) or any(below)


def refused(command: Command, arguments: str) -> Iterator[str]:
    for word in arguments.split():
        if not WORD.fullmatch(word) or not subcommands(command):
            break
        if not accepts(command, word):
            yield f"{' '.join(command)} {word}"
            return
        command = (*command, word)
    for flag in FLAG.findall(arguments):
        if not has_flag(command, flag):
            yield f"{' '.join(command)} {flag}"


def table(text: str, heading: str) -> Iterator[tuple[str, str]]:
    """Yield each code span in the column `heading` of a table, with the cell after it."""
    for rows in re.findall(rf"^\| {heading} \|.*\n((?:\|.*\n)+)", text, re.MULTILINE):
        for row in rows.splitlines():
            first, second = row.split("|")[1:3]
            yield from ((code, second.strip()) for code in re.findall("`(.+?)`", first))


def problems(path: Path) -> Iterator[str]:
    page, text = Page(str(path)), path.read_text()
    spans = [code.text for code in page.spans]
    blocks = [code.text for section in page.blocks.values() for code in section]
    for code in spans + blocks:
        for program, arguments in INVOCATION.findall(code.replace("\\\n", " ")):
            yield from refused((program,), arguments)

    for code in spans:
        command = EXCEPTIONS.get((path.name, code), SUBJECTS.get(path.name, BROKER))
        first, _, rest = code.partition(" ")
        if not command or INVOCATION.search(code) or OTHER_TOOLS.match(code):
            continue
        is_group = first in subcommands(command) and subcommands((*command, first))
        has_flags = FLAG.match(code) or (WORD.fullmatch(first) and FLAG.search(rest))
        if has_flags or is_group or first in BARE.get(path.name, ()):
            yield from refused(command, code)

    if path.name in TABLES:
        for code, _ in table(text, "Command"):
            yield from refused(TABLES[path.name], code)

    print_config = (*BROKER, "print-config", "--data", "data")
    for variable in re.findall(r"CORELOG_\w+", text):
        if f"unknown variable {variable}" in output(print_config, variable):
            yield variable
    if path.name == "broker.md":
        for key, default in table(text, "Option"):
            yield from refused(BROKER, f"--{key.replace('_', '-')}")
            literal = re.fullmatch("`([^`]+)`", default)
            if literal and f'\n{key} = "{literal[1]}"' not in output(print_config):
                yield f"default of {key}"


paths = [TREE / "README.md", *TREE.glob("docs/*.md")]
for problem in sorted({problem for path in paths for problem in problems(path)}):
    print(problem)
