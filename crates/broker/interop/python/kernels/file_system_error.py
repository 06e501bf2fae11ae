"""Make ext4 report an error under a broker, and follow the runbook word for word."""

import re

from apache_iggy import SendMessage

from manual.pages import RUNBOOK

from .machine import GUEST, GUEST_OPTIONS, connect, format_disk, get, read_payloads

# The kernels on which, as the runbook states, ext4 also refuses reads after an error.
FIRST_REFUSING, LAST_REFUSING = (6, 6), (6, 14)
# Some of its releases still open files for writing, so recovery does not take ext4 as read-only.
UNRELIABLE = (6, 1)
SETUP = """DATA=/disk; mkdir -p /etc /srv/corelog
echo /dev/nvme0n1 /disk ext4 errors=remount-ro >/etc/fstab
systemctl() { case $1 in
start) CORELOG_ROOT_PASSWORD=kernels corelog-broker --data $DATA $OPTIONS & ;;
stop) kill $!; wait $! || true ;;
esac; }"""


async def shell(machine, script):
    """Run a script in the guest's shell. Return whether it succeeded, and its output."""
    machine.enter(f"run {script.encode('unicode_escape').decode()}")
    output = await machine.expect(r"status \d+")
    return re.findall(r"status (\d+)", output)[-1] == "0", output


async def run(machine, script):
    """Run a script that must succeed, and wait for the broker if it starts one."""
    succeeded, output = await shell(machine, script)
    assert succeeded, output
    if "systemctl start" in script and "listening on" not in output:
        output += await machine.expect("listening on|corelog-broker: ")
        assert "listening on" in output, output
    return output


async def send(client, payload):
    await client.send_messages("shop", "orders", 0, [SendMessage(payload)])


async def fails(request):
    try:
        await request
    except RuntimeError:
        return True
    return False


async def run_case(machine, case):
    fs, runtime, _ = case.split("-")
    format_disk(fs)
    release = re.search(r"\n(\d+)\.(\d+)\.", await run(machine, "uname -r"))
    version = tuple(map(int, release.groups()))
    refuses_reads = FIRST_REFUSING <= version <= LAST_REFUSING
    await run(machine, f"{SETUP}\nOPTIONS='{GUEST_OPTIONS} --runtime {runtime}'")
    await run(machine, "mount $DATA && systemctl start corelog")
    client = await connect(GUEST)
    await client.create_stream("shop")
    await client.create_topic("shop", "orders", 1)
    sent = [b"first", b"second"]
    for payload in sent:
        await send(client, payload)

    await run(machine, "echo test >/sys/fs/ext4/nvme0n1/trigger_fs_error")
    # A send that is still acknowledged after the error must survive too.
    while not await fails(send(client, payload := str(len(sent)).encode().ljust(30_000))):
        sent.append(payload)
    await machine.expect("reopened=true|partition_not_opened")
    backup = "corelog-broker backup --data $DATA /srv/corelog/"
    backed_up, output = await shell(machine, backup + "early")
    assert backed_up != refuses_reads or version == UNRELIABLE, f"the runbook is wrong:\n{output}"
    assert await fails(read_payloads(client, 0)) != backed_up
    advice = "mount its file system again" if refuses_reads else "mount it read-write"
    assert advice in (reasons := get("/ready")), reasons

    await run(machine, RUNBOOK.block("Read-only file system"))
    served = await read_payloads(await connect(GUEST), 0)
    assert served in (sent, [*sent, payload]), f"{len(served)} of {len(sent)} messages are left"
    await run(machine, backup + "rescued")

    await run(machine, "systemctl stop corelog && umount $DATA && mount $DATA")
    await run(machine, "systemctl start corelog")
    client = await connect(GUEST)
    await send(client, b"next")
    assert await read_payloads(client, 0) == [*served, b"next"]

    await run(machine, "systemctl stop corelog && cp -a /srv/corelog/rescued $DATA")
    await run(machine, "DATA=/disk/rescued; systemctl start corelog")
    assert await read_payloads(await connect(GUEST), 0) == served
    await run(machine, "systemctl stop corelog && umount /disk && rm -r /srv/corelog")
    print(f"test {case} ({len(sent)} acknowledged, served_at_once={backed_up}) ... ok")
    return True
