"""Scenarios for the Python client. tests/python.rs starts the broker and runs one by name."""

import asyncio
import os
import random
import sys
from datetime import timedelta

from apache_iggy import (
    AutoLogin,
    Consumer,
    GlobalPermissions,
    IggyClient,
    Permissions,
    PollingStrategy,
    SendMessage,
    StreamPermissions,
    TcpConfig,
    TcpReconnectionConfig,
    TopicPermissions,
    UserStatus,
)

ADDRESS = os.environ["BROKER_ADDRESS"]
PASSWORD = os.environ["BROKER_PASSWORD"]
CA = os.environ["BROKER_CA"] or None
POLLS = Permissions(GlobalPermissions(poll_messages=True))


async def connect(login, ca=CA):
    """Connect and log in, without retries."""
    once = TcpReconnectionConfig(max_retries=0, reestablish_after=timedelta(0))
    config = TcpConfig(
        server_address=ADDRESS,
        auto_login=login,
        reconnection=once,
        tls_enabled=CA is not None,
        tls_ca_file=ca,
    )
    client = IggyClient(config)
    await client.connect()
    return client


async def log_in(user, password):
    return await connect(AutoLogin.username_password(user, password))


async def log_in_as_root():
    """Log in with a connection string, to cover the second way to configure a client."""
    tls = f"?tls=true&tls_ca_file={CA}" if CA else ""
    client = IggyClient.from_connection_string(f"iggy://iggy:{PASSWORD}@{ADDRESS}{tls}")
    await client.connect()
    return client


async def fails(request, expected):
    try:
        await request
    except RuntimeError as error:
        message = str(error)
    else:
        message = "no error"
    assert expected in message, f"expected {expected!r}, got {message!r}"


async def send(client, *payloads, partition=0):
    await client.send_messages("shop", "orders", partition, [SendMessage(p) for p in payloads])


async def poll(client):
    polled = await client.poll_messages(
        "shop",
        "orders",
        consumer=Consumer.Single("me"),
        polling_strategy=PollingStrategy.First(),
        count=10,
        auto_commit=False,
        partition_id=0,
    )
    return [message.payload() for message in polled]


async def users_before_a_kill():
    root = await log_in_as_root()
    await root.create_stream("shop")
    await root.create_topic("shop", "orders", 1)
    stream, topic = await root.get_stream("shop"), await root.get_topic("shop", "orders")
    topics = {topic.id: TopicPermissions(send_messages=True)}
    sends = Permissions(streams={stream.id: StreamPermissions(topics=topics)})
    assert (await root.create_user("ada", "first", permissions=sends)).permissions == sends
    ada = await log_in("ada", "first")
    await send(ada, b"permitted")
    await fails(poll(ada), "Unauthorized")

    await root.update_permissions("ada", POLLS)
    await fails(send(ada, b"denied"), "Unauthorized")
    assert await poll(ada) == [b"permitted"]
    await ada.change_password("ada", "first", "second")
    await root.update_user("ada", username="grace", status=UserStatus.Inactive)


async def users_after_a_kill():
    root = await log_in_as_root()
    assert [user.username for user in await root.get_users()] == ["iggy", "grace"]
    kept = await root.get_user("grace")
    assert (kept.status, kept.permissions) == (UserStatus.Inactive, POLLS)
    await fails(log_in("grace", "second"), "Invalid credentials")
    await root.update_user("grace", status=UserStatus.Active)
    await fails(log_in("grace", "first"), "Invalid credentials")
    grace = await log_in("grace", "second")
    await poll(grace)

    await root.delete_user("grace")
    await fails(poll(grace), "Unauthorized")
    assert await root.get_user("grace") is None


async def tokens(kept, deleted):
    client = await connect(AutoLogin.personal_access_token(kept))
    await client.create_stream("shop")
    await fails(connect(AutoLogin.personal_access_token(deleted)), "Invalid personal access token")


async def messages_and_a_group():
    """A member of a group gets a batch of 5 MB from each of two partitions."""
    root = await log_in_as_root()
    await root.create_stream("shop")
    await root.create_topic("shop", "orders", 2)
    data = random.Random(1)
    sent = [[data.randbytes(100_000 + n) for n in range(50)] for _ in range(2)]
    for partition, payloads in enumerate(sent):
        await send(root, *payloads, partition=partition)

    member = await root.consumer_group("billing", "shop", "orders", batch_length=50)
    received = [[], []]
    async for message in member.iter_messages():
        received[message.partition_id()].append(message.payload())
        if sum(map(len, received)) == 100:
            break
    assert received == sent
    assert (await root.get_consumer_group("shop", "orders", "billing")).members_count == 1


async def send_and_poll(payload, *earlier):
    """Append to a partition that holds `earlier`, and read it all by polling and in a group."""
    root = await log_in_as_root()
    await send(root, payload.encode())
    expected = [text.encode() for text in (*earlier, payload)]
    assert await poll(root) == expected

    member = await root.consumer_group(payload, "shop", "orders")
    received = []
    async for message in member.iter_messages():
        received.append(message.payload())
        if len(received) == len(expected):
            break
    assert received == expected


async def app_sends():
    await send(await log_in("app", PASSWORD), b"python")


async def app_consumes(expected):
    app = await log_in("app", PASSWORD)
    member = await app.consumer_group("python", "shop", "orders")
    message = await anext(member.iter_messages())
    assert message.payload() == expected.encode()


async def an_untrusted_certificate():
    login = AutoLogin.username_password("iggy", PASSWORD)
    await fails(connect(login, ca=None), "Cannot establish connection")
    await connect(login)


if __name__ == "__main__":
    scenario = globals()[sys.argv[1]]
    asyncio.run(asyncio.wait_for(scenario(*sys.argv[2:]), timeout=60))
    # The client's threads can abort the process while the interpreter shuts down.
    os._exit(0)
