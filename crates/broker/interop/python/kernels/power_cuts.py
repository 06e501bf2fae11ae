"""Cut the power under a broker in QEMU, and check that every acknowledged send survives.

A cut suspends QEMU and copies its disk. The copy is what a kill would have left, and one boot
serves all cases. Each cut directly follows an acknowledgement, before a timer can make up for
a missing sync. The host then mounts the copy, starts a broker on it and polls.
The topic, the acknowledgement level and the journal have their defaults.
"""

import asyncio
import os
import random
import re
import signal
from contextlib import closing, contextmanager
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

from apache_iggy import IggyClient, SendMessage

from .machine import (
    DISK,
    GUEST,
    GUEST_OPTIONS,
    OPTIONS,
    Process,
    connect,
    format_disk,
    get,
    read_payloads,
    run,
)

HOST = "127.0.0.1:19493"
PARTITIONS = 4
# A journal starts below this size, and doubles when it fills.
DOUBLED_JOURNAL_BYTES = 4 << 20
# While a stage waits for the journal, it reads the metrics after every few sends.
SENDS_PER_CHECK = 4
CHECKS_MAX = 100


class Route(Enum):
    """Where the broker must write the sends of a stage."""

    SEGMENT = auto()
    JOURNAL = auto()
    DOUBLED_JOURNAL = auto()


@dataclass
class Stage:
    """Rounds of sends, which begin once the broker uses the route."""

    route: Route
    payload_bytes: int
    # The numbers of rounds after which the power is cut. There are several cuts, because a
    # background sync can hide a missing sync from any single cut.
    cuts: tuple[int, ...]
    # A round is one concurrent send to each of this many partitions.
    partitions: int = 1
    # Whether a reflink copy shares all blocks just before the last round of each cut.
    shares_blocks: bool = False


WORKLOADS = {
    # The journal is created only after 64 small sends.
    "small": [Stage(Route.SEGMENT, 3_000, (2, 39, 40))],
    "large": [Stage(Route.SEGMENT, 204_800, (4, 6, 11, 12))],
    "journaled": [
        # Each send takes a block. The first 32 go to new blocks, and later ones overwrite
        # zero-filled blocks with O_DSYNC.
        Stage(Route.JOURNAL, 3_000, (1, 2, 40, 41, 60)),
        Stage(Route.JOURNAL, 1_000, (5, 10), partitions=PARTITIONS),
        # The journal doubles when a quarter is left, so only the later cuts are in the new half.
        Stage(Route.DOUBLED_JOURNAL, 60_000, (1, 20, 21)),
    ],
    "shared": [
        Stage(Route.SEGMENT, 3_000, (20, 39, 40), shares_blocks=True),
        Stage(Route.JOURNAL, 3_000, (40, 59, 60), shares_blocks=True),
    ],
}


class Producers:
    """One client per partition, and the payloads that were acknowledged to each."""

    def __init__(self, clients: list[IggyClient]) -> None:
        self.clients = clients
        self.sent: list[list[bytes]] = [[] for _ in clients]

    async def send(self, partition: int, payload_bytes: int) -> None:
        sent = self.sent[partition]
        payload = random.Random(f"{partition}/{len(sent)}").randbytes(payload_bytes)
        client = self.clients[partition]
        await client.send_messages("shop", "orders", partition, [SendMessage(payload)])
        sent.append(payload)


@dataclass
class Cut:
    image: Path
    # The payloads that were acknowledged before the cut, by partition.
    sent: list[list[bytes]]


def cut_power(machine, image):
    machine.child.send_signal(signal.SIGSTOP)
    os.waitpid(machine.child.pid, os.WUNTRACED)
    run("cp", "--sparse=always", DISK, image)
    machine.child.send_signal(signal.SIGCONT)


@contextmanager
def mounted(image):
    Path("mount").mkdir(exist_ok=True)
    run("mount", "-o", "loop", image, "mount")
    try:
        yield Path("mount")
    finally:
        run("umount", "mount")


