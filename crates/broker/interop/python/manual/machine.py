"""The isolated environment of a scenario: its directories, its shell and additional hosts."""

import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from .pages import ROOT

TIMEOUT = 120
EMPTIED = ("/var/lib", "/srv", "/mnt", "/run")


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)


@dataclass
class Shell:
    """Runs each script after `prelude`, and stops at the first command that fails."""

    prelude: str = ""
    wrapper: tuple[str, ...] = ()

    def arguments(self, script: str) -> list[str]:
        print("$", script.strip(), flush=True)
        # With the trap, the shell waits for its command after SIGTERM and returns its status.
        script = f"trap : TERM\n{self.prelude}\n{script}"
        return [*self.wrapper, "bash", "-e", "-o", "pipefail", "-c", script]

    def run(self, script: str, status: int = 0) -> str:
        """Run `script` and return its output, via a file that background jobs may keep open."""
        with tempfile.TemporaryFile("a+") as file:
            done = subprocess.run(self.arguments(script), stdout=file, timeout=TIMEOUT, check=False)
            file.seek(0)
            output = file.read()
        print(output, end="", flush=True)
        assert done.returncode == status, f"exit status {done.returncode} from: {script}"
        return output

    def start(self, script: str, banner: str = "listening on") -> subprocess.Popen[bytes]:
        """Start a server in the background, and wait until it prints `banner`."""
        with tempfile.NamedTemporaryFile() as file:
            server = subprocess.Popen(self.arguments(script), stdout=file, process_group=0)
            output = Path(file.name)
            wait_for(banner, lambda: banner in output.read_text() or server.poll() is not None)
        assert server.poll() is None, f"exit status {server.returncode} from: {script}"
        return server

    @contextmanager
    def serving(self, script: str, banner: str = "listening on") -> Iterator[None]:
        server = self.start(script, banner)
        yield
        stop(server)


def stop(server: subprocess.Popen[bytes]) -> None:
    os.killpg(server.pid, signal.SIGTERM)
    assert server.wait(TIMEOUT) == 0, f"exit status {server.returncode} after SIGTERM"


def set_up(programs: Path) -> None:
    """Replace the directories that the manual uses with ones below the working directory."""
    assert os.getpid() == 1, "a scenario needs its own namespaces; use scripts/test-manual.sh"
    shell = Shell()
    shell.run(f"""
        ip link set lo up
        for dir in {" ".join(EMPTIED)}; do mkdir -p .$dir; mount -n --bind .$dir $dir; done
        mount -n -t tmpfs tmpfs /run
        for dir in /etc /usr/local/bin; do
            mkdir -p /run$dir/{{upper,work}}
            mount -t overlay -o lowerdir=$dir,upperdir=/run$dir/upper,workdir=/run$dir/work x $dir
        done
        rm -rf /etc/corelog* /usr/local/bin/{{corelog-*,iggy,systemctl}}
        sed -i /^corelog:/d /etc/{{passwd,group,shadow,gshadow}}
        mkdir -p /etc/systemd/system /run/programs /srv/operator
        mount --bind -o ro {shlex.quote(str(programs))} /run/programs
        ln -s /run/programs/corelog-{{broker,dump}} /usr/local/bin
    """)
    Path("/usr/local/bin/iggy").symlink_to(ROOT / "target/interop/debug/iggy")
    stand_in = shlex.join([sys.executable, "-IS", str(Path(__file__).with_name("systemctl.py"))])
    systemctl = Path("/usr/local/bin/systemctl")
    systemctl.write_text(f'#!/bin/sh\nexec {stand_in} "$@"\n')
    systemctl.chmod(0o755)
    os.chdir("/srv/operator")


def add_hosts(names: list[str]) -> list[Shell]:
    """Connect hosts by a private bridge. Each has its own address, ports and /var/lib."""
    here, shells = Shell(), []
    here.run("ip link add name lan up type bridge; ip address add 192.0.2.254/24 dev lan")
    for number, name in enumerate(names, 1):
        here.run(f"""
            ip netns add {name}
            ip link add name port{number} up master lan type veth peer name eth0 netns {name}
            ip -n {name} address add 192.0.2.{number}/24 dev eth0
            ip -n {name} link set eth0 up
            ip -n {name} link set lo up
            echo 192.0.2.{number} {name} >> /etc/hosts
            mkdir /srv/{name}
        """)
        wrapper = ("nsenter", f"--net=/run/netns/{name}", "unshare", "--mount")
        shells.append(Shell(f"mount --bind /srv/{name} /var/lib", wrapper))
    return shells
