"""Checks what a broker serves, through the released Python client and the metrics port."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from http.client import HTTPConnection
from typing import TypeVar

from apache_iggy import Consumer, Durability, IggyClient, PollingStrategy, SendMessage

from .machine import TIMEOUT, wait_for

T = TypeVar("T")
SEGMENT_BYTES = 1 << 20


@dataclass
class Client:
    """Uses partition 0 of shop/orders, with a new connection for each call."""

    host: str = "127.0.0.1"
    password: str = "iggy"

    def call(self, request: Callable[[IggyClient], Awaitable[T]]) -> T:
        async def session() -> T:
            url = f"iggy://iggy:{self.password}@{self.host}:8090"
            options = "reconnection_interval=100ms&reestablish_after=100ms"
            client = IggyClient.from_connection_string(f"{url}?{options}")
            await client.connect()
            return await request(client)

        return asyncio.run(asyncio.wait_for(session(), TIMEOUT))

    def create(self) -> None:
        self.call(lambda client: client.create_stream("shop"))
        self.call(
            lambda client: client.create_topic(
                "shop", "orders", 1, segment_size=SEGMENT_BYTES, durability=Durability.PERSISTED
            )
        )

    def send(self, word: str, seal: bool = False) -> None:
        """Send one message. With `seal`, it fills a segment and a blank message starts the next."""
        message = SendMessage(word.ljust(SEGMENT_BYTES if seal else 0))
        self.call(lambda client: client.send_messages("shop", "orders", 0, [message]))
        if seal:
            self.send(" ")

    def words(self) -> list[str]:
        async def read(client: IggyClient) -> list[str]:
            words: list[str] = []
            offset = 0
            while messages := await client.poll_messages(
                "shop",
                "orders",
                consumer=Consumer.Single("test"),
                polling_strategy=PollingStrategy.Offset(offset),
                count=100,
                auto_commit=False,
            ):
                words += b" ".join(message.payload() for message in messages).decode().split()
                offset = messages[-1].offset() + 1
            return words

        return self.call(read)

    def expect(self, words: str) -> None:
        served = self.words()
        assert served == words.split(), f"expected {words!r}, but the broker serves {served}"

    def get(self, path: str) -> tuple[int, str]:
        """Return an HTTP status and body, or status 0 if there is no response."""
        connection = HTTPConnection(self.host, 9090, timeout=TIMEOUT)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except ConnectionError:
            return 0, ""
        finally:
            connection.close()

    def wait_ready(self, status: int = 200) -> None:
        def check() -> bool:
            found, body = self.get("/ready")
            is_starting = body.startswith("starting") or "reading the bucket's manifest" in body
            return found == status and not is_starting

        wait_for(f"{status} from {self.host}/ready", check)

    def wait_metric(self, name: str, is_reached: Callable[[float], bool] = bool) -> None:
        """Wait for a condition on the sum of a metric's series; by default, that it is not 0."""

        def check() -> bool:
            lines = self.get("/metrics")[1].splitlines()
            series = [line for line in lines if line.startswith((name + " ", name + "{"))]
            return bool(series) and is_reached(sum(float(line.split()[-1]) for line in series))

        wait_for(name, check)


def refused(request: Callable[[], object]) -> None:
    try:
        request()
    except RuntimeError:
        return
    raise AssertionError("the broker accepted a request that it should refuse")
