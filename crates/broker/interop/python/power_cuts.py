"""Cut the power under a broker in QEMU, and check that every acknowledged send survives.

Run by scripts/test-kernels.sh, with the arguments BROKER KERNEL INITRAMFS DIRECTORY CASE...

A cut suspends QEMU and copies its disk. The copy is what a kill would have left, and one boot
serves all cases. Each cut directly follows an acknowledgement, before a timer can make up for
a missing sync. The host then mounts the copy, starts a broker on it and polls.
"""

import asyncio
import os
import random
import re
import signal
import subprocess
import sys
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path

from apache_iggy import Consumer, Durability, IggyClient, PollingStrategy, SendMessage

GUEST, METRICS, HOST = "127.0.0.1:19491", "127.0.0.1:19492", "127.0.0.1:19493"
OPTIONS = "--shards 1 --memory-limit 512MiB --journal-bytes 16MiB"
DISK = Path("disk.img")
CASE_SECONDS = 600
MKFS = {
    # Lazy initialisation would commit the file system's journal in the background.
    "ext4": ["-E", "lazy_itable_init=0,lazy_journal_init=0"],
    "xfs": [],
    "btrfs": [],
}


@dataclass
class Workload:
    payload_bytes: int
    # The numbers of sends after which the power is cut. There are several cuts, because a
    # background sync can hide a missing sync from any single cut.
    cuts: tuple[int, ...]
    # One client per partition. They send in concurrent rounds, and a cut must be at a round's end.
    partitions: int = 1
    journal: bool = False


WORKLOADS = {
    # The first sends go to new blocks, and later sends overwrite zero-filled blocks.
    "small": Workload(3_000, (2, 39, 40)),
    "large": Workload(204_800, (4, 6, 11, 12)),
    # The journal is used once more than eight partitions receive small batches.
    # Its zero fill starts after 128 KiB, which only the last cut reaches.
    "journaled": Workload(1_000, (30, 40, 50, 120), partitions=10, journal=True),
}


def run(*command):
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


class Process:
    """A child process whose output is appended to a log."""

    def __init__(self, command, log):
        self.log = Path(log).resolve()
        with self.log.open("ab") as output:
            self.position = output.tell()
            self.child = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=output, stderr=output, bufsize=0
            )

    def close(self):
        self.child.kill()
        self.child.wait()

    def enter(self, line):
        self.child.stdin.write(f"{line}\n".encode())

    async def expect(self, pattern):
        """Wait for a line that matches, and return the output since the previous match."""
        while True:
            output = self.log.read_bytes()[self.position :]
            if found := re.search(f"({pattern}).*\n".encode(), output):
                self.position += found.end()
                return output[: found.end()].decode(errors="replace")
            if self.child.poll() is not None:
                raise RuntimeError(f"the process ended before '{pattern}'; see {self.log}")
            await asyncio.sleep(0.05)


def boot(kernel, initramfs):
    format_disk("ext4")
    # Emulated AVX and cmpxchg16b are slow.
    command = f"""qemu-system-x86_64 -cpu Westmere,-cx16 -m 1G
        -nodefaults -display none -no-reboot -serial stdio
        -drive if=none,id=disk,format=raw,cache=unsafe,file={DISK}
        -device nvme,drive=disk,serial=corelog
        -netdev user,id=net,restrict=on,hostfwd=tcp:{GUEST}-:8090,hostfwd=tcp:{METRICS}-:9090
        -device virtio-net-pci,netdev=net,romfile=""".split()
    options = "console=ttyS0 quiet panic=-1 no_timer_check cryptomgr.notests mitigations=off"
    # At fixed addresses, QEMU translates the broker's code only once.
    options += " norandmaps"
    # Overstating the TSC's frequency slows the guest's clock five to ten times. Otherwise glommio's
    # time slice of 200 us often ends before the emulated CPU has reached the first task.
    options += " tsc_early_khz=20000000 tsc=reliable"
    command += ["-kernel", kernel, "-initrd", initramfs, "-append", options]
    return Process(command, "console.log")


def format_disk(fs):
    with DISK.open("wb") as disk:
        disk.truncate(2 << 30)
    run(f"mkfs.{fs}", "-q", *MKFS[fs], DISK)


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


