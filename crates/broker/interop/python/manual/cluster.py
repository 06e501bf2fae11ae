"""Scenarios for the cluster page, on three hosts with the documented names, ports and paths."""

import re
from pathlib import Path

from .client import Client
from .machine import Shell, add_hosts, stop, wait_for
from .pages import CLUSTER, ROOT


class Node:
    def __init__(self, host: str, shell: Shell) -> None:
        self.name, self.shell, self.client = host.split(".")[0], shell, Client(host)
        self.address = {"HOST": host, "PORT": "8100", "NODE": f"{host}:8100"}
        config = CLUSTER.block("Starting a cluster", 2)
        Path(f"{self.name}.toml").write_text(config.replace("node1", self.name))
        self.start()

    def start(self) -> None:
        self.process = self.shell.start(CLUSTER.inline("broker --config nodeN", nodeN=self.name))

    def lose_disk(self) -> None:
        stop(self.process)
        self.shell.run("rm -r /var/lib/corelog")

    def command(self, pattern: str, variables: str = "", **placeholders: str) -> str:
        """Run the command that matches `pattern` in the cluster page's table of commands."""
        row = CLUSTER.inline(f"^{pattern}$", **placeholders)
        line = CLUSTER.inline("cluster COMMAND", nodeN=self.name, COMMAND=row)
        return self.shell.run(f"{variables} {line}")


def three_hosts() -> None:
    hosts = [f"node{number}.example" for number in (1, 2, 3)]
    Shell().run(CLUSTER.block("Starting a cluster"))
    first, second, third = map(Node, hosts, add_hosts(hosts))
    first.shell.run(CLUSTER.block("Starting a cluster", 3))
    status = second.command("status")
    assert all(host in status for host in hosts)
    first.command("upgrade")
    first.client.create()
    third.client.send("one")

    first.lose_disk()
    second.client.send("two")
    first.start()
    second.command("replace .+", **first.address)
    first.client.wait_ready()
    first.client.expect("one two")

    second.lose_disk()
    third.lose_disk()
    first.client.wait_ready(503)
    alone = re.compile("no leader is reachable|has no majority")
    wait_for("the loss of the leader", lambda: alone.search(first.client.get("/ready")[1]))
    first.command("force-init")
    first.client.send("three")
    second.start()
    first.command("add .+", **second.address)
    second.command("remove .+", **first.address)
    stop(first.process)
    second.client.wait_ready()
    assert hosts[0] not in second.command("status")

    second.command("reset-password", "CORELOG_ROOT_PASSWORD=another")
    second.client.password = "another"
    second.client.expect("one two three")

    second.shell.run("corelog-broker backup --config node2.toml /srv/single")
    with Shell().serving("corelog-broker --data /srv/single"):
        Client(password="another").expect("one two three")


def loopback_cluster() -> None:
    Path("scripts").symlink_to(ROOT / "scripts")
    shell = Shell("export CORELOG_BROKER=corelog-broker CARGO_TARGET_DIR=target")
    with shell.serving(CLUSTER.inline("^scripts/cluster"), "Ctrl-C stops"):
        client = Client()
        client.create()
        client.send("one")
        client.expect("one")
