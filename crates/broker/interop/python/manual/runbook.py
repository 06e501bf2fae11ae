"""Scenarios for the runbook and the journal page, on the documented systemd service."""

from pathlib import Path

from .client import Client, refused
from .machine import Shell
from .pages import JOURNAL, REPAIR, RUNBOOK

DATA = Path("/var/lib/corelog")
PARTITION = DATA / "streams/0/topics/0/partitions/0"
client = Client()


def install(*options: str) -> Shell:
    """Start the service with an empty topic, and return the operator's shell."""
    unit = RUNBOOK.block("Running under systemd")
    Path(unit.splitlines()[0].removeprefix("# ")).write_text(unit)
    Shell().run(RUNBOOK.block("Running under systemd", 2))
    client.wait_ready()
    shell = Shell(RUNBOOK.block("Runbook"))
    if options:
        shell.run(f"printf '%s\\n' {' '.join(options)} >> /etc/corelog.env")
        shell.run("systemctl restart corelog")
    client.create()
    return shell


def expect_recovery(words: str) -> None:
    """Check that the service becomes ready, serves `words` and accepts another message."""
    client.wait_ready()
    client.send("next")
    client.expect(f"{words} next")


def backup_and_upgrade() -> None:
    shell = install()
    client.send("sealed", seal=True)
    client.send("active")
    shell.run(RUNBOOK.block("Backup and restore"))
    client.send("late")
    shell.run(RUNBOOK.block("Backup and restore", 2))
    expect_recovery("sealed active")

    check_options = RUNBOOK.inline("broker print-config")
    assert "CORELOG_TEIR" in shell.run(f"CORELOG_TEIR=/mnt/cold {check_options} 2>&1", status=2)
    assert str(DATA) in shell.run(f"{check_options} --data $DATA")
    shell.run("cd /run/programs\n" + RUNBOOK.block("Upgrade"))
    expect_recovery("sealed active next")
    shell.run("systemctl stop corelog; rm -r $DATA; mv $DATA.before $DATA; systemctl start corelog")
    client.expect("sealed active next")


def tiered_backup() -> None:
    Shell().run("install -d -m 777 /mnt/cold")
    shell = install("CORELOG_TIER=/mnt/cold", "CORELOG_TIER_LOCAL_BYTES=0")
    client.send("evicted", seal=True)
    client.wait_metric("corelog_tier_evicted_segments_total")
    backup = RUNBOOK.block("Backup and restore")
    shell.run(backup.replace("backup --data", "backup --refer-to-bucket --data"))
    client.send("late", seal=True)
    client.wait_metric("corelog_tier_evicted_segments_total", lambda count: count == 2)
    restore = RUNBOOK.block("Backup and restore", 2)
    # An operator's shell continues after a failure. The take-over refuses an empty bucket.
    shell.run("install -d -m 777 /mnt/empty")
    shell.run(f"set +e\nCORELOG_TIER=/mnt/empty\n{restore}", status=1)
    shell.run(f"unset CORELOG_TIER\n{restore}", status=1)
    shell.run(restore)
    expect_recovery("evicted late")


def corruption() -> None:
    shell = install()
    for word in ("before", "victim", "after"):
        client.send(word)
    shell.run(REPAIR.block("Scrubbing"))
    shell.run("systemctl stop corelog")
    (segment,) = PARTITION.glob("*.log")
    segment.write_bytes(segment.read_bytes().replace(b"victim", b"broken"))
    shell.run("systemctl start corelog")
    refused(client.words)
    shell.run(REPAIR.block("Scrubbing"), status=1)
    assert '"orders"' in shell.run(RUNBOOK.block("Corruption"), status=1)
    shell.run(RUNBOOK.block("Corruption", 2))
    expect_recovery("before after")
    assert segment.name in shell.run(REPAIR.inline("dump verify"), status=1)
    copy = segment.with_suffix(".altered")
    copy.write_bytes(segment.read_bytes())
    assert "after" in shell.run(RUNBOOK.inline("dump show", COPY=str(copy)), status=1)


def catalog() -> None:
    shell = install()
    client.send("kept")
    shell.run("systemctl stop corelog; rm $DATA/catalog.redb")
    shell.run(RUNBOOK.block("Catalog and directories"))
    expect_recovery("kept")

    shell.run(f"systemctl stop corelog; rm -r {PARTITION}; systemctl start corelog")
    client.wait_ready(503)
    shell.run(RUNBOOK.block("Corruption", 2))
    expect_recovery("")


def idle_group() -> None:
    shell = install()
    for word in ("a", "b", "c", "d"):
        client.send(word)
    shell.run("iggy -u iggy -p iggy consumer-group create shop orders idle")
    login = {"USER": "iggy", "PASSWORD": "iggy"}
    group = {"GROUP": "idle", "STREAM": "shop", "TOPIC": "orders", "PARTITION": "0"}
    shell.run(RUNBOOK.inline("consumer-offset set", **login, **group, OFFSET="1"))
    client.wait_metric("corelog_broker_consumer_lag_messages", lambda lag: lag == 2)


def journal() -> None:
    shell = install("CORELOG_JOURNAL=true", "CORELOG_JOURNAL_BYTES=1MiB")
    client.wait_metric("corelog_journal_active")
    client.send("kept", seal=True)
    shell.run("systemctl kill --signal=KILL corelog; rm -r $DATA/journal; systemctl start corelog")
    client.wait_ready(503)
    refused(lambda: client.send("refused"))
    assert "restart" in shell.run(RUNBOOK.block("Corruption", 2))
    shell.run("systemctl restart corelog")
    expect_recovery("kept")

    client.wait_metric("corelog_journal_active")
    shell.run(JOURNAL.block("Turning the journal off"))
    expect_recovery("kept next")
    assert not list(DATA.glob("journal/*.journal"))