async def connect(address):
    client = IggyClient.from_connection_string(f"iggy://iggy:kernels@{address}?nodelay=true")
    await client.connect()
    return client


def journaled_batches():
    with closing(HTTPConnection(METRICS, timeout=CASE_SECONDS)) as connection:
        connection.request("GET", "/metrics")
        metrics = connection.getresponse().read().decode()
    return sum(map(int, re.findall(r"\ncorelog_journal_batches_total\S* (\d+)", metrics)))


async def verify(broker, image, sent, partitions):
    """Raise a RuntimeError unless a broker on the image serves exactly what was sent."""
    with mounted(image) as root:
        options = f"--data {root}/data --listen {HOST} --runtime epoll {OPTIONS}"
        with closing(Process([broker, *options.split()], "recovery.log")) as process:
            await process.expect("listening on")
            client = await connect(HOST)
            served = []
            for partition in range(partitions):
                payloads = []
                while polled := await client.poll_messages(
                    "shop",
                    "orders",
                    partition_id=partition,
                    consumer=Consumer.Single("me"),
                    polling_strategy=PollingStrategy.Offset(len(payloads)),
                    count=len(sent),
                    auto_commit=False,
                ):
                    payloads += [message.payload() for message in polled]
                served.append(payloads)
    if served != [sent[partition::partitions] for partition in range(partitions)]:
        raise RuntimeError(
            f"the {sum(map(len, served))} messages left are not the {len(sent)} sent"
        )


async def run_case(machine, broker, case):
    """Print the result and return whether the case passed. The image of a failed cut is kept."""
    fs, runtime, name = case.split("-")
    workload = WORKLOADS[name]
    format_disk(fs)
    machine.enter(
        f"{fs} --listen 0.0.0.0:8090 --advertise {GUEST} --metrics 0.0.0.0:9090 {OPTIONS} "
        f"--runtime {runtime} --journal={str(workload.journal).lower()}"
    )
    log = await machine.expect("listening on|broker ended")
    assert "listening on" in log, f"{case}: the broker did not start:\n{log}"
    clients = [await connect(GUEST) for _ in range(workload.partitions)]
    await clients[0].create_stream("shop")
    await clients[0].create_topic(
        "shop", "orders", workload.partitions, durability=Durability.PERSISTED
    )

    images = {count: Path(f"{case}-{count}.img") for count in workload.cuts}
    sent = [random.Random(n).randbytes(workload.payload_bytes) for n in range(max(images))]
    for start in range(0, len(sent), len(clients)):
        sends = [
            client.send_messages("shop", "orders", n, [SendMessage(sent[start + n])])
            for n, client in enumerate(clients)
        ]
        await asyncio.gather(*sends)
        if image := images.get(start + len(clients)):
            cut_power(machine, image)
    journaled = journaled_batches()
    machine.enter("")
    log += await machine.expect("unmounted")

    errors = ["the journal was not used"] if workload.journal and not journaled else []
    for count, image in images.items():
        try:
            await verify(broker, image, sent[:count], workload.partitions)
            image.unlink()
        except RuntimeError as error:
            errors.append(f"{image.resolve()}: {error}")
    direct_io = re.search(r"direct_io=(true|false)", log)[0]
    print(f"test {case} ({direct_io}, {journaled} journaled) ... {'FAILED' if errors else 'ok'}")
    for error in errors:
        print(f"  {error}")
    return not errors


async def main(broker, kernel, initramfs, directory, *cases):
    os.chdir(directory)
    with closing(boot(kernel, initramfs)) as machine:
        booted = await asyncio.wait_for(machine.expect("booted"), CASE_SECONDS)
        print(f"{booted.splitlines()[-1]}; the logs are in {directory}")
        passed = 0
        for case in cases:
            passed += await asyncio.wait_for(run_case(machine, broker, case), CASE_SECONDS)
    DISK.unlink()
    print(f"{passed} of {len(cases)} cases passed", flush=True)
    # The client's threads can abort the interpreter during an orderly exit.
    os._exit(passed != len(cases))


asyncio.run(main(*sys.argv[1:]))
