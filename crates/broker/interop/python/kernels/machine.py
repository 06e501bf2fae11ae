"""The emulated machine, its disk, and clients of its broker."""

import asyncio
import re
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from apache_iggy import Consumer, IggyClient, PollingStrategy

GUEST, METRICS = "127.0.0.1:19491", "127.0.0.1:19492"
OPTIONS = "--shards 1 --memory-limit 512MiB"
GUEST_OPTIONS = (
    f"--listen 0.0.0.0:8090 --allow-plaintext --advertise {GUEST} --metrics 0.0.0.0:9090 {OPTIONS}"
)
DISK = Path("disk.img")
CASE_SECONDS = 600
MKFS = {
    # Lazy initialisation would commit the file system's journal in the background.
    "ext4": ["-E", "lazy_itable_init=0,lazy_journal_init=0"],
    "xfs": [],
    "btrfs": [],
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


async def connect(address):
    client = IggyClient.from_connection_string(f"iggy://iggy:kernels@{address}?nodelay=true")
    await client.connect()
    return client


def get(path):
    """Return the body of a response from the metrics port."""
    with closing(HTTPConnection(METRICS, timeout=CASE_SECONDS)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


async def read_payloads(client, partition):
    payloads = []
    while polled := await client.poll_messages(
        "shop",
        "orders",
        partition_id=partition,
        consumer=Consumer.Single("me"),
        polling_strategy=PollingStrategy.Offset(len(payloads)),
        count=100,
        auto_commit=False,
    ):
        payloads += [message.payload() for message in polled]
    return payloads