def journal_metric(name: str) -> int:
    """Return 0 while there is no journal."""
    return sum(map(int, re.findall(rf"\ncorelog_journal_{name}\S* (\d+)", get("/metrics"))))


def is_in_use(route: Route) -> bool:
    if route == Route.DOUBLED_JOURNAL:
        return journal_metric("capacity_bytes") >= DOUBLED_JOURNAL_BYTES
    return (journal_metric("batches_total") > 0) == (route == Route.JOURNAL)


async def send_until_route_is_used(producers: Producers, stage: Stage) -> None:
    for _ in range(CHECKS_MAX):
        if is_in_use(stage.route):
            return
        for _ in range(SENDS_PER_CHECK):
            await producers.send(0, stage.payload_bytes)
    raise RuntimeError(f"the sends did not reach {stage.route}")


async def run_stage(machine: Process, producers: Producers, stage: Stage, case: str) -> list[Cut]:
    """Raise a RuntimeError unless all the sends of its rounds take the stage's route."""
    await send_until_route_is_used(producers, stage)
    journaled_before = journal_metric("batches_total")
    cuts = []
    for number in range(1, max(stage.cuts) + 1):
        if stage.shares_blocks and number in stage.cuts:
            machine.enter("reflink")
            assert "reflinked" in await machine.expect("reflinked|cp: "), "no reflink copy"
        sends = [producers.send(n, stage.payload_bytes) for n in range(stage.partitions)]
        await asyncio.gather(*sends)
        if number in stage.cuts:
            image = Path(f"{case}-{sum(map(len, producers.sent))}.img")
            cut_power(machine, image)
            cuts.append(Cut(image, [list(payloads) for payloads in producers.sent]))
    journaled = journal_metric("batches_total") - journaled_before
    expected = 0 if stage.route == Route.SEGMENT else max(stage.cuts) * stage.partitions
    if journaled != expected:
        raise RuntimeError(f"{journaled} sends instead of {expected} were journaled in {stage}")
    return cuts


async def verify(broker: str, cut: Cut) -> None:
    """Raise a RuntimeError unless a broker on the image serves exactly what was sent."""
    with mounted(cut.image) as root:
        options = f"--data {root}/data --listen {HOST} --runtime epoll {OPTIONS}"
        with closing(Process([broker, *options.split()], "recovery.log")) as process:
            await process.expect("listening on")
            client = await connect(HOST)
            served = [await read_payloads(client, partition) for partition in range(PARTITIONS)]
    if served != cut.sent:
        raise RuntimeError(
            f"the {sum(map(len, served))} messages left are not the {sum(map(len, cut.sent))} sent"
        )


async def run_case(machine: Process, broker: str, case: str) -> bool:
    """Print the result and return whether the case passed. The image of a failed cut is kept."""
    fs, runtime, name = case.split("-")
    format_disk(fs)
    machine.enter(f"{fs} {GUEST_OPTIONS} --runtime {runtime}")
    log = await machine.expect("listening on|broker ended")
    assert "listening on" in log, f"{case}: the broker did not start:\n{log}"
    producers = Producers([await connect(GUEST) for _ in range(PARTITIONS)])
    await producers.clients[0].create_stream("shop")
    await producers.clients[0].create_topic("shop", "orders", PARTITIONS)

    cuts = []
    errors = []
    try:
        for stage in WORKLOADS[name]:
            cuts += await run_stage(machine, producers, stage, case)
    except RuntimeError as error:
        errors.append(str(error))
    journaled = journal_metric("batches_total")
    machine.enter("")
    log += await machine.expect("unmounted")

    for cut in cuts:
        try:
            await verify(broker, cut)
            cut.image.unlink()
        except RuntimeError as error:
            errors.append(f"{cut.image.resolve()}: {error}")
    direct_io = re.search(r"direct_io=(true|false)", log)[0]
    print(f"test {case} ({direct_io}, {journaled} journaled) ... {'FAILED' if errors else 'ok'}")
    for error in errors:
        print(f"  {error}")
    return not errors
