"""Scenarios for the tiering page, on a directory and on S3."""

import shlex

from .client import Client
from .machine import Shell
from .pages import ROOT, TIERING

# Evict at once, so that polls have to read the bucket.
OPTIONS = "export CORELOG_METRICS=127.0.0.1:9090 CORELOG_TIER_LOCAL_BYTES=0\n"
client = Client()


def broker() -> str:
    return TIERING.block("Tiered storage", 3)


def send_to_bucket(word: str) -> None:
    client.send(word, seal=True)
    client.wait_metric("corelog_tier_uploaded_segments_total")
    client.wait_metric("corelog_tier_upload_lag_segments", lambda lag: lag == 0)
    client.wait_ready()


def populate(store: str) -> Shell:
    shell = Shell(OPTIONS + store)
    # Only this first run is given the password, so every restore has to recover it.
    with shell.serving("export CORELOG_ROOT_PASSWORD=iggy\n" + broker()):
        client.create()
        send_to_bucket("evicted")
        client.wait_metric("corelog_tier_evicted_segments_total")
        client.send("active")
        client.expect("evicted active")
    return shell


def move_and_return(store: str) -> None:
    shell = populate(store)
    shell.run(TIERING.inline("tier restore .*--read-only"))
    with shell.serving(broker().replace("--data data", "--data drill")):
        client.expect("evicted")

    shell.run(TIERING.block("Planned move"))
    with shell.serving(TIERING.block("Restore")):
        send_to_bucket("moved")
        # The lag metric can be stale, but an eviction proves that a segment was published.
        client.wait_metric("corelog_tier_evicted_segments_total")
        client.expect("evicted active moved")

    shell.run(TIERING.block("Take-over"))
    with shell.serving(broker()):
        send_to_bucket("back")
        client.expect("evicted active moved back")
    shell.run(TIERING.inline("corelog-dump bucket"))


def directory_tier() -> None:
    move_and_return(TIERING.block("Tiered storage"))


def s3_tier() -> None:
    script = shlex.quote(str(ROOT / "scripts/test-s3.sh"))
    command = "sh -c 'echo started; read -r line < /run/finished'"
    shell = Shell("export CORELOG_TEST_S3_PORT=8333 CORELOG_TEST_S3_BUCKET=logs")
    server = shell.start(f"mkfifo /run/finished; {script} {command}", "started")
    try:
        move_and_return(TIERING.block("Tiered storage", 2))
    finally:
        shell.run("echo > /run/finished")
        server.wait()


def tier_markers() -> None:
    shell = populate(TIERING.block("Tiered storage"))
    shell.run("mv data original; cp -a original data")
    with shell.serving(broker()):
        client.wait_metric("corelog_tier_unconfirmed")
        shell.run(TIERING.inline("corelog-broker tier confirm"))
        client.wait_metric("corelog_tier_unconfirmed", lambda value: value == 0)
        client.expect("evicted active")

    shell.run("cp data/catalog.redb older.redb")
    with shell.serving(broker()):
        client.call(lambda iggy: iggy.create_topic("shop", "newer", 1))
    shell.run(TIERING.block("Planned move"))
    shell.run("cp older.redb data/catalog.redb; rm -r data/streams/0/topics/1")
    with shell.serving(broker()):
        client.wait_metric("corelog_tier_catalog_outdated")
        shell.run(TIERING.inline("corelog-broker tier discard"))
    with shell.serving(broker()):
        send_to_bucket("next")
        client.expect("evicted active next")

    shell.run('rm -r "${TIER:?}"/*')
    with shell.serving(broker()):
        client.wait_metric("corelog_tier_catalog_errors_total")
        shell.run(TIERING.inline("corelog-broker tier claim"))
    with shell.serving("export CORELOG_SKIP_DAMAGE=true\n" + broker()):
        send_to_bucket("claimed")
        assert client.words()[-1] == "claimed"
